//! One member of a cluster as a state machine: no clocks, files, sockets or threads.
//!
//! The members of a cluster use Raft to agree on a log of commands. One of them is elected leader,
//! and appends the commands. An entry is *committed* once a majority has it on disk. Any later
//! majority includes a member with that entry, so it survives every election. Each member applies
//! the committed entries in order to its own store, and so all stores are equal.
//!
//! This crate makes the decisions of one member, and leaves the I/O to its *owner*. The entry point
//! is [`Member`]. The owner tells it what has happened, as an [`Input`]: a tick, a frame from a
//! peer, a client's command, a finished write. It gets back [`Effect`]s: write this, send that,
//! apply these entries. It performs them in order, and reports their results as further inputs.
//! That owner is the crate `driver`. The server and the simulator both run it, so the simulator
//! makes the same decisions under crashes and partitions, and a seed repeats a run exactly.
//!
//! # Layers
//!
//! From the outside in, each layer calls only the next:
//!
//! 1. `Driver`, in the crate `driver`, is the owner. Its host has the threads, files and sockets.
//! 2. [`Member`] decides about background work: when to write a checkpoint, purge history, reclaim
//!    segments, install a received state, or stop.
//! 3. [`Consensus`] adds to Raft what a cluster needs: it forwards commands to the leader, confirms
//!    reads, keeps the cluster time, expires leases, and compares the members' states.
//! 4. `RawRaft` wraps the `raft` library, which holds elections and replicates the log. It checks
//!    the messages of peers, and delays its own until the disk allows them.
//!
//! Two more parts belong to the owner, so that it can use them on other threads.
//! [`StateMachine`] applies committed entries to the store, which clients read. [`LogWriter`]
//! writes the log. At a start, [`Opened`] recovers the state and the log from the data directory.
//!
//! # A write
//!
//! 1. The owner passes the command as [`Input::Propose`]. A follower forwards it to the leader.
//! 2. The leader stamps it with the cluster time, and appends it. It requests its own write
//!    ([`Effect::Persist`]) and sends the entry ([`Effect::Send`]) at the same time.
//! 3. A follower writes the entry, and acknowledges it only after [`Input::Persisted`].
//! 4. Once the entry is committed, every member gets [`Effect::Apply`]. Its owner calls
//!    [`StateMachine::apply`], and reports [`Input::Applied`].
//! 5. The member that received the request finds its id among the outcomes, and responds.
//!
//! A command is sent to the leader of one term. If an entry of a later term is committed first, the
//! command is lost for good ([`Effect::Lost`]). Only then is it sent again, so it cannot be applied
//! twice.
//!
//! # A linearizable read
//!
//! A member's store may be behind, and a leader may have been replaced without knowing it. So for
//! [`Input::Read`], the leader notes its commit index, and confirms with a round of heartbeats that
//! a majority still follows it. Once the reading member has applied that index, its store has every
//! write that was acknowledged before the read began: [`Effect::ReadReady`]. Reads write nothing to
//! the log, and all that wait share one round. With three voters, a follower's request takes the
//! place of the heartbeats.
//!
//! # Time
//!
//! The members' clocks differ, but a key must expire at the same point of the log on all of them.
//! So the store knows only the *cluster time* in the commands, and the leader proposes each
//! expiration as a command. Only the leader counts leases down. A new leader does not know the
//! latest renewals, so it extends leases rather than end one early.
//!
//! # Falling behind, and repair
//!
//! A member that is a little behind is sent the entries that it lacks. If the leader no longer has
//! them, it sends its whole state ([`transfer`]). The same transfer repairs a member whose log is
//! corrupt, or whose state has another digest than the majority's. Until then, that member is in
//! [`Quarantine`] and serves no clients. If a member cannot continue safely, it stops: [`Halt`].
//!
//! # Example
//!
//! The owner of a cluster of one, with a disk in memory:
//!
//! ```
//! use std::collections::VecDeque;
//!
//! use quorate_log::{Config, Identity, MemoryDisk};
//! use quorate_member::{
//!     DiskValues, Effect, Member, Input, Now, Opened, Persisted, Settings, Sizes, write_genesis,
//! };
//! use quorate_store::UnixMs;
//! use quorate_store::command::{Operation, Proposal, RequestId};
//!
//! // Create a data directory, and start from it.
//! let disk = MemoryDisk::default();
//! let config = Config::fixed(4096);
//! let directory = Identity::create(&disk, config, [7; 16], 1, 1)?.directory;
//! let members = [quorate_store::MemberInfo { id: 1, ..Default::default() }];
//! write_genesis(disk.clone(), directory, members)?;
//! let values = DiskValues(disk.clone());
//! let now = Now::default();
//! let mut opened = Opened::read(disk, directory, config, 0, &values, &mut |_| {})?;
//! # let settings = Settings {
//! #     max_format: quorate_store::command::FORMAT,
//! #     member: 1,
//! #     incarnation: 1,
//! #     strict_reconfig: true,
//! #     priority: 1,
//! #     election_ticks: 10,
//! #     tick_ms: 100,
//! #     max_unsynced_bytes: 1 << 20,
//! #     recent_bytes: 0,
//! #     replay_bytes: 0,
//! #     seed: 1,
//! #     now,
//! #     early_election: false,
//! # };
//! # let sizes = Sizes {
//! #     segment_bytes: config.segment_bytes,
//! #     checkpoint_growth: 0,
//! #     reclaim_bytes: 0,
//! #     purge_changes: 100,
//! # };
//! let schedule = opened.schedule(1 << 20);
//! let mut member = Member::new(opened.boot(settings), sizes, schedule)?;
//! let Opened { mut journal, mut state_machine, .. } = opened;
//!
//! // A client asks for a lease. The only voter has elected itself, so it proposes at once.
//! let id = RequestId { member: 1, incarnation: 1, counter: 1 };
//! let grant = Proposal::new(id, UnixMs(0), &Operation::LeaseGrant { id: 7, ttl_s: 60 });
//! let mut inputs = VecDeque::from([Input::Propose(vec![grant])]);
//! let mut effects = Vec::new();
//! let mut outcomes = Vec::new();
//! while let Some(input) = inputs.pop_front() {
//!     member.step(now, input, &mut effects)?;
//!     for effect in effects.drain(..) {
//!         match effect {
//!             Effect::Persist(write) => {
//!                 let mut at = Vec::new();
//!                 journal.append(write.hard, &write.entries, write.commit, &mut at)?;
//!                 journal.sync()?;
//!                 inputs.push_back(Input::Persisted(Persisted { ready: write.ready, at }));
//!             }
//!             Effect::Apply(entries) => {
//!                 let applied = state_machine.apply(&entries, &values)?;
//!                 outcomes.extend(applied.outcomes);
//!                 inputs.push_back(Input::Applied(applied.notice));
//!             }
//!             // A real owner also sends frames, and calls `schedule` for background work.
//!             other => unreachable!("{other:?}"),
//!         }
//!     }
//! }
//!
//! // The command is durable and applied, so the client gets its response.
//! let (request, outcome) = &outcomes[0];
//! assert!(*request == id && outcome.result.is_ok());
//! assert_eq!(state_machine.store().leases()[&7].ttl_s, 60);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Invariants
//!
//! CONSENSUS-1: A request is answered only after its entry is durable on a quorum, and applied here
//!     (promise P1).
//! CONSENSUS-2: Every proposed command is stamped with a cluster time that never decreases (promise
//!     P5).
//! CONSENSUS-3: The index of a linearizable read is confirmed as committed after the read was
//!     requested (promise P2).
//! CONSENSUS-4: A read does not wait for this member's disk, and no client does if it is slow:
//!     committed entries are applied at once, with their values in memory. Until they are durable
//!     here, this member does not acknowledge them to the leader, and begins no checkpoint.
//!
//! The promises are in docs/promises.md, and the use of Raft in docs/decisions/002-raft.md.

pub mod admission;
mod advice;
mod ages;
mod agreement;
mod apply;
mod boot;
mod checkpoint;
mod clocks;
mod conf;
mod consensus;
mod effect;
mod exceeded_limits;
mod fence;
mod frame;
pub mod handshake;
mod health;
mod hold;
mod input;
mod inspection;
pub mod join;
mod lease_call;
mod leases;
mod log_writer;
mod logged;
mod maintenance;
mod member;
mod moved;
mod open;
mod ordinal;
mod plan;
mod progress;
mod quarantine;
mod raw_raft;
mod recipients;
mod reclaim;
mod schedule;
pub mod startup;
mod state_machine;
mod storage;
pub mod transfer;
mod values;

use quorate_store::codec::DecodeError;

pub use advice::Advice;
pub use apply::{Applier, apply_batch};
pub use boot::{Boot, Settings};
pub use checkpoint::{Checkpoint, CheckpointJob, Walk};
pub use clocks::{ClusterClock, Monotonic, Now};
pub use consensus::{
    BackupNotice, BackupPeers, Consensus, UploadRequest, check_retries, request_timeout_ms,
};
pub use effect::{
    Committed, DefragStep, Effect, LeaseRemaining, NotDone, ReadId, Renewal, Status, Task,
};
pub use exceeded_limits::ExceededLimits;
pub use fence::{EntryId, FENCE_FILE, Fence, RescuedDirectory};
pub use health::{Health, ProbeSize, VoterFault};
pub use hold::{Hold, HoldPurpose, Revoker};
pub use input::Input;
pub use inspection::Inspection;
pub use lease_call::{LeaseCall, LeaseQuery, LeaseStep};
pub use log_writer::{FileJob, LogRequest, LogWriter, OlderLog, Persist, Persisted, SegmentFiles};
pub use maintenance::{
    AutoCompaction, DiskSize, EarlyCompaction, KindPolicy, KindSizes, Maintenance, MemoryRoom,
    MemoryUse, Resources, Shortage, Space, StateLimits,
};
pub use member::{Conditions, DefragWait, Defragged, Done, Member, Reclaimed, Sizes};
pub use moved::{MovedWrites, UnreadableDirectory, extend_past};
pub use open::{
    OpenError, Opened, begin_restored, has_no_state, load_checkpoint, write_genesis, write_rows,
};
pub use progress::PeerProgress;
pub use quarantine::{Quarantine, ReadableEntry, StateUse};
pub use recipients::Recipients;
pub use reclaim::{LiveValue, Reclaim};
pub use schedule::{CheckpointSchedule, last_freed_segment};
pub use state_machine::{Applied, LeaseEvent, Notice, Purged, StateMachine};
pub use values::DiskValues;

/// Why this member must stop.
///
/// If it continued, it could lose acknowledged data or return wrong answers.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Halt {
    /// An entry of the log is not a command.
    #[error("log entry {index} is not a valid command: {reason}")]
    Entry {
        /// Index of the entry.
        index: u64,
        /// What is wrong with it.
        reason: DecodeError,
    },
    /// A value that a command needs is corrupt.
    #[error("log entry {index} needs a value that cannot be read: {reason}")]
    Value {
        /// Index of the entry.
        index: u64,
        /// What is wrong with the value.
        reason: quorate_store::ValueError,
    },
    /// The state in a checkpoint is invalid.
    #[error("the state in the checkpoint is invalid: {0}")]
    State(DecodeError),
    /// The leader has committed entries that this member acknowledged, but does not have.
    #[error(
        "the data directory has lost acknowledged entries: the leader has committed entry \
         {commit}, but this member's log ends at {last}"
    )]
    LostEntries {
        /// The leader's commit index.
        commit: u64,
        /// Index of the last entry here.
        last: u64,
    },
    /// The leader has a different entry where this member has a committed one, or one that cannot
    /// follow those here.
    #[error(
        "the leader has another timeline than this member: its entry {index} of term {term} \
         contradicts this member's log. If the disks of a majority were rolled back, this member \
         may have the only copy of acknowledged writes"
    )]
    Contradiction {
        /// Index of the entry.
        index: u64,
        /// Term of the leader's entry.
        term: u64,
    },
    /// The log cannot be written.
    #[error("cannot write the log: {0}")]
    Log(#[from] quorate_log::LogError),
    /// The log already continues after a received state, but that state's checkpoint cannot be
    /// written.
    #[error("cannot write the checkpoint for a state transfer: {0}")]
    SaveState(quorate_log::LogError),
    /// The cluster has removed this member.
    #[error("the member has been permanently removed from the cluster")]
    Removed,
    /// The Raft library rejected a valid call.
    #[error("raft: {0}")]
    Raft(String),
}
