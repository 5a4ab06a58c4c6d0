//! What the owner of a member (the server or `sim`) must do, and the answers to its clients.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_log::{DefragRecord, Entry, EntryAt, Position};
use quorate_store::{ValueAt, wire};

use crate::log_writer::{OlderLog, Persist};
use crate::quarantine::Quarantine;

/// Identifies a read; chosen by the owner.
pub type ReadId = u64;

/// What the owner must do.
#[derive(Debug)]
pub enum Effect {
    /// Make this durable, then send [`crate::Input::Persisted`]. Keep the order.
    Persist(Persist),
    /// Call [`crate::apply_batch`]. Without entries, this continues a paused command.
    Apply(Vec<Committed>),
    /// Answer reads from the current state.
    ReadReady {
        /// The last of these reads; all earlier ones are included.
        last: ReadId,
    },
    /// Send to another member. Frames may be lost, but not reordered.
    Send {
        /// The receiver.
        member: u64,
        /// The encoded frame.
        frame: Bytes,
    },
    /// Read these entries back from the log for a member that is behind, then send
    /// [`crate::Input::Fetched`].
    Fetch {
        /// Index of the first entry.
        first: u64,
        /// The location of each entry.
        locations: Vec<ValueAt>,
    },
    /// Send the state to a member, then send [`crate::Input::StateSent`].
    SendState {
        /// The receiver.
        member: u64,
    },
    /// Exchange a large frame with a member, then send [`crate::Input::Probed`].
    Probe {
        /// Its id.
        member: u64,
        /// The size of the frame.
        size: crate::ProbeSize,
    },
    /// Send [`crate::LogRequest::Probe`], then [`crate::Input::DiskProbed`].
    ProbeDisk,
    /// The disk has not finished a write for an election timeout; for three unless this one leads.
    DiskStalled {
        /// The member that takes over; `None` if none can, or the last transfer was too recent.
        to: Option<u64>,
    },
    /// This leader has begun to hand over to a member with a higher priority.
    PriorityTransfer {
        /// That member.
        to: u64,
    },
    /// The states of these members differ from the majority's. They are informed, and will be sent
    /// another state. `members` is empty if no majority agrees.
    Diverged {
        /// Their ids.
        members: Vec<u64>,
        /// The index at which the states differ.
        index: u64,
    },
    /// A request of this member was not executed, and never will be.
    NotDone {
        /// Its counter.
        counter: u64,
        /// The reason.
        reason: NotDone,
    },
    /// This member's commands with these counters were lost with a former leader. Respond with
    /// [`crate::Input::Retry`].
    Lost(Vec<u64>),
    /// Why this member's state must not be shown to clients from now on; `None` if it may be.
    Quarantine(Option<Quarantine>),
    /// Start this work, then call [`crate::Member::done`].
    Start(Task),
    /// Cancel [`Task::Checkpoint`], [`Task::Reclaim`] and [`Task::Defrag`].
    CancelTasks,
    /// Free the segments that none of these checkpoints needs.
    Free(Vec<Position>),
    /// Reserve disk space for a checkpoint of this many bytes. Never shrinks the reserve.
    Reserve(u64),
    /// Write the record of defragmentation.
    SaveDefrag(DefragRecord),
    /// Propose a command that changes nothing: the next checkpoint needs a newer entry.
    ProposeTick,
    /// Replace this member's state with the received one, and call
    /// [`crate::Member::replace_state`].
    ReplaceState,
    /// Discard the received state.
    DropState,
}

/// Work that the owner starts. All but [`Task::Purge`] takes long, and runs in the background.
#[derive(Debug)]
pub enum Task {
    /// Write a checkpoint of the current state.
    Checkpoint(OlderLog),
    /// Copy live values out of segments that contain mostly dead ones; see
    /// [`crate::Reclaim::choose`].
    Reclaim {
        /// Segments that are kept only for their values.
        value_segments: Vec<u32>,
        /// The minimum space that this must free, in bytes.
        min_bytes: u64,
    },
    /// Run a step of a defragmentation. Never runs beside [`Task::Reclaim`].
    Defrag {
        /// The step.
        step: DefragStep,
        /// The current length of a segment, in bytes.
        segment_bytes: u64,
        /// The free disk space that it must leave, in bytes.
        margin_bytes: u64,
    },
    /// Purge up to this many compacted changes.
    Purge(usize),
    /// Make the log continue after the received state, and write a checkpoint of that state.
    SaveState {
        /// Raft's hard state.
        hard: quorate_log::HardState,
    },
}

/// The work of a [`Task::Defrag`].
#[derive(Debug)]
pub enum DefragStep {
    /// Find the dirty segments.
    Inspect {
        /// The compaction that must be purged before that.
        revision: u64,
    },
    /// Copy the live values out of some of these segments.
    Copy {
        /// Dirty segments that are kept only for their values.
        segments: Vec<u32>,
        /// The limit for the copies, in bytes, unless a single segment has more.
        max_bytes: u64,
    },
    /// Check that the files of these segments are removed.
    Confirm(BTreeSet<u32>),
}

/// A committed entry.
#[derive(Clone, Debug)]
pub struct Committed {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The command, empty for a leader's first entry of a term.
    pub data: Bytes,
    /// Its location in this member's log. `None` if that is still being written: the entry then
    /// comes a second time, with its location (CONSENSUS-4).
    pub location: Option<EntryAt>,
}

impl From<(Entry, EntryAt)> for Committed {
    fn from(logged: (Entry, EntryAt)) -> Self {
        let (entry, location) = logged;
        Self { index: entry.index, term: entry.term, data: entry.data, location: Some(location) }
    }
}

/// Why a request is not in the log.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum NotDone {
    /// The leader has changed.
    #[error("leader changed")]
    LeaderChanged = 0,
    /// The leader has too many waiting requests.
    #[error("too many requests")]
    TooMany = 1,
    /// Too few members are reachable to change the cluster.
    #[error("unhealthy cluster")]
    Unhealthy = 2,
    /// After the change, fewer than a quorum of the members would have started.
    #[error("re-configuration failed due to not enough started members")]
    NotEnoughStarted = 3,
    /// The learner is too far behind.
    #[error("can only promote a learner member which is in sync with leader")]
    LearnerNotReady = 4,
    /// A member may not know this command, and would have to stop.
    #[error(
        "a member is unreachable, or runs an older version that does not support this request: \
         upgrade all members first"
    )]
    NotUnderstood = 5,
    /// A server cannot replace the member of its name, which was heard from recently.
    #[error("a member with this name was active within the last three election timeouts")]
    NameInUse = 6,
    /// Servers join one at a time.
    #[error("another member is joining")]
    AnotherIsJoining = 7,
}

impl NotDone {
    /// The effect that fails this member's command with this counter.
    pub(crate) fn of(self, counter: u64) -> Effect {
        let reason = self;
        Effect::NotDone { counter, reason }
    }
}

wire! {
    enum NotDone as u8 {
        LeaderChanged, TooMany, Unhealthy, NotEnoughStarted, LearnerNotReady, NotUnderstood,
        NameInUse, AnotherIsJoining,
    } else "reason"
}

/// The consensus layer's view of the cluster.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Status {
    /// The leader's id, if one is known.
    pub leader: Option<u64>,
    /// It has no leader, but had one less than two election timeouts ago. The next one is probably
    /// a few milliseconds away, so requests that require a leader must not be refused yet.
    pub is_electing: bool,
    /// It has had no leader for two election timeouts, which also count from its start. Calls in
    /// flight that require a leader end.
    pub has_lost_leader: bool,
    /// It has had no leader for a whole request timeout, so it refuses at once what needs one
    /// (LEADERLESS-1).
    pub is_leaderless: bool,
    /// The current term.
    pub term: u64,
    /// The commit index.
    pub committed: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// This member cannot apply the cluster's changes, so its clients must use another one.
    pub is_stalled: bool,
    /// It is stalled because it has no state, or is receiving one. It is not ready, and serves no
    /// keys (LAG-4).
    pub needs_state: bool,
    /// Its disk has not finished a write for three election timeouts.
    pub is_disk_hung: bool,
    /// This member is a replica, and has no leader or is stalled. It must end all streams, with an
    /// error other than `no leader`: etcd's Go client takes that one as final.
    pub is_cut_off_replica: bool,
}

impl Status {
    /// Whether a request that requires a leader fails. It does not during an election, which is
    /// when the watchers of a dead leader arrive.
    pub fn lacks_leader(&self) -> bool {
        self.leader.is_none() && !self.is_electing
    }

    /// Whether writes to this member fail, even if the rest of the cluster works.
    pub fn is_cut_off(&self) -> bool {
        self.lacks_leader() || self.is_stalled
    }

    /// Whether a member that starts is not ready yet. Between two attempts to send it a state, it
    /// is merely stalled.
    pub fn is_catching_up(&self) -> bool {
        self.needs_state || self.is_stalled && self.leader.is_some()
    }

    /// Whether a stream must end, so that its client resumes at another member. `needs_apply`: it
    /// waits for entries that this member applies.
    pub fn ends_stream(&self, needs_apply: bool) -> bool {
        self.is_cut_off_replica || self.is_stalled && needs_apply
    }
}

/// The result of a keep-alive.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Renewal {
    /// The lease was renewed.
    Done {
        /// Its TTL in seconds.
        ttl_s: i64,
    },
    /// The renewal must be logged: propose a `LeaseRenew` or a `LeaseRenewBatch`.
    ByLog,
    /// The lease has expired or never existed.
    Unknown,
}

/// The remaining time of a lease.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct LeaseRemaining {
    /// Milliseconds left.
    pub left_ms: u64,
    /// Its TTL in seconds.
    pub ttl_s: i64,
}
