//! The driver's turn, the effects of the `Member`, and the supervision of background work.

use std::collections::BTreeSet;
use std::mem::take;
use std::sync::mpsc::channel;

use quorate_member::{
    Conditions, Done, EarlyCompaction, Effect, Halt, HoldPurpose, Input, LogRequest, Maintenance,
    NotDone, Purged, Quarantine, Reclaim, Reclaimed, StateMachine, Task, Walk,
};
use quorate_planted::{planted, test_assert};
use quorate_store::{Alarm, AlarmBy, AlarmKind, Comparison, Operation};

use crate::connections::Connections;
use crate::growth::Growth;
use crate::host::{Event, Host, Turn};
use crate::job::{BackgroundJob, DefragJob, Finished, Kind, Outcome, ReclaimJob, SaveJob};
use crate::joins::Joins;
use crate::links::Links;
use crate::network::{ConnectionId, NetworkInput, Peer, Purpose};
use crate::probes::Probes;
use crate::settings::Settings;
use crate::throttle::{MAX_THROTTLE_MS, Throttle};
use crate::transfers::{Context, Incoming, Outgoing};
use crate::work::{Failures, JobHandle, Problem, STUCK_MS, Work};

/// Time after which a blocked purge or an idle join is a [`Problem`], in milliseconds. Every
/// checkpoint and snapshot blocks the purge for a while, and a new server needs time to start.
const LONG_WAIT_MS: u64 = 30_000;
/// Time for which a checkpoint may be idle while writes wait for it, in milliseconds.
const URGENT_MS: u64 = 1_000;
/// How often the time that a checkpoint may be idle is doubled, in case its disk is just slow.
const MAX_DOUBLINGS: u64 = 4;

/// A job, transfer or wait that is in progress.
#[derive(Clone, Copy)]
struct Activity {
    work: Work,
    /// The other member; 0 for local work.
    peer: u64,
    /// Ticks without progress.
    idle_ticks: u64,
}

impl Activity {
    fn local(work: Work, idle_ticks: u64) -> Self {
        Self { work, peer: 0, idle_ticks }
    }
}

/// Runs one member on a [`Host`]. Dropping it cancels all jobs.
pub struct Driver {
    maintenance: Maintenance,
    peers: PeerState,
    outgoing: Outgoing,
    incoming: Option<Incoming>,
    probes: Probes,
    joins: Joins,
    checkpoint: Option<JobHandle>,
    /// Checkpoints in a row that were cancelled. Each doubles the time that the next one gets.
    cancelled_checkpoints: u64,
    /// Whether the last checkpoint that failed had no space.
    lacked_space: bool,
    reclaim: Option<JobHandle>,
    /// Ticks for which the purge has been blocked; `None` if it is not.
    purge_blocked_ticks: Option<u64>,
    throttle: Throttle,
    growth: Growth,
    /// Results of tasks that needed no job, for the next turn.
    done: Vec<Done>,
    problems: Vec<Problem>,
    /// Ticks for which the member may still wait for its first dials (HANDSHAKE-6).
    first_dial_ticks: u64,
    awaits_peers: bool,
}

/// The part of the driver that transfers borrow.
struct PeerState {
    settings: Settings,
    connections: Connections,
    links: Links,
    failures: Failures,
    /// Input for the `Member` that connections and transfers have caused.
    inputs: Vec<Input>,
}

impl PeerState {
    fn context<'a, H>(&'a mut self, host: &'a mut H) -> Context<'a, H> {
        Context {
            host,
            settings: &self.settings,
            connections: &mut self.connections,
            failures: &mut self.failures,
            inputs: &mut self.inputs,
        }
    }
}

impl Driver {
    /// A driver without connections. The first turn should have [`NetworkInput::Peers`].
    pub fn new(settings: Settings, maintenance: Maintenance) -> Self {
        Self {
            maintenance,
            peers: PeerState {
                settings,
                connections: Connections::default(),
                links: Links::default(),
                failures: Failures::default(),
                inputs: Vec::new(),
            },
            outgoing: Outgoing::default(),
            incoming: None,
            probes: Probes::default(),
            joins: Joins::default(),
            checkpoint: None,
            cancelled_checkpoints: 0,
            lacked_space: false,
            reclaim: None,
            purge_blocked_ticks: None,
            throttle: Throttle::default(),
            growth: Growth::default(),
            done: Vec::new(),
            problems: Vec::new(),
            first_dial_ticks: settings.ticks(settings.election_ms),
            awaits_peers: false,
        }
    }

    /// The work that was stuck or kept failing at the last tick.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }

    /// The work that is in progress: one item for each job, transfer or join.
    pub fn running(&self) -> impl Iterator<Item = Work> {
        let joins = self.joins.idle_ticks().map(|_| Work::Join);
        self.activities().map(|activity| activity.work).chain(joins)
    }

    /// Processes everything that has arrived, and starts the work that is due. Returns whether the
    /// next turn is due at once.
    ///
    /// # Errors
    /// [`Halt`]: this member must stop.
    pub fn turn(&mut self, host: &mut impl Host, turn: Turn) -> Result<bool, Halt> {
        for persisted in turn.persisted {
            self.step(host, Input::Persisted(persisted))?;
        }
        // Connections come first, so that the response to a new peer's first frame is not dropped.
        let has_network = !turn.network.is_empty();
        for input in turn.network {
            self.handle_network(host, input);
            self.update_links(host)?;
        }
        for input in turn.inputs.into_iter().chain(self.probes.poll_disk(host)) {
            self.step(host, input)?;
        }
        // After the frames: the last ones of a dead leader would make it the leader again.
        if has_network {
            let peers = &mut self.peers;
            peers.links.find_gone(&peers.connections, &mut peers.inputs);
            self.update_links(host)?;
        }
        if !turn.proposals.is_empty() {
            self.step(host, Input::Propose(turn.proposals))?;
        }
        if let Some(id) = turn.read {
            self.step(host, Input::Read(id))?;
        }
        if turn.is_tick {
            self.tick(host)?;
        }
        let has_grown = self.throttle.state_bytes.is_some_and(|state_bytes| {
            let measure = || host.read(|state_machine| state_machine.state().memory_bytes());
            self.growth.is_check_due(state_bytes, measure)
        });
        if turn.is_tick || has_grown || host.has_refusals() {
            self.propose_maintenance(host)?;
        }
        let is_due = self.schedule(host, turn.finished)?;
        // Entries that the throttle delayed may be applied now, and then need a purge.
        Ok(self.update_throttle(host, turn.is_tick)? || is_due)
    }

    fn is_throttled(&self) -> bool {
        let max_ticks = self.peers.settings.ticks(MAX_THROTTLE_MS);
        self.throttle.ticks().is_some_and(|ticks| ticks < max_ticks)
    }

    /// DRIVER-5. Returns whether the throttle has begun or ended.
    fn update_throttle(&mut self, host: &mut impl Host, is_tick: bool) -> Result<bool, Halt> {
        let was_throttled = self.is_throttled();
        if (self.done.iter()).any(|done| matches!(done, Done::Purge(Purged::Blocked))) {
            host.read(|state| self.throttle.measure(state.store(), is_tick));
        } else {
            self.throttle.reset();
        }
        let has_changed = self.is_throttled() != was_throttled;
        test_assert!(
            !self.is_throttled() || self.purge_blocked_ticks.is_some(),
            "DRIVER-5: writes wait only while the purge is blocked"
        );
        if has_changed {
            self.step(host, Input::Throttle(!was_throttled))?;
            if !was_throttled {
                host.report(Event::Throttled);
            }
        }
        Ok(has_changed)
    }

    fn tick(&mut self, host: &mut impl Host) -> Result<(), Halt> {
        let settings = self.peers.settings;
        for id in self.peers.connections.tick(host, &settings) {
            let silent_ms = settings.silence_ticks() * settings.tick_ms;
            self.close(host, id, format!("no data received for {silent_ms} ms"));
        }
        test_assert!(
            !self.peers.connections.has_silent(&settings),
            "DRIVER-2: silent connections are closed"
        );
        self.peers.links.tick();
        self.first_dial_ticks = self.first_dial_ticks.saturating_sub(1);
        self.probes.tick(&mut self.peers.context(host));
        self.outgoing.tick(&mut self.peers.context(host));
        if let Some(incoming) = &mut self.incoming {
            incoming.tick(&mut self.peers.context(host));
        }
        self.update_links(host)?;
        self.supervise(host);
        if let Some(state_bytes) = self.throttle.state_bytes {
            self.step(host, Input::Memory(state_bytes))?;
        }
        self.step(host, Input::Tick)
    }

    /// Proposes changes of this member's alarm, and compaction.
    fn propose_maintenance(&mut self, host: &mut impl Host) -> Result<(), Halt> {
        let Some(mut space) = host.take_refusals() else {
            return Ok(());
        };
        space.is_stuck = self.problems.iter().any(|problem| match problem.work {
            Work::Checkpoint => problem.failures == 0 || !self.lacked_space,
            Work::ReceiveState => true,
            Work::Log
            | Work::ReadLog
            | Work::Reclaim
            | Work::Purge
            | Work::SendState
            | Work::Join => false,
        });
        let maintenance = &mut self.maintenance;
        let resources = host.resources();
        self.throttle.state_bytes = resources.state_bytes;
        let (compaction, mut operations, exceeded) = host.view(|state_machine, member, now| {
            // The alarm depends on what the check of the resources has measured.
            let compaction = maintenance.check_resources(now, state_machine, member, resources);
            let operations = maintenance.decide(now, state_machine, member, space);
            (compaction, operations, maintenance.exceeded_limits(state_machine.store(), space))
        });
        operations.extend(compaction.iter().map(EarlyCompaction::operation));
        let memory = maintenance.memory_use();
        self.growth = Growth::since(memory.total_bytes);
        let kinds = maintenance.kinds();
        host.report(Event::Resources { memory, kinds, compaction });
        for operation in operations {
            host.report(Event::Propose(operation));
        }
        self.step(host, Input::ExceededLimits(exceeded))
    }

    /// Passes the results of tasks to the `Member`, and starts the tasks that are due.
    fn schedule(&mut self, host: &mut impl Host, finished: Vec<Finished>) -> Result<bool, Halt> {
        for Finished(outcome) in finished {
            if let Outcome::Receive(Ok(Some(received)), _) = &outcome {
                check_history(host, received)?;
            }
            self.finish_job(host, outcome);
        }
        let done = take(&mut self.done);
        let mut effects = Vec::new();
        self.protect_reserve(host);
        let conditions = Conditions {
            reserve: host.reserve(),
            is_receiving: self.incoming.is_some(),
            cannot_receive: (self.problems.iter())
                .any(|problem| problem.work == Work::ReceiveState),
            uploaded: host.uploaded(),
            backlog_start: host.backlog_start(),
            backup_notice: host.backup_notice(),
        };
        host.member(|member, now| {
            let mut results = done.into_iter();
            results.try_for_each(|done| member.done(done, &mut effects))?;
            member.schedule(now, conditions, &mut effects)
        })?;
        self.perform(host, effects)?;
        // A blocked purge is tried again in each turn.
        let has_purged = |done: &Done| matches!(done, Done::Purge(Purged::All | Purged::Part));
        Ok(self.done.iter().any(has_purged) || host.member(|member, _| member.is_paused()))
    }

    /// A member whose state differs appends entries while it receives another. The received values
    /// between these cannot be discarded, so they must not use up the reserve.
    fn protect_reserve(&mut self, host: &mut impl Host) {
        if let Some(incoming) = &mut self.incoming
            && !incoming.is_complete
            && host.reserve().is_low_on_space
            && let Some(Quarantine::Differs { .. }) =
                host.member(|member, _| member.consensus().quarantine())
        {
            let reason = "the disk is low on space".into();
            incoming.abort(&mut self.peers.context(host), reason);
        }
    }

    fn step(&mut self, host: &mut impl Host, input: Input) -> Result<(), Halt> {
        let mut effects = Vec::new();
        host.member(|member, now| member.step(now, input, &mut effects))?;
        self.perform(host, effects)
    }

    fn perform(&mut self, host: &mut impl Host, mut effects: Vec<Effect>) -> Result<(), Halt> {
        while !effects.is_empty() {
            for effect in take(&mut effects) {
                self.perform_one(host, effect, &mut effects)?;
            }
        }
        Ok(())
    }

    /// Appends the effects that this one causes to `out`.
    fn perform_one(
        &mut self,
        host: &mut impl Host,
        effect: Effect,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        match effect {
            Effect::Persist(persist) => host.log(LogRequest::Persist(persist)),
            Effect::Apply(batch) => {
                self.growth.add_entries(batch.iter().map(|entry| entry.data.len() as u64).sum());
                host.apply(batch, out)?;
            }
            Effect::Send { member, frame } => host.send(member, frame),
            Effect::Fetch { first, locations } => host.fetch(first, locations),
            Effect::SendState { member } => {
                let is_up = self.peers.links.is_up(member);
                (self.outgoing).begin(&mut self.peers.context(host), member, is_up);
            }
            Effect::Probe { member, size } => {
                self.probes.begin(&mut self.peers.context(host), member, size);
            }
            Effect::ProbeDisk => self.probes.begin_disk(host),
            Effect::Diverged { members, index } => report_divergence(host, members, index),
            Effect::DiskStalled { to } => host.report(Event::DiskStalled { to }),
            Effect::PriorityTransfer { to } => host.report(Event::PriorityTransfer { to }),
            Effect::NotDone { counter, reason } => host.report(Event::NotDone { counter, reason }),
            Effect::Lost(counters) => retry(host, counters, out)?,
            Effect::ReadReady { last } => host.report(Event::ReadReady { last }),
            Effect::Quarantine(reason) => {
                host.report(Event::Quarantine(reason));
                // A state that may be wrong must not reach a peer (REPAIR-1).
                if reason.is_some() {
                    let context = &mut self.peers.context(host);
                    (self.outgoing).abort_all(context, "this member is quarantined");
                }
            }
            Effect::Start(task) => self.start(host, task),
            Effect::CancelTasks => {
                let handles = self.checkpoint.iter().chain(&self.reclaim);
                handles.for_each(JobHandle::cancel);
            }
            Effect::Free(live_segments) => host.log(LogRequest::Free(live_segments)),
            Effect::Reserve(bytes) => host.log(LogRequest::Reserve(bytes)),
            Effect::SaveDefrag(record) => host.log(LogRequest::SaveDefrag(record)),
            Effect::ProposeTick => host.report(Event::Propose(Operation::Tick)),
            Effect::ReplaceState => self.replace_state(host)?,
            Effect::DropState => {
                let incoming = self.incoming.take().expect("a state was received");
                test_assert!(
                    incoming.state.is_some(),
                    "DRIVER-3: no job uses the discarded values"
                );
                incoming.discard(&mut self.peers.context(host));
            }
        }
        Ok(())
    }

    fn replace_state(&mut self, host: &mut impl Host) -> Result<(), Halt> {
        let mut incoming = self.incoming.take().expect("a state was received");
        let state = incoming.state.take().expect("its checkpoint is written");
        test_assert!(
            incoming.is_complete,
            "DRIVER-3: only the values of a complete state are kept"
        );
        host.log(LogRequest::KeepReceived);
        host.member(|member, now| member.replace_state(now, &state))?;
        host.replace_state(*state);
        incoming.succeed(&mut self.peers.context(host));
        Ok(())
    }
}

/// Resends the lost commands whose clients are still waiting, and fails the others (RETRY-3).
fn retry(host: &mut impl Host, counters: Vec<u64>, out: &mut Vec<Effect>) -> Result<(), Halt> {
    let (awaited, abandoned): (Vec<_>, Vec<_>) =
        (counters.into_iter()).partition(|counter| host.is_awaited(*counter));
    for counter in abandoned {
        let reason = NotDone::LeaderChanged;
        host.report(Event::NotDone { counter, reason });
    }
    // Its effects must follow those that are still to be performed.
    host.member(|member, now| member.step(now, Input::Retry(awaited), out))
}

/// If no majority agrees, `members` is empty, and the CORRUPT alarm stops all writes.
fn report_divergence(host: &mut impl Host, members: Vec<u64>, index: u64) {
    let is_split = members.is_empty();
    host.report(Event::Diverged { members, index });
    if is_split {
        let alarm = Alarm { member: 0, kind: AlarmKind::Corrupt };
        let operation = Operation::Alarm { alarm, raise: true, by: AlarmBy::Member };
        host.report(Event::Propose(operation));
    }
}

/// Connections.
impl Driver {
    fn handle_network(&mut self, host: &mut impl Host, input: NetworkInput) {
        let peers = &mut self.peers;
        match input {
            NetworkInput::Peers(urls) => {
                for id in (peers.links).set_peers(urls, &peers.connections, &mut peers.inputs) {
                    self.close(host, id, "the peer was removed or has moved".into());
                }
            }
            NetworkInput::Connected(id, peer) => {
                if let Some(purpose) = peers.connections.connected(id, peer) {
                    self.open(host, id, purpose, peer);
                }
            }
            NetworkInput::Accepted(id, purpose, peer) => {
                peers.connections.accepted(id, purpose, peer);
                self.open(host, id, purpose, peer);
            }
            NetworkInput::Closed(id, reason) => self.close(host, id, reason),
            NetworkInput::Response(id, frame) if self.probes.has(id) => {
                self.probes.receive(&mut peers.context(host), id, frame);
            }
            NetworkInput::Response(id, response) => {
                (self.outgoing).response(&mut peers.context(host), id, &response);
            }
            NetworkInput::Offer(member) => {
                let connections = &mut peers.connections;
                let purpose = Purpose::ReceiveState;
                let is_dialling =
                    (connections.with(member, purpose)).any(|(_, open)| open.peer.is_none());
                if !is_dialling {
                    connections.dial_beside_link(host, member, purpose);
                }
            }
        }
    }

    fn open(&mut self, host: &mut impl Host, id: ConnectionId, purpose: Purpose, peer: Peer) {
        let peers = &mut self.peers;
        match (purpose, &mut self.incoming) {
            (Purpose::Link, _) => {
                let links = &mut peers.links;
                for (outdated, reason) in
                    links.opened(&peers.settings, id, peer, &peers.connections)
                {
                    self.close(host, outdated, reason.into());
                }
            }
            (Purpose::Probe, _) => self.probes.opened(&mut peers.context(host), id),
            (Purpose::SendState, _) => {
                (self.outgoing).opened(&mut peers.context(host), id, peer.member);
            }
            (Purpose::ReceiveState, Some(incoming)) => {
                incoming.refuse(&mut peers.context(host), id, peer.member);
            }
            (Purpose::ReceiveState, None) => {
                self.incoming = Some(Incoming::begin(&mut peers.context(host), id, peer.member));
            }
        }
    }

    /// Closes a connection, and notifies the link or transfer that used it.
    fn close(&mut self, host: &mut impl Host, id: ConnectionId, reason: String) {
        let peers = &mut self.peers;
        if self.probes.has(id) {
            return self.probes.end(&mut peers.context(host), id, false);
        }
        let Some(connection) = peers.connections.close(host, id, None) else {
            return;
        };
        match connection.purpose {
            Purpose::Link => {
                let PeerState { links, settings, inputs, .. } = peers;
                links.closed(host, settings, id, connection, reason, inputs);
            }
            Purpose::Probe => unreachable!("DRIVER-7: each probe is known while it is open"),
            Purpose::SendState => self.outgoing.abort(&mut peers.context(host), id, reason),
            Purpose::ReceiveState => match &mut self.incoming {
                Some(incoming) if incoming.connection == id => {
                    incoming.abort(&mut peers.context(host), reason);
                }
                // The dial after an offer has failed. The sender counts that.
                Some(_) | None => {
                    let work = Work::ReceiveState;
                    let peer = connection.member;
                    host.report(Event::Failed { work, peer, reason });
                }
            },
        }
    }

    /// Connects the links, and tells the `Member` what has changed.
    fn update_links(&mut self, host: &mut impl Host) -> Result<(), Halt> {
        let peers = &mut self.peers;
        (peers.links).connect(host, &mut peers.connections, &mut peers.inputs);
        let awaits_peers = self.first_dial_ticks > 0 && peers.links.has_untried();
        if std::mem::replace(&mut self.awaits_peers, awaits_peers) != awaits_peers {
            peers.inputs.push(Input::AwaitsPeers(awaits_peers));
        }
        for input in take(&mut peers.inputs) {
            self.step(host, input)?;
        }
        Ok(())
    }
}

/// Background work.
impl Driver {
    fn start(&mut self, host: &mut impl Host, task: Task) {
        let settings = &self.peers.settings;
        match task {
            Task::Purge(max_changes) => {
                let purged = host.purge(max_changes);
                let is_blocked = purged == Purged::Blocked;
                self.purge_blocked_ticks =
                    is_blocked.then(|| self.purge_blocked_ticks.unwrap_or(0));
                self.done.push(Done::Purge(purged));
            }
            Task::Checkpoint(older) => {
                test_assert!(self.checkpoint.is_none(), "one checkpoint runs at a time");
                test_assert!(self.incoming.is_none(), "MEMBER-2: no state is being received");
                let walk = host.write(|state| Walk::begin(state, HoldPurpose::Checkpoint));
                let (response, position) = channel();
                host.log(LogRequest::PositionFor { applied: walk.index(), older, response });
                let handle = self.checkpoint.insert(JobHandle::with_hold(walk.revoker()));
                let job = Kind::Checkpoint(SaveJob::new(settings, walk, position));
                host.spawn(BackgroundJob::new(handle, job));
            }
            Task::Reclaim { value_segments, min_bytes } => {
                test_assert!(self.reclaim.is_none(), "one reclaim runs at a time");
                let with_length = |segment| (segment, host.segment_bytes(segment));
                let segments: Vec<_> = value_segments.into_iter().map(with_length).collect();
                match host.read(|state| Reclaim::choose(state.state(), &segments, min_bytes)) {
                    Some(round) => {
                        let handle = self.reclaim.insert(JobHandle::default());
                        let job = Kind::Reclaim(ReclaimJob::new(round, settings.chunks));
                        host.spawn(BackgroundJob::new(handle, job));
                    }
                    None => self.done.push(Done::Reclaim(Reclaimed::Nothing)),
                }
            }
            Task::Defrag { step, segment_bytes, margin_bytes } => {
                test_assert!(self.reclaim.is_none(), "one reclaim runs at a time");
                let handle = self.reclaim.insert(JobHandle::default());
                let job = DefragJob::new(*settings, step, segment_bytes, margin_bytes);
                host.spawn(BackgroundJob::new(handle, Kind::Defrag(Box::new(job))));
            }
            Task::SaveState { hard } => {
                test_assert!(
                    self.checkpoint.is_none() && self.reclaim.is_none(),
                    "MEMBER-2: no job uses the log of the old state"
                );
                let incoming = self.incoming.as_mut().expect("a state was received");
                let mut state = incoming.state.take().expect("it is saved once");
                let walk = Walk::begin(&mut state, HoldPurpose::Checkpoint);
                if planted!(KeepsWalkOfReceivedState) {
                    std::mem::forget(walk.clone());
                }
                let (response, position) = channel();
                let format = state.format();
                host.log(LogRequest::Install { index: walk.index(), format, hard, response });
                incoming.handle = JobHandle::default();
                let job = Kind::SaveState(SaveJob::new(settings, walk, position), state);
                host.spawn(BackgroundJob::new(&incoming.handle, job));
            }
        }
    }

    fn finish_job(&mut self, host: &mut impl Host, outcome: Outcome) {
        match outcome {
            Outcome::Checkpoint(result) => {
                let handle = self.checkpoint.take().expect("a checkpoint ends once");
                let work = Work::Checkpoint;
                let peer = 0;
                match &result {
                    Ok(checkpoint) => {
                        self.cancelled_checkpoints = 0;
                        self.peers.failures.clear(work, |_| true);
                        host.report(Event::CheckpointTaken(checkpoint.clone()));
                    }
                    Err(_) if handle.is_cancelled() => self.cancelled_checkpoints += 1,
                    Err(error) => {
                        self.lacked_space = error.is_full();
                        let reason = error.to_string();
                        self.peers.failures.add(work, peer, reason.clone());
                        host.report(Event::Failed { work, peer, reason });
                    }
                }
                self.done.push(Done::Checkpoint(result));
            }
            Outcome::Reclaim(reclaimed) => {
                self.reclaim = None;
                if reclaimed == Reclaimed::Emptied {
                    host.report(Event::Reclaimed);
                }
                self.done.push(Done::Reclaim(reclaimed));
            }
            Outcome::Defrag(result) => {
                self.reclaim = None;
                self.done.push(Done::Defrag(result));
            }
            // The transfer ends with the receiver's response.
            Outcome::Send(_, Ok(())) => {}
            Outcome::Send(id, Err(error)) => {
                (self.outgoing).abort(&mut self.peers.context(host), id, error.to_string());
            }
            Outcome::Receive(result, bytes) => {
                let incoming = self.incoming.take().expect("a state was being received");
                self.incoming = incoming.received(&mut self.peers.context(host), result, bytes);
            }
            Outcome::SaveState(result, state) => {
                let incoming = self.incoming.as_mut().expect("a state was received");
                incoming.state = Some(state);
                if result.is_ok() {
                    self.peers.failures.clear(Work::Checkpoint, |_| true);
                }
                self.done.push(Done::SaveState(result));
            }
        }
    }

    /// The jobs and transfers that are in progress.
    fn activities(&self) -> impl Iterator<Item = Activity> {
        let job = |work, handle: &JobHandle| Activity::local(work, handle.idle.ticks);
        let checkpoint = self.checkpoint.as_ref().map(|handle| job(Work::Checkpoint, handle));
        let reclaim = self.reclaim.as_ref().map(|handle| job(Work::Reclaim, handle));
        let incoming = self.incoming.as_ref().map(|incoming| Activity {
            work: Work::ReceiveState,
            peer: incoming.peer,
            idle_ticks: incoming.handle.idle.ticks,
        });
        let outgoing = self.outgoing.idle_ticks().map(|(peer, idle_ticks)| Activity {
            work: Work::SendState,
            peer,
            idle_ticks,
        });
        checkpoint.into_iter().chain(reclaim).chain(incoming).chain(outgoing)
    }

    /// Notes the progress of all work, and gives up what hangs. Called once per tick.
    fn supervise(&mut self, host: &mut impl Host) {
        let settings = self.peers.settings;
        let stuck_ticks = settings.ticks(STUCK_MS);
        for handle in self.checkpoint.iter_mut().chain(&mut self.reclaim) {
            handle.tick(0);
        }
        self.purge_blocked_ticks = self.purge_blocked_ticks.map(|ticks| ticks + 1);
        // DRIVER-4. A slow checkpoint may as well finish, unless memory fills up behind it.
        let max_idle_ticks =
            (self.throttle.ticks()).map_or(stuck_ticks, |_| settings.ticks(URGENT_MS));
        let mut is_purge_blocked = self.purge_blocked_ticks.is_some();
        if planted!(StuckCheckpointBlocksPurge) {
            is_purge_blocked = false;
        }
        if let Some(handle) = &self.checkpoint
            && handle.idle.ticks >= max_idle_ticks << self.cancelled_checkpoints.min(MAX_DOUBLINGS)
            && is_purge_blocked
        {
            handle.cancel();
        }
        let running: Vec<_> = self.activities().collect();
        // A failed checkpoint is retried until it succeeds.
        self.peers.failures.expire(stuck_ticks, |work, peer| {
            let is_same = |other: &Activity| other.work == work && other.peer == peer;
            work == Work::Checkpoint || running.iter().any(is_same)
        });
        let positions = host.member(|member, _| Joins::positions(member.consensus()));
        let has_transfer = |peer| self.outgoing.idle_ticks().any(|(other, _)| other == peer);
        self.joins.tick(&positions, has_transfer);
        self.find_problems(host);
    }

    /// Lists the work that is stuck or keeps failing, and reports what has just become stuck.
    fn find_problems(&mut self, host: &mut impl Host) {
        let settings = self.peers.settings;
        let (write_ms, read_ms) = host.member(|member, _| {
            let consensus = member.consensus();
            (consensus.disk_wait_ms(), consensus.fetch_wait_ms())
        });
        let mut stuck: Vec<_> = self.activities().collect();
        stuck.push(Activity::local(Work::Log, settings.ticks(write_ms)));
        stuck.push(Activity::local(Work::ReadLog, settings.ticks(read_ms)));
        stuck.retain(|activity| activity.idle_ticks >= settings.ticks(STUCK_MS));
        // The purge and joins wait in normal operation, too, so they get more time.
        let purge = self.purge_blocked_ticks.map(|ticks| Activity::local(Work::Purge, ticks));
        let joins = self.joins.idle_ticks().map(|(peer, idle_ticks)| Activity {
            work: Work::Join,
            peer,
            idle_ticks,
        });
        let waits = purge.into_iter().chain(joins);
        stuck.extend(waits.filter(|wait| wait.idle_ticks >= settings.ticks(LONG_WAIT_MS)));
        let known = take(&mut self.problems);
        for Activity { work, peer, idle_ticks } in stuck {
            let problem = Problem {
                work,
                peer,
                stuck_ms: idle_ticks * settings.tick_ms,
                failures: 0,
                cause: self.cause(host, work, peer),
            };
            let is_same = |old: &Problem| (old.work, old.peer, old.failures) == (work, peer, 0);
            if !known.iter().any(is_same) {
                host.report(Event::Stuck(problem.clone()));
            }
            self.problems.push(problem);
        }
        self.problems.extend(self.peers.failures.problems());
    }

    /// What stuck work waits for.
    fn cause(&self, host: &mut impl Host, work: Work, peer: u64) -> String {
        let is_installing = self.incoming.as_ref().is_some_and(|state| state.is_complete);
        match work {
            Work::Purge => {
                let holds = host.read(|state| state.holds().map(HoldPurpose::name).collect());
                let holds: BTreeSet<&str> = holds;
                let names: Vec<&str> = holds.into_iter().collect();
                match &names[..] {
                    [] => "waiting for long-running reads".into(),
                    names => format!("waiting for {}", names.join(" and ")),
                }
            }
            Work::Log | Work::ReadLog | Work::Checkpoint | Work::Reclaim => {
                "waiting for the disk".into()
            }
            Work::ReceiveState if is_installing => "waiting for the disk".into(),
            Work::ReceiveState => "waiting for the sender, the network or the disk".into(),
            Work::SendState => "waiting for the receiver, the network or the disk".into(),
            Work::Join => {
                Joins::cause(host.member(|member, _| member.consensus().insufficient_limit(peer)))
            }
        }
    }
}

/// FORK-1 for a member that is so far behind that the leader cannot compare their logs.
fn check_history(host: &mut impl Host, received: &StateMachine) -> Result<(), Halt> {
    // The store of a quarantined member proves nothing. Its epochs come from its log, so they do.
    let is_trusted = host.member(|member, _| member.consensus().quarantine().is_none());
    if host.read(|local| is_fork(local, received, is_trusted)) {
        let (index, term) = received.applied();
        return Err(Halt::Contradiction { index, term });
    }
    Ok(())
}

fn is_fork(local: &StateMachine, received: &StateMachine, is_trusted: bool) -> bool {
    let (local_index, local_term) = local.applied();
    let (index, term) = received.applied();
    let mut comparison = local.ancestry().compare(received.ancestry());
    if planted!(IgnoresEpochsOfState) {
        comparison = Comparison::Unknown;
    }
    if comparison.is_conflict() {
        return true;
    }
    // Along one log, terms never decrease.
    if index <= local_index && term > local_term {
        return true;
    }
    // An older state is harmless: this member has caught up meanwhile, or replays its log on it.
    if comparison == Comparison::Extends {
        // The last command may be in progress, and so follow the applied index.
        return index >= local.ancestry().epochs.last().last_index;
    }
    let write = local.store().newest_write();
    is_trusted && index >= local_index && write.is_some_and(|id| received.store().lacks_write(id))
}
