//! One member on one thread: the production driver, with a simulated disk, sockets and threads.

mod apply;
mod cold;
mod faults;
mod files;
mod host;
mod open;
mod snapshot;
mod sockets;

use std::collections::VecDeque;

use quorate_backup::Backlog;
use quorate_driver::{
    BackgroundJob, Driver, Event, NetworkInput, Peer, Purpose, Relocation, Turn, Work,
};
use quorate_log::{DefragRecord, LogError};
use quorate_member::handshake::PeerUrls;
use quorate_member::{
    Committed, Consensus, DefragWait, DiskValues, Halt, Input, LogRequest, LogWriter, Member,
    MemoryUse, Now, OpenError, ReadId, Renewal, Resources, Space, StateLimits, StateMachine,
    Status,
};
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{Operation, Outcome};

use crate::disk::SimDisk;
use crate::network::{Dial, Socket};
use crate::rng::Rng;
use cold::SimLoader;
use files::SimFiles;
pub(crate) use open::{ALONE, Bootstrap, RecoveredState, first_member};
use snapshot::Snapshot;
use sockets::Sockets;

/// Milliseconds between ticks.
pub(crate) const TICK_MS: u64 = 100;

/// The clients of requests whose counters are multiples of this do not wait for a retry.
pub(crate) const IMPATIENT_EVERY: u64 = 16;

pub(crate) type SimValues = DiskValues<SimDisk>;

/// Why a member stopped.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum StopReason {
    #[error("{0}")]
    Log(#[from] LogError),
    #[error("{0}")]
    Halt(#[from] Halt),
    #[error("{0}")]
    Open(#[from] OpenError),
}

/// An externally visible action of a member.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    Applied {
        /// Each with the result of its command. An empty entry has none.
        entries: Vec<(Committed, Option<(RequestId, Outcome)>)>,
        /// The state may have diverged.
        has_diverged: bool,
    },
    /// A client has read the state at this index.
    Read(ReadId, u64),
    /// The index of the checkpoint.
    CheckpointTaken(u64),
    /// Some segments were emptied.
    Reclaimed,
    /// The member connects to a peer.
    Dials(Dial),
    /// Something for the trace.
    Logs(Event),
    /// A snapshot is being sent to this member.
    SendsState(u64),
    /// The states of these members differ from the majority's.
    Diverged { members: Vec<u64>, index: u64 },
    /// The member is quarantined: clients do not see its state until it is repaired.
    Quarantined,
    /// Entries were read from the log for a lagging peer.
    ReadsBack,
    /// The leader's disk stalled. The leadership should go to this member.
    DiskStalled(Option<u64>),
    /// The request with this counter was not executed, and never will be.
    NotDone(u64),
    /// A received snapshot replaced the state. It may include the results of pending requests.
    Installed(u64),
    /// The member proposes a command of its own.
    Proposes(Operation),
}

pub(crate) struct SimMember {
    pub(crate) id: u64,
    pub(crate) state_machine: StateMachine,
    pub(crate) values: SimValues,
    /// `None` without a backup.
    pub(crate) backlog: Option<std::sync::Arc<Backlog>>,
    /// The last index that its backup writer has uploaded.
    pub(crate) uploaded: std::cell::Cell<u64>,
    pub(crate) backup_notice: std::cell::Cell<quorate_member::BackupNotice>,
    member: Member,
    /// `None` during its turn.
    driver: Option<Box<Driver>>,
    /// The time of its last turn.
    now: Now,
    pub(crate) limits: StateLimits,
    /// Unlimited, unless a scenario sets them.
    pub(crate) resources: Resources,
    /// As the driver has last reported them.
    pub(crate) kinds: std::sync::Arc<quorate_member::KindSizes>,
    pub(crate) memory_use: MemoryUse,
    /// The writes that were refused for space since the last decision of `maintenance`.
    pub(crate) refusals: Space,
    /// Copies of its files from before repairs.
    pub(crate) kept_disks: Vec<SimDisk>,
    log: LogWriter<SimDisk, SimFiles>,
    incarnation: u64,
    slice_keys: usize,
    loader: SimLoader,
    /// Requests for the log thread.
    requests: VecDeque<LogRequest>,
    /// What has arrived for the next turn.
    turn: Turn,
    sockets: Sockets,
    /// Its frames are lost, although its connections stay open.
    pub(crate) is_muted: bool,
    jobs: Vec<BackgroundJob<SimDisk>>,
    /// The jobs of this work take no steps.
    pub(crate) hung_work: Option<Work>,
    /// Linearizable reads whose threads have not looked at `Consensus::reads_at_once` yet.
    new_reads: Vec<ReadId>,
    /// Linearizable reads that wait for the `Member`.
    reads: VecDeque<ReadId>,
    /// Linearizable reads that may read the state.
    ready_reads: Vec<ReadId>,
    /// Decides when the threads of clients run.
    rng: Rng,
    /// The threads of clients never pause.
    pub(crate) has_eager_clients: bool,
    /// Committed entries are only queued, as while values are loaded (APPLY-4).
    pub(crate) is_apply_paused: bool,
    /// The snapshot that a client is taking.
    snapshot: Option<Snapshot>,
    /// The replacement for a corrupt value, on its way to the log.
    repairing: Option<Relocation>,
    /// The next put will not be applied, so that the state diverges.
    misses_put: bool,
    /// That put, while it waits behind a paused command.
    missed: Option<Committed>,
    /// The term of the last command that it has applied since its start; 0 if there was none.
    command_term: u64,
    /// A put was not applied: the state may have diverged.
    pub(crate) has_diverged: bool,
    /// A file on the disk was corrupted on purpose.
    pub(crate) is_corrupt: bool,
}

impl SimMember {
    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    pub(crate) fn consensus(&self) -> &Consensus {
        self.member.consensus()
    }

    pub(crate) fn consensus_mut(&mut self) -> &mut Consensus {
        self.member.consensus_mut()
    }

    pub(crate) fn status(&self) -> Status {
        self.consensus().status()
    }

    pub(crate) fn leads(&self) -> bool {
        self.consensus().leads()
    }

    /// Whether the member is quarantined: clients must not see its state.
    pub(crate) fn is_quarantined(&self) -> bool {
        self.consensus().quarantine().is_some()
    }

    /// Whether a write failed because the disk was full, and there is still not enough space.
    pub(crate) fn is_low_on_space(&self) -> bool {
        self.log.files().reserve_state.is_low_on_space
    }

    pub(crate) fn is_purged(&self) -> bool {
        self.member.is_purged()
    }

    pub(crate) fn request_defrag(&mut self, compacted: u64) {
        self.member.request_defrag(compacted);
    }

    pub(crate) fn defrag_status(&self) -> (DefragRecord, Option<DefragWait>) {
        self.member.defrag_status()
    }

    /// Whether entries wait to be applied.
    pub(crate) fn is_paused(&self) -> bool {
        self.member.is_paused()
    }

    /// Whether no request is pending.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_logged = self.requests.is_empty() && self.turn.persisted.is_empty();
        let has_read = self.new_reads.is_empty() && self.ready_reads.is_empty();
        let is_applied = self.turn.proposals.is_empty() && !self.member.is_paused();
        is_logged && is_applied && self.reads.is_empty() && has_read
    }

    /// Whether values of a peer's state are on their way to the log.
    pub(crate) fn has_received_values(&self) -> bool {
        self.requests.iter().any(|request| matches!(request, LogRequest::Receive(..)))
    }

    pub(crate) fn driver(&self) -> &Driver {
        self.driver.as_ref().expect("no turn is running")
    }

    /// P10: what keeps its background work from being at rest; `None` if nothing does.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let (hold, work) = (self.state_machine.holds().next(), self.driver().running().next());
        let has_job = !self.jobs.is_empty() || self.repairing.is_some();
        (hold.map(|hold| format!("the hold of {}", hold.name())))
            .or_else(|| work.map(|work| format!("the work {work}")))
            .or_else(|| has_job.then(|| "a job".into()))
            .or_else(|| (!self.is_purged()).then(|| "the purge".into()))
    }

    /// The number of its sockets, including dials.
    pub(crate) fn socket_count(&self) -> usize {
        self.sockets.open.len()
    }

    pub(crate) fn set_peers(&mut self, peers: PeerUrls) {
        self.turn.network.push(NetworkInput::Peers(peers));
    }

    pub(crate) fn accept(&mut self, socket: Socket, purpose: Purpose, peer: Peer) {
        let id = self.sockets.add(socket, peer.member, purpose, true);
        self.turn.network.push(NetworkInput::Accepted(id, purpose, peer));
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) {
        self.turn.proposals.push(proposal);
    }

    pub(crate) fn read(&mut self, id: ReadId) {
        self.new_reads.push(id);
    }

    /// Whether a read has no response yet.
    pub(crate) fn is_reading(&self, id: ReadId) -> bool {
        self.new_reads.contains(&id) || self.reads.contains(&id) || self.ready_reads.contains(&id)
    }

    /// Lets the threads that serve clients run: before each turn, batch and event, because they run
    /// beside the driver. Each may pause before it looks at
    /// `reads_at_once`, and before it reads the state.
    pub(crate) fn run_clients(&mut self, out: &mut Vec<MemberEvent>) {
        if self.has_eager_clients || self.rng.one_in(2) {
            let reads = std::mem::take(&mut self.new_reads);
            if self.consensus().reads_at_once() {
                self.ready_reads.extend(reads);
            } else {
                self.turn.read = reads.last().copied().or(self.turn.read);
                self.reads.extend(reads);
            }
        }
        if (self.has_eager_clients || self.rng.one_in(2)) && !self.is_quarantined() {
            let index = self.state_machine.applied().0;
            let reads = self.ready_reads.drain(..);
            out.extend(reads.map(|id| MemberEvent::Read(id, index)));
        }
    }

    /// Queues an input for the next turn.
    pub(crate) fn input(&mut self, input: Input) {
        self.turn.inputs.push(input);
    }

    pub(crate) fn renew(&mut self, now: Now, lease: i64) -> Renewal {
        self.member.consensus_mut().renew(now, lease)
    }

    pub(crate) fn log_is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// The number of requests that wait for the log, and whether its end is recorded.
    pub(crate) fn log_queue(&self) -> (usize, bool) {
        (self.requests.len(), self.log.is_marked())
    }

    /// Runs one iteration of the log thread, with at most this many requests.
    pub(crate) fn run_log(&mut self, max_requests: usize) -> Result<(), StopReason> {
        let mut requests = std::iter::from_fn(|| self.requests.pop_front()).take(max_requests);
        match requests.next() {
            Some(first) => {
                let persisted = self.log.run(first, || requests.next())?;
                self.turn.persisted.extend(persisted);
            }
            None => self.log.mark_idle()?,
        }
        Ok(())
    }

    /// Runs the pending jobs of the thread that prepares segment files.
    pub(crate) fn work_on_files(&mut self) {
        self.log.files_mut().work();
    }

    /// Shuts down as on SIGTERM.
    pub(crate) fn stop(mut self) -> Result<(), StopReason> {
        while !self.requests.is_empty() {
            self.run_log(usize::MAX)?;
        }
        Ok(self.log.mark_idle()?)
    }
}
