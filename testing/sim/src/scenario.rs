//! The scenarios that every seed runs, and the seeds that are known to detect something.

use std::fmt;

use clap::ValueEnum;
use quorate_planted::Bug;

use crate::backup::{backup, backup_on_raft, backup_with_new_leader};
use crate::cluster::{
    ClusterPlan, defrag, failure_during_transfer, keep_alive_streams, lasting_faults,
    rolling_upgrade,
};
use crate::lifecycle::{
    disaster, disaster_beside_other_cluster, full_quota_after_restarts, join, peer_admission,
    rescue_with_other_timeline, retention_with_restarts, return_after_rescue,
    return_to_earlier_state, shared_backup_location, small_newcomer, state_of_rolled_back_majority,
    sweep_case, write_admission,
};
use crate::migration;
use crate::runs::{self, KINDS};
use crate::tally::{Fault, Tally};
use crate::trace::Trace;

/// A part of the product with its simulated surroundings.
#[derive(Clone, Copy, Debug, Eq, PartialEq, ValueEnum)]
pub enum Scenario {
    /// One member or a cluster, on faulty disks and networks.
    Members,
    /// Clusters with faults, whose clients fill the quota and the disks, and take snapshots.
    Limits,
    /// Members that are wiped, copied, removed, restored or forced, and their handshakes.
    Peers,
    /// Servers with `--join` that are wiped, duplicated, renamed, moved, resized and stopped.
    Join,
    /// Members and backups that are damaged or lost, and an operator who follows all advice.
    Rescue,
    /// The same beside a second cluster, or a clone, that shares its backup location.
    TwoClusters,
    /// The members that a rescue has missed come back; machines and data go back in time.
    Returns,
    /// Writes that fill the quota or a disk.
    Space,
    /// Compaction by age with restarts, new members with small limits, and failures in transfers.
    Maintenance,
    /// Calls that share a member's memory, beside clients that take all they can and read nothing.
    Memory,
    /// Watch streams of both APIs, while the state changes.
    Watches,
    /// Keep-alive streams at a single member, or at any member of a cluster with faults.
    KeepAlives,
    /// `quorate migrate` between the reference model and a store, with kills and late requests.
    Migration,
    /// Continuous backups to a faulty object store.
    Backup,
    /// Slow disks on all members, priorities, changing addresses, and copy-on-write file systems.
    Sites,
    /// Faults that stay in place, and what the members then say about further failures.
    Health,
    /// Defragmentation, after which the disks are searched for compacted values.
    Defrag,
    /// Members with two builds, which are upgraded and rolled back, and the consent to a format.
    Upgrades,
    /// One case of the sweep over all damage to a data directory. The seed is its number.
    Sweep,
}

impl Scenario {
    /// All scenarios.
    pub fn all() -> &'static [Self] {
        Self::value_variants()
    }

    /// Runs one seed. [`Self::Members`] and [`Self::Limits`] inject no faults of the kinds in
    /// `without`.
    ///
    /// # Panics
    /// If a promise is broken; the message names it.
    pub fn run(self, seed: u64, without: &[Fault], trace: Trace) -> Tally {
        let mut tally = match self {
            Self::Members => runs::run(seed, without, trace),
            Self::Limits => runs::limits(seed, without, trace).tally,
            Self::Peers => peer_admission(seed, trace).tally,
            Self::Join => join(seed, trace).tally,
            Self::Rescue if seed % 41 == 40 => rescue_with_other_timeline(seed, trace).tally,
            Self::Rescue if seed % 41 == 2 => state_of_rolled_back_majority(seed, trace).tally,
            Self::Rescue => disaster(seed, trace).tally,
            Self::TwoClusters if seed % 3 == 2 => shared_backup_location(seed, trace).tally,
            Self::TwoClusters => disaster_beside_other_cluster(seed, trace).tally,
            Self::Returns if seed % 3 == 2 => return_to_earlier_state(seed, trace).tally,
            Self::Returns => return_after_rescue(seed, trace).tally,
            Self::Space => write_admission(seed, trace).tally,
            Self::Maintenance => maintenance(seed, trace),
            Self::Memory => crate::memory::run(seed, trace),
            Self::Watches => crate::watch::run(seed, trace),
            Self::KeepAlives => keep_alive_streams(seed, trace).tally,
            Self::Migration => migration::run(seed, trace).0,
            Self::Sites => runs::small_site(seed, trace),
            Self::Health => lasting_faults(seed, trace).1.tally,
            Self::Defrag => defrag(seed, trace).1.tally,
            Self::Upgrades => rolling_upgrade(seed, trace).1.tally,
            Self::Sweep => sweep_case(seed, trace),
            Self::Backup if seed % 32 == 30 => backup_with_new_leader(seed, trace).tally,
            Self::Backup if seed % 8 == 2 => backup_on_raft(seed, trace).tally,
            Self::Backup => backup(seed, trace).tally,
        };
        tally.runs = 1;
        tally
    }
}

fn maintenance(seed: u64, trace: Trace) -> Tally {
    match seed % 4 {
        0 => retention_with_restarts(seed, trace).tally,
        1 => full_quota_after_restarts(seed, trace).tally,
        2 => small_newcomer(seed, trace).tally,
        _ => failure_during_transfer(ClusterPlan::draw(seed), trace).1.tally,
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("none is hidden").get_name())
    }
}

/// Returns the seeds that found a bug in the past.
pub fn regression_seeds() -> Vec<u64> {
    let lines = include_str!("../seeds.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    let seeds = lines.filter_map(|line| line.split_whitespace().next());
    let seeds = seeds.map(|seed| seed.parse().expect("a seed is a number"));
    seeds.collect()
}

/// Parses the name of a planted bug on the command line.
///
/// # Errors
/// The list of all names.
pub fn parse_bug(name: &str) -> Result<Bug, String> {
    let mut bugs = Bug::ALL.iter().copied();
    let found = bugs.find(|bug| format!("{bug:?}") == name);
    found.ok_or_else(|| format!("the bugs are {:?}", Bug::ALL))
}

/// Returns the scenario that detects a planted bug, and the seeds to try: the one that last
/// detected it, 600 of the same kind, and then all seeds, without end.
pub fn seeds_for(bug: Bug) -> (Scenario, impl Iterator<Item = u64>) {
    let (scenario, last) = last_detected_by(bug);
    let same_kind = (last % KINDS..).step_by(KINDS as usize).take(600);
    (scenario, std::iter::once(last).chain(same_kind).chain(0..))
}

fn last_detected_by(bug: Bug) -> (Scenario, u64) {
    use Scenario::*;
    match bug {
        // Watch streams and keep-alive streams.
        Bug::HeaderRunsAhead | Bug::ForgetsToListen => (Watches, 15),
        Bug::ProgressBeforeEvents => (Watches, 47),
        Bug::PublishesAfterUnlock => (Watches, 79),
        Bug::IgnoresReplacedState | Bug::ReadsUnpublishedState => (Watches, 247),
        Bug::SkipsChangeOfLongRevision => (Watches, 1589),
        Bug::InterleavesFragments => (Watches, 1589),
        Bug::IgnoresHistoryGap => (Watches, 63),
        Bug::IgnoresRightsChange => (Watches, 156921),
        Bug::RespondsBeforeLeaseTable => (Members, 15),
        Bug::RenewsOneByOne => (KeepAlives, 6),
        Bug::FormerLeaderRenews => (KeepAlives, 820010275),
        Bug::TrustsUnknownLease => (KeepAlives, 119),
        Bug::SilentInQuarantine => (Watches, 247),

        // Upgrades.
        Bug::UpgradesWithoutConsent
        | Bug::ConsentIgnoresOldMember
        | Bug::OldBuildOpensNewFormat => (Upgrades, 0),

        // The account of the memory.
        Bug::UserTakesAllMemory => (Memory, 0),
        Bug::ToleratesStalledClients => (Memory, 1),
        Bug::GrantsBeyondCapacity | Bug::HoldersWaitForEachOther => (Memory, 2),
        Bug::RevokesWithoutShortage => (Memory, 3),

        // Admission of peers and of writes.
        Bug::RestoreKeepsClusterId => (Peers, 156921),
        Bug::IgnoresLineage => (Peers, 5290),
        Bug::TrustsStaleRemoval => (Peers, 113),
        Bug::StaleLeaderRefuses => (Peers, 9400016),
        Bug::AdmitsOldCopy => (Peers, 26),
        Bug::CopyDisplacesOriginal => (Peers, 10),
        Bug::CopyKeepsCalling => (Join, 16),
        Bug::ForgetsRefusal => (Peers, 26),
        Bug::RefusesNewLeader => (Peers, 1423),
        Bug::ForcesDespiteLeader => (Peers, 104000015),
        Bug::ForceKeepsClusterId => (Peers, 100),
        Bug::ForcesAtEveryStart => (Peers, 3),
        Bug::KeepsOrphanedAlarm => (Space, 6),
        Bug::RefusesOnStaleState => (Space, 550),
        Bug::FloodTakesReserve => (Space, 14),
        Bug::CompactsLastMinute => (Space, 14),
        Bug::RefusesBeforePurge => (Space, 12),
        Bug::RefusesBeforeAlarm => (Space, 6),
        Bug::QueueExceedsReserve => (Space, 295),

        // Maintenance.
        Bug::CompactsYoungHistory | Bug::ForgetsAges => (Maintenance, 0),
        Bug::IdleTimeNotLogged => (Maintenance, 1),
        Bug::LearnerLimitsCluster | Bug::PromotesSmallMember => (Maintenance, 2),
        Bug::ReplacesOnlyCopy => (Maintenance, 3),

        // Forming and healing.
        Bug::TakesSilenceForEmptiness => (Join, 79),
        Bug::FormsInOnePhase => (Join, 79),
        Bug::RestoresBesideWriter => (Join, 9600112),
        Bug::DisplacesLiveMember => (Join, 810000749),
        Bug::CloneReplacesMember => (Join, 1),
        Bug::ReadmitsRemovedName => (Join, 92100108),
        Bug::FormsWithoutListening => (Join, 118),
        Bug::ForgetsServerWithData => (Join, 247),
        Bug::MovesForeignData => (Join, 138),
        Bug::ShrinksBelowQuorum => (Join, 121),
        Bug::StopsWithAnother => (Join, 1052),
        Bug::ChecksLogOfKnownProcess => (Join, 1687),

        // Forks and rescues.
        Bug::TrustsEqualTerms => (Rescue, 262),
        Bug::IgnoresEpochsOfState => (Rescue, 2),
        Bug::ReplacesUnprovenPast => (Rescue, 43),
        Bug::NeedsIdentityFile => (Rescue, 34),
        Bug::SkipsDamagedSource => (Rescue, 40),
        Bug::ComparesOnlyIndexes => (Rescue, 46),
        Bug::MergesForks => (Rescue, 2),
        Bug::GuessesCluster => (Rescue, 40),
        Bug::ForgetsOtherLog => (Rescue, 437),
        Bug::IgnoresMovedFiles => (Rescue, 17),
        Bug::TakesFailedHandshakeForLoss => (Rescue, 5290),
        Bug::RescueKeepsRevisions => (Rescue, 40),
        Bug::SkipsFence => (Rescue, 156921),
        Bug::IgnoresCancellation => (Rescue, 40),
        Bug::ForgetsFence => (Rescue, 156921),
        Bug::StopsUnrelatedServers => (TwoClusters, 820010275),
        Bug::StopsDistantServers => (TwoClusters, 38084),
        Bug::StopsUnnamedServers => (Rescue, 6463),
        Bug::KeepsChosenCluster => (Returns, 16),
        Bug::IgnoresProofOfRescue => (Returns, 10),
        Bug::StopsForAnyRescue => (Returns, 108027),
        Bug::StopsDespiteLeader => (Returns, 0),
        Bug::HidesLaterEntries => (Returns, 5290),
        Bug::VotesBeforeDialling => (Returns, 502),
        Bug::IgnoresEmptySource => (Returns, 820010275),
        Bug::IgnoresChosenBump => (Returns, 1423),
        Bug::BelievesEmptyDirectory => (Rescue, 377),
        Bug::JoinsAnyCluster => (TwoClusters, 3),

        // Small sites.
        Bug::TimesOutDuringSync => (Sites, 2240),
        Bug::DropsLateVotes => (Sites, 400),
        Bug::FollowsCrashLoop => (Sites, 3),
        Bug::PriorityUndoesTransfer => (Sites, 4),
        Bug::TrustsAllocatedBlocks => (Sites, 9),
        Bug::TrustsLengthOfFile => (Sites, 25),
        Bug::GivesUpBeforeSpaceIsFreed => (Sites, 41),
        Bug::TrustsHint => (Sites, 92100108),
        Bug::JudgesDiskSinceStart => (Sites, 7),

        // Health.
        Bug::SkipsProbes => (Health, 191),
        Bug::SkipsDiskProbe => (Health, 0),
        Bug::IgnoresLagOfVoters => (Health, 16),

        // Defragmentation.
        Bug::DefragKeepsSpares => (Defrag, 38084),
        Bug::DefragKeepsOldContents => (Defrag, 19),
        Bug::DefragIgnoresShortValues => (Defrag, 0),
        // Damaged directories.
        Bug::IgnoresEndRecord => (Sweep, 8),
        Bug::OmitsVoteFromRecord => (Sweep, 279),
        Bug::AcceptsMixedFiles => (Sweep, 28),

        // Backup.
        Bug::GapAfterFirstCopy => (Backup, 3),
        Bug::RestoresByOneTimestamp => (Backup, 31),
        Bug::CopiesByOneClockReading => (Backup, 4),
        Bug::UsesReplacedKey => (Backup, 15),
        Bug::SharesLocationWithStranger => (Backup, 1423),
        Bug::NeedsRecordForIdentity => (Backup, 9),
        Bug::FollowerIgnoresKey => (Backup, 40),
        Bug::IgnoresWritesOfReplacedTimeline => (Backup, 59),
        Bug::RescueReadsLatestBackup => (TwoClusters, 810000398),
        Bug::ComparesBackupWhileBehind => (Backup, 17),
        Bug::NewLeaderLeavesGap => (Backup, 30),
        Bug::IgnoresGapInBackup => (Backup, 3296),
        Bug::WaitsForHungCopy => (Backup, 5290),
        Bug::ExpiresOnlyAfterCopy => (Backup, 1065),
        Bug::ExpiresBaseCopy => (Backup, 40),
        Bug::DeletesPartsOfLateCopy => (Backup, 1497),
        Bug::ForgetsTimelineWithoutCopy => (Backup, 87),
        Bug::TakesRollbackForGap => (Backup, 40),
        Bug::ReadsWritesOfCopy => (Backup, 5531),
        Bug::SkipsUnusableTimeline => (Backup, 217),
        Bug::TrustsListing => (Backup, 15),
        Bug::TrustsListingOfEndMarkers => (Backup, 13),
        Bug::WritesNoEndMarker => (Backup, 16),
        Bug::IdleLeaderCommitsNothing => (Backup, 87),
        Bug::HidesBesideLatestTimeline => (Backup, 79),
        Bug::OverwritesRecordAtOnce => (Backup, 6),
        Bug::OverwritesRecordOften => (Backup, 87),
        Bug::IgnoresRefusedRecord => (Backup, 869),
        Bug::CountsExpiryAsWrite => (Backup, 59),
        Bug::IgnoresChunksOfClone => (Backup, 13),

        // Migration.
        Bug::CopiedLeasesExpire => (Migration, 209),
        Bug::BackSkipsStrayWrite => (Migration, 625),
        Bug::FailedCutOverKeepsEtcdStopped => (Migration, 308),
        Bug::RepeatMissesV2Delete => (Migration, 149),
        Bug::AbortLeavesTargetWritable => (Migration, 5),
        Bug::ReleasesWithoutFence => (Migration, 706),
        Bug::CutsOverWithoutComparison => (Migration, 36),
        Bug::CompleteBeforeCompaction => (Migration, 1822),
        Bug::PipelinesAcrossCompaction => (Migration, 3385),
        Bug::ReturnsWithExpiredLease => (Migration, 10588),
        Bug::KeepsWindow => (Migration, 515),

        // Members.
        Bug::LyingDisk => (Members, 0),
        Bug::TornTreatedAsCorrupt => (Members, 336),
        Bug::CorruptTreatedAsTorn => (Sweep, 33),
        Bug::AcceptsOldBatches => (Members, 329),
        Bug::ChecksumWithoutKey => (Members, 80),
        Bug::TrustsHeaderOfSpare => (Members, 1423),
        Bug::OmitsEndMark => (Members, 40),
        Bug::KeepsTornEndMark => (Members, 656),
        Bug::CheckpointsLostLog => (Members, 904),
        Bug::InstallsOverCheckpoint => (Members, 248),
        Bug::RevisionOfKeys => (Members, 57),
        Bug::SkipsRevision => (Members, 73),
        Bug::InstallKeepsLog => (Members, 185),
        Bug::InstallsIncomplete => (Members, 168),
        Bug::KeepsWalkOfReceivedState => (Members, 73),
        Bug::KeepsSilentConnection => (Members, 216),
        Bug::KeepsFailedTransfer => (Members, 168),
        Bug::StuckCheckpointBlocksPurge => (Members, 184),
        Bug::NeverQuarantined => (Members, 5),
        Bug::SendsDivergedState => (Members, 72),
        Bug::LeadsBeforeSync => (Members, 264),
        Bug::ReadsBeforeCommit => (Members, 111),
        Bug::ReadsUnconfirmed => (Members, 360),
        Bug::ReadsBeforeApply => (Members, 156921),
        Bug::LoneReadsBeforeApply => (Members, 304),
        Bug::ReadsAsLoneVoter => (Members, 1423),
        Bug::AcceptsOldForwards => (Members, 280),
        Bug::AsksOneSuccessor => (Members, 152),
        Bug::ConcurrentChanges => (Members, 392),
        Bug::PromotesReplica => (Join, 9),
        Bug::ReplicaTrustsHeartbeats => (Join, 9),
        Bug::SkipsPermissionCheck => (Members, 159),
        Bug::ShowsPausedCommand => (Members, 79),
        Bug::AppliesUncommitted => (Members, 793),
        Bug::CheckpointsUnsynced => (Members, 12),
        Bug::CountsRemoved => (Members, 73),
        Bug::AcceptsOldDirectory => (Members, 88),
        Bug::FastClock => (Members, 0),
        Bug::WallClock => (Members, 65),
        Bug::NoGracePeriod => (Members, 20),
        Bug::TrustsDelayedFrames => (Members, 6008),
        Bug::RevokesAfterElection => (Members, 808),
        Bug::ExpiresDuringRenewal => (Members, 217),
        Bug::LeaseTimesNotLogged => (Members, 808),
        Bug::WritesWithoutCompare => (Members, 7),
        Bug::IgnoresExpiredLease => (Members, 7),
        Bug::ReportsBeforeSync => (Members, 57),
        Bug::CompactsWatched => (Members, 57),
        Bug::SplitsVotes => (Members, 312),
        Bug::RetriesInNewTerm => (Members, 312),
        Bug::RetriesOutOfOrder => (Members, 312),
        Bug::SkipsPreVote => (Members, 328),
        Bug::TrustsFlappingLink => (Members, 328),
        Bug::LearnerConfirmsRead => (Members, 1160),
        Bug::TwoOfFiveConfirmRead => (Members, 360),
        Bug::RequestConfirmsLeadersReads => (Members, 760),
        Bug::OutrunsDisk => (Members, 344),
        Bug::StopsBesideHungDisk => (Members, 344),
        Bug::RemovesBesideHungDisk => (Members, 344),
        Bug::TrustsLateRefusal => (Members, 57),
        Bug::RetriesAfterInstall => (Members, 121),
        Bug::CheckpointOmitsSegments => (Members, 41),
        _ => (Members, 9),
    }
}
