//! Bugs that the simulator can plant to test its own checks. Each one disables a safeguard.
//!
//! In a release build without the feature `planted`, [`planted!`] is always `false`, and the
//! compiler removes the code of the bugs. Debug builds keep that code, so that the tests need no
//! second build, but only the simulator calls [`plant`]. So a reader of production code can take
//! each `planted!(…)` as `false`.

#![cfg_attr(not(any(feature = "planted", debug_assertions)), no_std)]

/// Whether this thread's runs have the named [`Bug`].
#[macro_export]
macro_rules! planted {
    ($name:ident) => {
        $crate::has($crate::Bug::$name)
    };
}

/// Like `assert!`, but only in debug builds and the simulator.
///
/// It is for costly checks, and for those in apply and replay: there, a wrong assertion would stop
/// every member at the same entry. `debug_assert!` would not do, because our debug builds turn it
/// off (Cargo.toml). The check is off while a bug is planted, so that it cannot hide a gap in the
/// simulator's own checks.
#[macro_export]
macro_rules! test_assert {
    ($($arguments:tt)*) => {
        if $crate::checks_test_assertions() {
            assert!($($arguments)*);
        }
    };
}

macro_rules! bugs {
    ($($(#[$about:meta])* $name:ident,)*) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, Eq, PartialEq)]
        pub enum Bug {
            $($(#[$about])* $name,)*
        }

        impl Bug {
            /// All bugs, in declaration order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }

        /// Invokes a macro with the name of each bug.
        #[macro_export]
        macro_rules! for_each_bug {
            ($callback:ident) => {
                $($callback!($name);)*
            };
        }
    };
}

bugs! {
    // Health.
    /// A link counts as working if small frames arrive.
    SkipsProbes,
    /// An idle voter counts although its disk would not finish a write.
    SkipsDiskProbe,
    /// A voter counts although it lags, as the leader and the voter itself can both see.
    IgnoresLagOfVoters,

    // Upgrades.
    /// A leader uses a new format as soon as its connected peers read it.
    UpgradesWithoutConsent,
    /// The consent to a new format is logged although a member runs an older build.
    ConsentIgnoresOldMember,
    /// A directory with commands of a new format keeps the version that older builds accept.
    OldBuildOpensNewFormat,

    // The account of the memory.
    /// Work is granted without regard to what others hold.
    GrantsBeyondCapacity,
    /// Each user may hold the whole capacity.
    UserTakesAllMemory,
    /// Calls that wait for each other's memory wait until their deadline.
    HoldersWaitForEachOther,
    /// A client that does not read keeps its memory while others wait.
    ToleratesStalledClients,
    /// A slow client is disconnected although nobody needs its memory.
    RevokesWithoutShortage,

    // Log and disk thread.
    /// The disk reports a successful sync without doing it.
    LyingDisk,
    /// The disk thread reports entries as durable before the sync: writes are acknowledged too
    /// early.
    ReportsBeforeSync,
    /// An incomplete last batch is treated as corruption.
    TornTreatedAsCorrupt,
    /// Corruption is treated as an incomplete last batch.
    CorruptTreatedAsTorn,
    /// The checks that detect the old batches in a recycled segment are off.
    AcceptsOldBatches,
    /// The checksum of a batch has no secret key, so a client can compute it.
    ChecksumWithoutKey,
    /// A spare with the header of an earlier segment is reused without a search for batches.
    TrustsHeaderOfSpare,
    /// A log that ends before its end record is accepted.
    IgnoresEndRecord,
    /// A new term or vote is not written to the end record.
    OmitsVoteFromRecord,
    /// Files from different moments are taken for one directory.
    AcceptsMixedFiles,
    /// No end mark follows a batch, so a clean end looks torn.
    OmitsEndMark,
    /// A start leaves the end mark of a torn batch, so the next start reports it again.
    KeepsTornEndMark,
    /// A checkpoint does not list the segments with its values, so they are freed.
    CheckpointOmitsSegments,
    /// A defragmentation keeps the spare files, with the contents of freed segments.
    DefragKeepsSpares,
    /// A defragmentation keeps segments in which only short values were compacted.
    DefragIgnoresShortValues,
    /// A defragmentation leaves the old contents of a reused file after its seal.
    DefragKeepsOldContents,
    /// A checkpoint records the index after its last entry.
    CheckpointIndexTooHigh,

    /// A member that lost log entries takes checkpoints, which free the log that it needs to
    /// restart.
    CheckpointsLostLog,
    /// A received snapshot is installed while a checkpoint of the old state is being written.
    InstallsOverCheckpoint,

    // Store.
    /// After a restart, the revision is that of the newest existing key.
    RevisionOfKeys,
    /// Compaction removes changes that a watcher may still request.
    CompactsWatched,
    /// A range at an old revision counts the keys that exist now.
    CountsLatestKeys,
    /// The first slices of a deletion are visible before the last one.
    ShowsPausedCommand,
    /// For a read, entries are applied that are neither durable nor known to be committed.
    AppliesUncommitted,
    /// A member keeps any number of entries for a disk that hangs.
    OutrunsDisk,
    /// A checkpoint includes entries that are not in the log yet.
    CheckpointsUnsynced,
    /// A replica can be promoted.
    PromotesReplica,
    /// A replica that hears the leader assumes that it receives all changes.
    ReplicaTrustsHeartbeats,
    /// A resumed watcher skips one revision.
    SkipsRevision,
    /// A user's permissions are not checked again when the command is applied.
    SkipsPermissionCheck,

    // Snapshots between members.
    /// A received snapshot is installed without restarting the log after the snapshot's index.
    InstallKeepsLog,
    /// A snapshot is treated as complete when its connection breaks.
    InstallsIncomplete,
    /// If an entry fails during a transfer, the log is replaced although its files were not kept.
    ReplacesOnlyCopy,
    /// The walk for the checkpoint of a received snapshot never ends, so nothing is purged again.
    KeepsWalkOfReceivedState,
    /// The values of a snapshot that was not installed stay in the log.
    KeepsFailedTransfer,
    /// A checkpoint that hangs keeps its hold on the state.
    StuckCheckpointBlocksPurge,
    /// A connection on which nothing arrives stays open.
    KeepsSilentConnection,
    /// A member with a diverged state or lost log entries does not quarantine itself.
    NeverQuarantined,
    /// A leader sends its state although other members disagree with it.
    SendsDivergedState,

    // Raft.
    /// Messages are sent before the state that they promise is durable.
    SendsBeforeSync,
    /// A leader sends messages before its term is durable.
    LeadsBeforeSync,
    /// A candidate counts votes before its own term and vote are durable.
    CountsVotesBeforeSync,
    /// A membership change waits behind a paused command, so Raft keeps the old configuration.
    QueuesMemberChange,
    /// A membership change is applied before it is durable.
    AppliesUnsyncedChange,
    /// The log does not store the commit index, so a restart brings back an old configuration.
    OmitsCommitIndex,
    /// A follower that gives up its leader forces an election, as in a leader transfer.
    SkipsPreVote,
    /// Followers that give up their leader together do not agree on a successor.
    SplitsVotes,
    /// The election timer runs while a candidate or a voter syncs.
    TimesOutDuringSync,
    /// A candidate ignores the votes that arrive after its timeout.
    DropsLateVotes,
    /// A higher priority takes the leadership back right after `move-leader` or a slow disk.
    PriorityUndoesTransfer,
    /// A preferred member gets the leadership again after each of its crashes.
    FollowsCrashLoop,
    /// A member replaces its recorded address as soon as a peer reaches it at another one.
    TrustsHint,
    /// A member judges its disk by all syncs since its start, not by the recent ones.
    JudgesDiskSinceStart,
    /// A member assumes that overwriting needs no free space, even with copy-on-write.
    TrustsAllocatedBlocks,
    /// A member assumes that a file has blocks for its whole length, even in a copied directory.
    TrustsLengthOfFile,
    /// A write fails for good although the space of the released reserve is about to be freed.
    GivesUpBeforeSpaceIsFreed,
    /// The closed connections of a link that keeps returning count as a dead process.
    TrustsFlappingLink,
    /// A leader answers reads before it has committed an entry of its own term.
    ReadsBeforeCommit,
    /// A leader answers reads without confirming its leadership.
    ReadsUnconfirmed,
    /// The request of a learner confirms the leadership, as that of a voter does.
    LearnerConfirmsRead,
    /// The request of one follower confirms the leadership, also among five voters.
    TwoOfFiveConfirmRead,
    /// The request of a follower also confirms the leader's own reads, which may be newer.
    RequestConfirmsLeadersReads,
    /// A read is answered before the entries up to its index are applied.
    ReadsBeforeApply,
    /// A lone voter answers reads before it has applied the entries of earlier terms.
    LoneReadsBeforeApply,
    /// A leader answers reads as if there were no other voters.
    ReadsAsLoneVoter,
    /// Commands forwarded to the leader of an earlier term are accepted.
    AcceptsOldForwards,
    /// A command is sent again as soon as the term changes, although it may be in the log.
    RetriesInNewTerm,
    /// A command is sent again after a received state, which may include it.
    RetriesAfterInstall,
    /// Lost commands are sent again in reverse order.
    RetriesOutOfOrder,
    /// A former leader's refusal fails a command that was sent again meanwhile.
    TrustsLateRefusal,
    /// A leader that shuts down asks only one member to take over.
    AsksOneSuccessor,
    /// A membership change starts before the previous one is complete.
    ConcurrentChanges,
    /// A member stops although the quorum would then need one whose disk hangs.
    StopsBesideHungDisk,
    /// The same for a removal.
    RemovesBesideHungDisk,
    /// Removed members still count for the quorum.
    CountsRemoved,
    /// A member starts with an old copy of its directory, which lacks entries that it has
    /// acknowledged.
    AcceptsOldDirectory,

    // Time and leases.
    /// A clock runs at twice the normal speed.
    FastClock,
    /// Leases and TTLs expire by the wall clock.
    WallClock,
    /// A new leader expires leases without a grace period.
    NoGracePeriod,
    /// A leader renews leases while frames of a majority arrive, however old these are.
    TrustsDelayedFrames,
    /// A new leader revokes the leases that have expired while there was no leader.
    RevokesAfterElection,
    /// A lease expires although a renewal or a new grant is on its way through the log.
    ExpiresDuringRenewal,
    /// Only the leader knows when leases expire: the times are not logged.
    LeaseTimesNotLogged,

    // Locks.
    /// A lock holder writes without comparing the lock's key.
    WritesWithoutCompare,
    /// A lock holder continues although its lease may have expired.
    IgnoresExpiredLease,

    // Watch streams and keep-alive streams.
    /// Every response of a replay has the latest revision in its header.
    HeaderRunsAhead,
    /// A watcher continues one change too late in a revision that it reads in several steps.
    SkipsChangeOfLongRevision,
    /// A stream sends other responses between the fragments of one.
    InterleavesFragments,
    /// Watchers are not woken when a mirror skips revisions in a second copy.
    IgnoresHistoryGap,
    /// Watchers are not woken when another member's state replaces this member's.
    IgnoresReplacedState,
    /// Watchers are not woken when permissions change.
    IgnoresRightsChange,
    /// A notified watcher does not listen for the next change: a wake-up is lost.
    ForgetsToListen,
    /// A stream reports progress without looking for new notifications first.
    ProgressBeforeEvents,
    /// Streams read a state whose changes were not published, during a quarantine.
    ReadsUnpublishedState,
    /// Changes are published after clients can read them.
    PublishesAfterUnlock,
    /// A write is acknowledged before the `Member` has updated its lease table.
    RespondsBeforeLeaseTable,
    /// A keep-alive stream renews one lease after the other.
    RenewsOneByOne,
    /// A leader renews leases after a pause, or although it does not hear from a quorum.
    FormerLeaderRenews,
    /// A lease that the leader does not know is reported as expired, without a linearizable read.
    TrustsUnknownLease,
    /// Server-sent events get no keepalives during a quarantine.
    SilentInQuarantine,

    // Admission of peers and of writes.
    /// A restored cluster has the id of the original one, whatever it was restored from.
    RestoreKeepsClusterId,
    /// Two clusters that were restored from the same data are not told apart.
    IgnoresLineage,
    /// Until a quorum has started, a member believes any peer that reports its removal.
    TrustsStaleRemoval,
    /// A former leader refuses a member whose log a later leader has truncated.
    StaleLeaderRefuses,
    /// A peer is admitted with a copy of its directory from before its last starts.
    AdmitsOldCopy,
    /// A copy of a directory is admitted beside its original, which is then refused.
    CopyDisplacesOriginal,
    /// A copy beside its original is refused, but not stopped.
    CopyKeepsCalling,
    /// A refused copy starts again and again, until it has the recorded number of starts.
    ForgetsRefusal,
    /// A member refuses a leader that was added while it was down.
    RefusesNewLeader,
    /// `--force-new-cluster` acts at every start while it is set.
    ForcesAtEveryStart,
    /// The NOSPACE alarm of a member that is down is never cleared.
    KeepsOrphanedAlarm,
    /// The limits of a learner or a joining member restrict the cluster.
    LearnerLimitsCluster,
    /// A joining member is promoted although it has no room for the state.
    PromotesSmallMember,
    /// A write is refused for space by a member that has not caught up with the leader.
    RefusesOnStaleState,
    /// A write is refused for the quota although compacted versions are about to be purged.
    RefusesBeforePurge,
    /// The largest kind of Kubernetes objects may use the reserve beyond the quota.
    FloodTakesReserve,
    /// A full quota compacts the history of the last minute, too.
    CompactsLastMinute,
    /// History is compacted at half of its retention.
    CompactsYoungHistory,
    /// Checkpoints and state transfers omit the ages of revisions.
    ForgetsAges,
    /// An idle leader with a nearly full quota logs no time, so a restart makes history younger.
    IdleTimeNotLogged,
    /// A write is refused for space before the alarm is raised.
    RefusesBeforeAlarm,
    /// A member with short segments queues more writes than its reserve can take.
    QueueExceedsReserve,

    // Forming and healing.
    /// A majority of empty founders forms a cluster while the others are silent.
    TakesSilenceForEmptiness,
    /// A founder creates its directory without waiting for the agreement of the others.
    FormsInOnePhase,
    /// Founders restore a backup to which a cluster still writes.
    RestoresBesideWriter,
    /// An empty server replaces a member of its name that is alive.
    DisplacesLiveMember,
    /// A server replaces a member of its name without responding at the URL that it advertises.
    CloneReplacesMember,
    /// A server that an operator has removed joins again by itself.
    ReadmitsRemovedName,
    /// A removed member moves its data aside to join another cluster.
    MovesForeignData,
    /// Founders do not wait for the calls of members that `--join` does not list.
    FormsWithoutListening,
    /// Founders forget a server with data as soon as it stops responding.
    ForgetsServerWithData,
    /// A resize removes live members while those that stay are down.
    ShrinksBelowQuorum,
    /// Two stopping members each count on the other to stay.
    StopsWithAnother,
    /// A hello is refused for entries that were acknowledged while it was in flight.
    ChecksLogOfKnownProcess,

    // Backup.
    /// A new log in the backup starts after the current entry, so the first full copy is followed
    /// by a gap.
    GapAfterFirstCopy,
    /// A restore by time stops at the first entry with a later wall-clock time.
    RestoresByOneTimestamp,
    /// One reading of the wall clock decides whether a full copy is due.
    CopiesByOneClockReading,
    /// A running member encrypts with the new content of its key file.
    UsesReplacedKey,
    /// A leader compares the backup with its log before it has applied all committed entries.
    ComparesBackupWhileBehind,
    /// A leader that lacks the next entries of the backup asks no other member to upload them.
    NewLeaderLeavesGap,
    /// The status counts on a full copy although the log after it has a gap.
    IgnoresGapInBackup,
    /// Expiry deletes the last full copy before the retention period.
    ExpiresBaseCopy,
    /// Expiry deletes the parts of a copy whose last write is still in flight.
    DeletesPartsOfLateCopy,
    /// The writer waits for a full copy that hangs.
    WaitsForHungCopy,
    /// Expiry is not repeated while the store is full.
    ExpiresOnlyAfterCopy,
    /// A restore chooses its first revision only by what earlier clusters have uploaded.
    ForgetsTimelineWithoutCopy,
    /// A restore takes a timeline although the one that it replaces has written since.
    IgnoresWritesOfReplacedTimeline,
    /// A cluster whose record was deleted does not recognize its folder.
    NeedsRecordForIdentity,
    /// A follower does not report that its key cannot read the backup.
    FollowerIgnoresKey,
    /// A rescue reads the backup that a restore would take, and not its own cluster's.
    RescueReadsLatestBackup,
    /// A cluster backs up to a location that only an unrelated one has used.
    SharesLocationWithStranger,
    /// A leader compares only the last chunk with its log, and so misses those of a clone.
    IgnoresChunksOfClone,
    /// A leader that no longer has the last uploaded entry takes a rollback for a gap.
    TakesRollbackForGap,
    /// An undo takes all that its cluster's folder has for that cluster's past.
    ReadsWritesOfCopy,
    /// A restore ignores a newer timeline that has no full copy.
    SkipsUnusableTimeline,
    /// A restore takes the end of a listing for the end of the backup.
    TrustsListing,
    /// A reader does not ask for end markers that the listing lacks.
    TrustsListingOfEndMarkers,
    /// A leader does not name its last upload in an end marker.
    WritesNoEndMarker,
    /// An idle leader has nothing to upload as its heartbeat.
    IdleLeaderCommitsNothing,
    /// A leader counts on its uploads as heartbeats, although a survey picks another timeline.
    HidesBesideLatestTimeline,
    /// A leader overwrites the record right after the last write of it.
    OverwritesRecordAtOnce,
    /// A leader with end markers overwrites the record at each heartbeat.
    OverwritesRecordOften,
    /// A leader does not report that the store refuses its record.
    IgnoresRefusedRecord,
    /// A lease that expires counts as a client's write.
    CountsExpiryAsWrite,

    // Migration.
    /// A copied lease expires after the cut-over, although its holder may still renew it in etcd.
    CopiedLeasesExpire,
    /// `--back` takes a stray write to etcd for a revision that it has copied.
    BackSkipsStrayWrite,
    /// A failed cut-over leaves etcd read-only.
    FailedCutOverKeepsEtcdStopped,
    /// A repeated cut-over reports equal clusters although a v2 key was deleted in etcd.
    RepeatMissesV2Delete,
    /// `--abort` releases etcd while the new cluster accepts writes.
    AbortLeavesTargetWritable,
    /// etcd is released while the request that ends the mirror may be in flight.
    ReleasesWithoutFence,
    /// A cut-over does not compare the clusters.
    CutsOverWithoutComparison,
    /// A copy counts as complete inside the gap of a compaction during the download.
    CompleteBeforeCompaction,
    /// A repeated copy sends several batches of compacted history at once, between late ones.
    PipelinesAcrossCompaction,
    /// Clients return to etcd although a lease has expired there since the comparison.
    ReturnsWithExpiredLease,
    /// A copy keeps as many bytes in flight after the new cluster's queue was full.
    KeepsWindow,

    // Forks and rescues.
    /// A follower takes an entry with its own term and index for its own, without comparing them.
    TrustsEqualTerms,
    /// A member compares a received state only with its own last write, which a compaction hides.
    IgnoresEpochsOfState,
    /// A member installs a state that has forgotten its last term, and keeps no copy of its files.
    ReplacesUnprovenPast,
    /// A rescue acts although the cluster can recover by itself.
    ForcesDespiteLeader,
    /// A rescue keeps the cluster's id, so old members and the new one accept each other.
    ForceKeepsClusterId,
    /// A rescue cannot read a directory whose identity file is damaged.
    NeedsIdentityFile,
    /// A rescue ignores a directory that has any damage.
    SkipsDamagedSource,
    /// A rescue prefers the longest log, whatever its term.
    ComparesOnlyIndexes,
    /// A rescue takes two timelines of one cluster id for one.
    MergesForks,
    /// A rescue adds a directory without an identity to any history that it does not contradict.
    GuessesCluster,
    /// A plan does not list the writes after a hole in the history that it gives up.
    ForgetsOtherLog,
    /// A rescue ignores the files that a server has moved aside.
    IgnoresMovedFiles,
    /// A rescue takes a member whose handshake fails for lost.
    TakesFailedHandshakeForLoss,
    /// A rescued cluster continues with the next revision.
    RescueKeepsRevisions,
    /// A rescue leaves the other survivors running.
    SkipsFence,
    /// A rescue stops the servers although its command was cancelled.
    IgnoresCancellation,
    /// A fenced member runs again after a restart.
    ForgetsFence,
    /// A member that returns after a rescue keeps running, although a peer has proved the rescue.
    IgnoresProofOfRescue,
    /// A member stops for any rescued peer, without a proof that this was of its cluster.
    StopsForAnyRescue,
    /// A member that has a leader stops for a proof of a rescue.
    StopsDespiteLeader,
    /// A member that returns with further writes joins the rescued cluster without a word.
    HidesLaterEntries,
    /// A member votes before it has tried to reach its peers.
    VotesBeforeDialling,
    /// An empty server forms a cluster although a peer or its backup has data.
    BelievesEmptyDirectory,
    /// A server whose identity is unreadable joins any cluster that has its secret.
    JoinsAnyCluster,
    /// A rescue takes a `--from` without data for an empty source.
    IgnoresEmptySource,
    /// A rescue makes the default jump although the operator has chosen one.
    IgnoresChosenBump,
    /// A rescue stops every server that it can read.
    StopsUnrelatedServers,
    /// A rescue stops a server that has a leader, although the command does not name it.
    StopsUnnamedServers,
    /// A rescue stops the cluster of which this server has only a copy.
    StopsDistantServers,
    /// If the chosen one of two timelines works, its cluster continues with its own revisions.
    KeepsChosenCluster,
}

/// Whether this thread's runs have the bug.
#[cfg(not(any(feature = "planted", debug_assertions)))]
#[must_use]
pub const fn has(_: Bug) -> bool {
    false
}

/// Always `false`: this program was built for real use.
#[cfg(not(any(feature = "planted", debug_assertions)))]
#[must_use]
pub const fn checks_test_assertions() -> bool {
    false
}

/// Does nothing: this program was built without planted bugs.
#[cfg(not(any(feature = "planted", debug_assertions)))]
pub const fn plant(_: Option<Bug>) {}

/// Runs `work` without planted bugs.
#[cfg(not(any(feature = "planted", debug_assertions)))]
pub fn without<T>(work: impl FnOnce() -> T) -> T {
    work()
}

#[cfg(any(feature = "planted", debug_assertions))]
thread_local! {
    static PLANTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Whether this thread's runs have the bug.
#[cfg(any(feature = "planted", debug_assertions))]
#[inline]
#[must_use]
pub fn has(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// Whether [`test_assert!`] is checked on this thread.
#[cfg(any(feature = "planted", debug_assertions))]
#[inline]
#[must_use]
pub fn checks_test_assertions() -> bool {
    PLANTED.get().is_none()
}

/// Plants a bug in this thread's runs, and removes the previous one.
#[cfg(any(feature = "planted", debug_assertions))]
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Runs `work` without planted bugs.
#[cfg(any(feature = "planted", debug_assertions))]
pub fn without<T>(work: impl FnOnce() -> T) -> T {
    let bug = PLANTED.take();
    let done = work();
    PLANTED.set(bug);
    done
}
