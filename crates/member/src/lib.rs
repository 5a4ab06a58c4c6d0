//! One member as a state machine: no clocks, files, sockets or threads.
//!
//! [`Replica`] is Raft with its timers, its reads and the leader's periodic work. Each step takes an [`Input`] and
//! returns [`Effect`]s, which the owner (the server or `sim`) performs in order. [`Machine`] applies the log to the
//! store. Time, randomness and results of the disk are inputs, so `sim` runs the same code as the server.
//!
//! CONSENSUS-1: A request is answered only after its entry is durable, committed and applied here (promise P1).
//! CONSENSUS-2: Every proposed command is stamped with a cluster time that never decreases (promise P5).
//! CONSENSUS-3: The index of a linearizable read is confirmed as committed after the read was requested (promise P2).
//!
//! The promises are in docs/promises.md.

pub mod admission;
mod agreement;
mod apply;
mod boot;
mod checkpoint;
mod clocks;
mod conf;
mod core;
mod effect;
mod engine;
mod frame;
pub mod handshake;
mod input;
mod leases;
mod log_writer;
mod logged;
mod machine;
mod open;
mod progress;
mod quarantine;
mod reclaim;
mod replica;
mod schedule;
mod storage;
pub mod transfer;
mod upkeep;
mod values;

pub use apply::{Applier, apply_batch};
pub use boot::{Boot, Settings};
pub use checkpoint::{Checkpoint, CheckpointJob, Walk};
pub use clocks::{ClusterClock, Monotonic, Now};
pub use effect::{Committed, Effect, LeaseAnswer, NotDone, ReadId, Renewal, Status, Task};
pub use engine::{Conditions, Done, Engine, Reclaimed, Sizes};
pub use input::Input;
pub use log_writer::{FileJob, LogRequest, LogWriter, Persist, Persisted, SegmentFiles};
pub use machine::{Applied, LeaseEvent, Machine, Notice, Purged};
pub use open::{OpenError, Opened, begin_restored, has_no_state, write_genesis, write_rows};
pub use progress::PeerProgress;
pub use quarantine::{Quarantine, StateUse};
pub use reclaim::{Reclaim, Wanted};
pub use replica::Replica;
pub use schedule::CheckpointSchedule;
pub use upkeep::{AutoCompaction, Space, StateLimits, Upkeep};
pub use values::DiskValues;

/// Why this member must stop.
///
/// If it continued, it could lose acknowledged data or return wrong answers.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Halt {
    /// An entry of the log is not a command.
    #[error("entry {index} of the log is not a valid command: {why}")]
    Entry {
        /// Index of the entry.
        index: u64,
        /// What is wrong with it.
        why: quorate_store::codec::DecodeError,
    },
    /// A value that a command needs is corrupt.
    #[error("entry {index} of the log needs a value that cannot be read: {why}")]
    Value {
        /// Index of the entry.
        index: u64,
        /// What is wrong with the value.
        why: quorate_store::ValueError,
    },
    /// The state in a checkpoint is invalid.
    #[error("the state in the checkpoint is invalid: {0}")]
    State(quorate_store::codec::DecodeError),
    /// The leader has committed entries that this member acknowledged, but does not have.
    #[error(
        "the data directory has lost acknowledged entries: the leader has committed entry \
        {commit}, but this member's log ends at {last}; remove the member, and add it again with \
        an empty directory"
    )]
    LostEntries {
        /// The leader's commit index.
        commit: u64,
        /// Index of the last entry here.
        last: u64,
    },
    /// The leader has a different entry where this member has a committed one.
    #[error(
        "the leader's entry {index} has term {term}, but another entry is committed here: the \
        data directory belongs to another cluster or was changed; remove the member, and add it \
        again with an empty directory"
    )]
    Contradiction {
        /// Index of the entry.
        index: u64,
        /// Term of the leader's entry.
        term: u64,
    },
    /// The log cannot be written.
    #[error("the log cannot be written: {0}")]
    Log(#[from] quorate_log::LogError),
    /// The log already continues after a received state, but that state's checkpoint cannot be written.
    #[error("the checkpoint of a received state cannot be written: {0}")]
    SaveState(quorate_log::LogError),
    /// The cluster has removed this member.
    #[error(
        "the member has been permanently removed from the cluster; to join again, it must be \
        added again and start with an empty data directory"
    )]
    Removed,
    /// The Raft library rejected a valid call.
    #[error("raft: {0}")]
    Raft(String),
}
