//! One member on one thread. Performs the effects of the production `Member` on a simulated disk,
//! as `node::driver` does with threads and files.

mod apply;
mod faults;
mod files;
mod open;
mod snapshot;
mod tasks;
mod transfer;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use quorate_log::{DirectoryId, LogError};
use quorate_member::handshake::ForceError;
use quorate_member::transfer::Sending;
use quorate_member::{
    Committed, Conditions, Consensus, DiskValues, Done, Effect, Halt, Input, LogRequest, LogWriter,
    Member, Now, OpenError, Persisted, ReadId, Renewal, Resources, Space, StateLimits,
    StateMachine, Status, Upkeep,
};
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{Operation, Outcome, StoreId, Values};

use crate::disk::SimDisk;
use crate::rng::Rng;
use files::SimFiles;
pub(crate) use open::{ALONE, Bootstrap, ForceRequest, RecoveredState, first_member};
use snapshot::Snapshot;
use tasks::{Copying, Reclaiming, Saving};
use transfer::Incoming;

/// Milliseconds between ticks.
pub(crate) const TICK_MS: u64 = 100;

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
    #[error("{0}")]
    Force(#[from] ForceError),
}

/// An externally visible action of a member.
#[derive(Debug)]
pub(crate) enum MemberEvent {
    Applied {
        entries: Vec<Committed>,
        outcomes: Vec<(RequestId, Outcome)>,
        /// The state may have diverged.
        has_diverged: bool,
    },
    /// A client has read the state at this index.
    Read(ReadId, u64),
    /// The index of the checkpoint.
    CheckpointTaken(u64),
    /// A message for this member.
    Sends(u64, Bytes),
    /// This member needs a snapshot.
    SendsState(u64),
    /// The states of these members differ from the majority's.
    Diverged(Vec<u64>),
    /// The member is quarantined: clients do not see its state until it is repaired.
    Quarantined,
    /// Entries were read from the log for a lagging peer.
    ReadsBack,
    /// The leader's disk stalled. The leadership should go to this member.
    DiskStalled(Option<u64>),
    /// The requests with these counters were not executed and never will be.
    NotDone { first: u64, last: u64 },
    /// A received snapshot replaced the state. It may include the results of pending requests.
    Installed(u64),
    /// The member proposes a command of its own for this store.
    Proposes(StoreId, Operation),
}

pub(crate) struct SimMember {
    pub(crate) id: u64,
    pub(crate) state_machine: StateMachine,
    pub(crate) values: SimValues,
    member: Member,
    upkeep: Upkeep,
    pub(crate) limits: StateLimits,
    /// Unlimited, unless a scenario sets them.
    pub(crate) resources: Resources,
    /// The writes that were refused for space since the last decision of `upkeep`.
    pub(crate) refusals: Space,
    /// The largest of them in each tenant whose quota is full, in bytes.
    pub(crate) tenant_refusals: BTreeMap<StoreId, u64>,
    /// `--force-new-cluster` has acted at this start.
    pub(crate) is_forced: bool,
    log: LogWriter<SimDisk, SimFiles>,
    directory: DirectoryId,
    incarnation: u64,
    segment_bytes: u32,
    chunk_keys: usize,
    slice_keys: usize,
    /// Requests for the log thread.
    requests: VecDeque<LogRequest>,
    persisted: Vec<Persisted>,
    done: Vec<Done>,
    proposals: Vec<Proposal>,
    inputs: VecDeque<Input>,
    /// Linearizable reads whose threads have not looked at `Consensus::reads_at_once` yet.
    new_reads: Vec<ReadId>,
    /// Linearizable reads that wait for the `Member`.
    reads: VecDeque<ReadId>,
    /// Linearizable reads that may read the state.
    ready_reads: Vec<ReadId>,
    /// Decides when the threads of clients run.
    rng: Rng,
    checkpoint: Option<Saving>,
    reclaim: Option<Reclaiming>,
    /// That of a tenant, for a client.
    snapshot: Option<Snapshot>,
    /// The checkpoint of a received snapshot.
    saving: Option<Saving>,
    pub(crate) incoming: Incoming,
    /// Snapshots being sent, by receiving member.
    sending: BTreeMap<u64, Sending>,
    /// The replacement for a corrupt value, on its way to the log.
    repairing: Option<Copying>,
    /// The next put will not be applied, so that the state diverges.
    misses_put: bool,
    /// That put, while it waits behind a paused command.
    missed: Option<Committed>,
    /// A put was not applied: the state may have diverged.
    pub(crate) has_diverged: bool,
    /// A file on the disk was corrupted on purpose.
    pub(crate) is_corrupt: bool,
}

impl SimMember {
    /// The id of request number `counter` since this start.
    pub(crate) fn request_id(&self, counter: u64) -> RequestId {
        RequestId {
            member: self.id,
            incarnation: self.incarnation,
            counter,
        }
    }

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

    /// Whether no request is pending.
    pub(crate) fn is_quiet(&self) -> bool {
        let is_logged = self.requests.is_empty() && self.persisted.is_empty();
        let has_read = self.new_reads.is_empty() && self.ready_reads.is_empty();
        let is_applied = self.proposals.is_empty() && !self.member.is_paused();
        is_logged && is_applied && self.reads.is_empty() && has_read
    }

    /// Whether a checkpoint is being written or values are being copied.
    pub(crate) fn is_busy(&self) -> bool {
        self.checkpoint.is_some() || self.reclaim.is_some() || !self.done.is_empty()
    }

    pub(crate) fn propose(&mut self, proposal: Proposal) {
        self.proposals.push(proposal);
    }

    pub(crate) fn read(&mut self, id: ReadId) {
        self.new_reads.push(id);
    }

    /// Lets the threads that serve clients run: before each turn and each effect, because they run
    /// beside the thread that performs the effects. Each may pause before it looks at
    /// `reads_at_once`, and before it reads the state.
    fn run_clients(&mut self, out: &mut Vec<MemberEvent>) {
        if self.rng.one_in(2) {
            let reads = std::mem::take(&mut self.new_reads);
            if self.consensus().reads_at_once() {
                self.ready_reads.extend(reads);
            } else {
                self.inputs.extend(reads.iter().copied().map(Input::Read));
                self.reads.extend(reads);
            }
        }
        if self.rng.one_in(2) && !self.is_quarantined() {
            let index = self.state_machine.applied().0;
            let reads = self.ready_reads.drain(..);
            out.extend(reads.map(|id| MemberEvent::Read(id, index)));
        }
    }

    /// Queues an input for the next turn.
    pub(crate) fn input(&mut self, input: Input) {
        self.inputs.push_back(input);
    }

    pub(crate) fn renew(&mut self, now: Now, store: StoreId, lease: i64) -> Renewal {
        self.member.consensus_mut().renew(now, store, lease)
    }

    /// Runs one iteration of the event loop.
    pub(crate) fn turn(
        &mut self,
        now: Now,
        ticked: bool,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        self.run_clients(out);
        for persisted in std::mem::take(&mut self.persisted) {
            self.step(now, Input::Persisted(persisted), out)?;
        }
        while let Some(input) = self.inputs.pop_front() {
            self.step(now, input, out)?;
        }
        if !self.proposals.is_empty() {
            let proposals = std::mem::take(&mut self.proposals);
            self.step(now, Input::Propose(proposals), out)?;
        }
        if ticked {
            self.step(now, Input::Tick, out)?;
        }
        if ticked || self.refusals.has_refused() || !self.tenant_refusals.is_empty() {
            self.decide_upkeep(now, out);
        }
        let repairing = self.repairing.take();
        self.repairing = repairing.and_then(|copying| self.use_copies(copying));
        let mut effects = Vec::new();
        for done in std::mem::take(&mut self.done) {
            if let Done::Checkpoint(taken) = &done {
                self.state_machine.end_walk();
                let index = taken.iter().map(|taken| taken.index);
                out.extend(index.map(MemberEvent::CheckpointTaken));
            }
            self.member.done(done, &mut effects)?;
        }
        let around = Conditions {
            reserve: self.log.files().reserve_state,
            is_receiving: !self.incoming.is_none(),
        };
        self.member.schedule(now, around, &mut effects)?;
        self.perform(now, effects, out)
    }

    fn decide_upkeep(&mut self, now: Now, out: &mut Vec<MemberEvent>) {
        let space = Space {
            is_low_on_space: self.is_low_on_space(),
            ..std::mem::take(&mut self.refusals)
        };
        let (store, member) = (self.state_machine.store(), &self.member);
        for early in self
            .upkeep
            .check_resources(now, store, member, self.resources)
        {
            out.push(MemberEvent::Proposes(early.store, early.operation()));
        }
        for operation in self.upkeep.decide(now, store, member, space) {
            out.push(MemberEvent::Proposes(StoreId::DEFAULT, operation));
        }
        let refusals = std::mem::take(&mut self.tenant_refusals);
        for (id, operation) in self
            .upkeep
            .decide_for_tenants(now, store, member, &refusals)
        {
            out.push(MemberEvent::Proposes(id, operation));
        }
    }

    pub(crate) fn log_is_idle(&self) -> bool {
        self.requests.is_empty()
    }

    /// Runs one iteration of the log thread.
    pub(crate) fn run_log(&mut self) -> Result<(), StopReason> {
        match self.requests.pop_front() {
            Some(first) => {
                let requests = &mut self.requests;
                let persisted = self.log.run(first, || requests.pop_front())?;
                self.persisted.extend(persisted);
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
            self.run_log()?;
        }
        Ok(self.log.mark_idle()?)
    }

    fn step(
        &mut self,
        now: Now,
        input: Input,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        let mut effects = Vec::new();
        self.member.step(now, input, &mut effects)?;
        self.perform(now, effects, out)
    }

    fn perform(
        &mut self,
        now: Now,
        mut effects: Vec<Effect>,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        while !effects.is_empty() {
            for effect in std::mem::take(&mut effects) {
                self.run_clients(out);
                self.perform_one(now, effect, &mut effects, out)?;
            }
        }
        Ok(())
    }

    /// Appends the effects that this one causes to `effects`.
    fn perform_one(
        &mut self,
        now: Now,
        effect: Effect,
        effects: &mut Vec<Effect>,
        out: &mut Vec<MemberEvent>,
    ) -> Result<(), StopReason> {
        match effect {
            Effect::Persist(persist) => self.requests.push_back(LogRequest::Persist(persist)),
            Effect::Apply(batch) => self.apply_all(now, batch, effects, out)?,
            Effect::Send { member, frame } => out.push(MemberEvent::Sends(member, frame)),
            Effect::Diverged { members, .. } => out.push(MemberEvent::Diverged(members)),
            Effect::Fetch { first, locations } => {
                let read = |at| Some(Bytes::from(self.values.read(at).ok()?.into_owned()));
                let entries = locations.iter().map(read).collect();
                // The server reads them on a separate thread.
                self.inputs.push_back(Input::Fetched { first, entries });
                out.push(MemberEvent::ReadsBack);
            }
            Effect::DiskStalled { to } => out.push(MemberEvent::DiskStalled(to)),
            Effect::SendState { member } => out.push(MemberEvent::SendsState(member)),
            Effect::NotDone { first, last, .. } => out.push(MemberEvent::NotDone { first, last }),
            Effect::ReadReady { last } => {
                let ready = std::iter::from_fn(|| self.reads.pop_front_if(|id| *id <= last));
                self.ready_reads.extend(ready);
            }
            Effect::Quarantine(reason) => out.extend(reason.map(|_| MemberEvent::Quarantined)),
            Effect::Start(task) => self.start(task),
            Effect::CancelTasks => self.cancel_tasks(),
            Effect::Free(segments) => self.requests.push_back(LogRequest::Free(segments)),
            Effect::Reserve(bytes) => self.requests.push_back(LogRequest::Reserve(bytes)),
            Effect::ProposeTick => {
                out.push(MemberEvent::Proposes(StoreId::DEFAULT, Operation::Tick))
            }
            Effect::ReplaceState => {
                let state_machine = std::mem::take(self.incoming.state_machine());
                self.incoming = Incoming::None;
                self.member.replace_state(now, &state_machine)?;
                out.push(MemberEvent::Installed(state_machine.applied().0));
                self.state_machine = state_machine;
                self.sending.clear();
                self.snapshot = None;
                self.has_diverged = false;
            }
            Effect::DropState => self.incoming = Incoming::None,
        }
        Ok(())
    }
}
