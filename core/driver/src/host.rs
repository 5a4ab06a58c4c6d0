//! The interface that the driver runs against.

use std::panic::RefUnwindSafe;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::{DiskError, ReserveState};
use quorate_member::{
    BackupNotice, Checkpoint, Committed, EarlyCompaction, Effect, Halt, Input, KindSizes, Member,
    MemoryUse, NotDone, Now, Persisted, Purged, Quarantine, ReadId, Resources, Space, StateMachine,
};
use quorate_store::command::Proposal;
use quorate_store::{Operation, ValueAt};

use crate::job::{BackgroundJob, Finished};
use crate::network::{ConnectionId, NetworkInput, Purpose, Traffic};
use crate::work::{Problem, Work};
use crate::worker::Shared;

/// Everything that has arrived since the last turn, in the order in which it is processed.
#[derive(Debug, Default)]
pub struct Turn {
    /// Writes that have become durable.
    pub persisted: Vec<Persisted>,
    /// Frames of peers, and other input for the `Member`.
    pub inputs: Vec<Input>,
    /// Changes of connections.
    pub network: Vec<NetworkInput>,
    /// Commands of this member's clients. They form one batch.
    pub proposals: Vec<Proposal>,
    /// The newest linearizable read.
    pub read: Option<ReadId>,
    /// Whether a tick is due.
    pub is_tick: bool,
    /// The results of jobs.
    pub finished: Vec<Finished>,
}

/// The surroundings of a driver: the server or the simulator. No method waits for I/O, except that
/// [`Self::apply`] reads values if it cannot pause for them (APPLY-4).
pub trait Host: Shared {
    /// Runs `work` under the locks of the state and the `Member`.
    fn view<T>(&mut self, work: impl FnOnce(&StateMachine, &Member, Now) -> T + RefUnwindSafe)
    -> T;

    /// Calls [`quorate_member::apply_batch`], and appends the resulting effects to `effects`.
    ///
    /// # Errors
    /// Those of that call.
    fn apply(&mut self, batch: Vec<Committed>, effects: &mut Vec<Effect>) -> Result<(), Halt>;

    /// Calls [`StateMachine::purge_unless`], so that long reads can finish first.
    fn purge(&mut self, max_changes: usize) -> Purged;

    /// Calls [`StateMachine::replace`], and tells clients and watchers.
    fn replace_state(&mut self, state_machine: StateMachine);

    /// The disk space in reserve.
    fn reserve(&self) -> ReserveState;

    /// See [`quorate_member::Conditions::uploaded`].
    fn uploaded(&self) -> Option<u64>;

    /// See [`quorate_member::Conditions::backlog_start`].
    fn backlog_start(&self) -> u64;

    /// See [`quorate_member::Conditions::backup_notice`].
    fn backup_notice(&self) -> BackupNotice;

    /// The length of a segment's file, in bytes; 0 if there is none.
    fn segment_bytes(&self, segment: u32) -> u64;

    /// The disk and the memory that the machine offers.
    fn resources(&self) -> Resources;

    /// Whether a write was refused for space since the last [`Self::take_refusals`].
    fn has_refusals(&self) -> bool;

    /// These refusals; `None` until the reserve is known.
    fn take_refusals(&mut self) -> Option<Space>;

    /// Whether a client still waits for this member's command with this counter.
    fn is_awaited(&mut self, counter: u64) -> bool;

    /// Reads entries from the log, and reports them as [`Input::Fetched`].
    fn fetch(&mut self, first: u64, locations: Vec<ValueAt>);

    /// Runs a job to its end, drops it, and then reports the result in [`Turn::finished`].
    fn spawn(&mut self, job: BackgroundJob<Self::Disk>);

    /// Connects to a member, and reports [`NetworkInput::Connected`] or [`NetworkInput::Closed`].
    /// The timeout is [`crate::CONNECT_TIMEOUT_MS`]. `url` is empty if none is known.
    fn dial(&mut self, member: u64, url: &str, purpose: Purpose) -> ConnectionId;

    /// Closes a connection or cancels a dial. `last_frame` is delivered first, if possible.
    fn close(&mut self, connection: ConnectionId, last_frame: Option<Bytes>);

    /// The counters of a connection that the driver has not closed.
    fn traffic(&mut self, connection: ConnectionId) -> Traffic;

    /// Sends a short frame on a connection, unless that is congested. An empty one is a keepalive.
    fn signal(&mut self, connection: ConnectionId, frame: Bytes);

    /// Chooses the connection for [`Self::send`]. Without one, frames are dropped.
    fn set_link(&mut self, member: u64, connection: Option<ConnectionId>);

    /// Sends a frame of the `Member` on the link to a peer.
    fn send(&mut self, member: u64, frame: Bytes);

    /// Causes [`NetworkInput::Offer`] on a peer, through the link.
    fn offer_state(&mut self, member: u64);

    /// Passes an event on to clients, logs and metrics.
    fn report(&mut self, event: Event);
}

/// What clients or operators must learn.
#[derive(Debug)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Event {
    /// See [`Effect::ReadReady`].
    ReadReady { last: ReadId },
    /// See [`Effect::NotDone`].
    NotDone { counter: u64, reason: NotDone },
    /// See [`Effect::Quarantine`].
    Quarantine(Option<Quarantine>),
    /// See [`Effect::Diverged`].
    Diverged { members: Vec<u64>, index: u64 },
    /// See [`Effect::DiskStalled`].
    DiskStalled { to: Option<u64> },
    /// The disk has refused the write of a health check.
    DiskProbeFailed(DiskError),
    /// See [`Effect::PriorityTransfer`].
    PriorityTransfer { to: u64 },
    /// The member has a command of its own. The host proposes it like a client's.
    Propose(Operation),
    /// See [`quorate_member::Maintenance::check_resources`]. The compaction is proposed next.
    Resources { memory: MemoryUse, kinds: Arc<KindSizes>, compaction: Option<EarlyCompaction> },
    /// The log takes no new commands for now, because a blocked purge fills the memory (DRIVER-5).
    Throttled,
    /// A checkpoint is durable.
    CheckpointTaken(Checkpoint),
    /// Some segments no longer have live values.
    Reclaimed,
    /// A link cannot be dialled. Reported once for each URL, until the reason changes.
    DialFailed { peer: u64, url: String, reason: String },
    /// The link to a peer has lost its connection.
    Disconnected { peer: u64, reason: String },
    /// This member has begun to send its state at this index.
    Sending { peer: u64, index: u64 },
    /// The peer has installed that state, or does not need it.
    Sent { peer: u64, took_ms: u64 },
    /// An attempt has failed, and will be repeated.
    Failed { work: Work, peer: u64, reason: String },
    /// Work has become stuck. Reported once, until it makes progress again.
    Stuck(Problem),
}
