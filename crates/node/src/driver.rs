//! Runs the `Member`: passes inputs to it, and performs its effects in order.
//!
//! One task of the main thread. A turn takes all waiting input, so the requests of a turn form one
//! batch. The `Member` makes all decisions. A panic of the `Member` or the state machine stops the
//! member.

mod apply;
mod publish;
mod reads;
mod report;
mod tasks;

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_member::{
    Committed, Conditions, Done, Effect, Halt, Input, LogRequest, Member, StateMachine, Upkeep,
};
use quorate_store::command::RequestId;
use quorate_store::{Command, Operation, Outcome, Reply, Role, ValueAt, Values as _, auth};
use tokio::sync::oneshot;
use tokio::time::sleep;

use crate::backup::Backups;
use crate::cluster::Cluster;
use crate::data_dir::WipeAdvice;
use crate::disk::LogThread;
use crate::inbox::{Inbox, Installed, PeerInput};
use crate::links::REPLICA;
use crate::peer::{self, Peers};
use crate::process::Process;
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::space::Space;
use crate::state::State;
use crate::trace::{SyncTimes, WriteTimes};
use crate::unlocked::{Unlocked, spawn_blocking, unlocked};
use reads::Reads;
pub(crate) use tasks::{TaskContext, Tasks};

/// Passes input to the `Member`, and its effects to the parts. No part refers to it.
pub(crate) struct Driver {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) inbox: Arc<Inbox>,
    pub(crate) space: Arc<Space>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) backups: Arc<Backups>,
    pub(crate) log: LogThread,
    pub(crate) tasks: Tasks,
    pub(crate) upkeep: Upkeep,
    pub(crate) turns: TurnState,
}

/// What the driver keeps from one turn to the next.
#[derive(Default)]
pub(crate) struct TurnState {
    reads: Reads,
    /// A state that another member sent, and the channel for the result.
    received: Option<(Arc<StateMachine>, Installed)>,
    /// Only kept if requests are traced.
    sync_times: SyncTimes,
    last_tick: Option<Instant>,
}

impl Driver {
    /// Runs until the member stops, then syncs the log and ends its thread.
    pub(super) async fn run(mut self, mut stop: oneshot::Receiver<()>) {
        let quarantine = self
            .cluster
            .with_member(|member, _| member.consensus().quarantine());
        self.set_quarantine(quarantine);
        unlocked(|unlocked| self.link(unlocked)).await;
        let inbox = self.inbox.clone();
        let mut tick = tokio::time::interval(self.process.config().heartbeat_interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut flush, mut awaits_flush) = (pin!(sleep(Duration::ZERO)), false);
        loop {
            // Not moved when its append is sent early: setting a timer costs more than a needless
            // turn.
            let flush_due = |member: &mut Member| member.consensus().flush_due();
            if !awaits_flush && let Some(due) = self.cluster.member.with(flush_due) {
                let due = self.process.started + Duration::from_millis(due.0);
                flush.as_mut().reset(due.into());
                awaits_flush = true;
            }
            let ticked = tokio::select! {
                biased;
                _ = &mut stop => break,
                // Before other work, so that a busy member still ticks.
                _ = tick.tick() => true,
                () = &mut flush, if awaits_flush => {
                    awaits_flush = false;
                    self.inbox.lock().arrived.peers.push(PeerInput::Step(Input::Flush));
                    false
                }
                () = inbox.woken() => false,
            };
            if inbox.lock().closed {
                // Another task has stopped the member.
                break;
            }
            let turned =
                unlocked(|unlocked| catch_unwind(AssertUnwindSafe(|| self.turn(unlocked, ticked))));
            let reason = match turned.await {
                Ok(Ok(())) => {
                    let is_paused = self.cluster.member.with(|member| member.is_paused());
                    if is_paused {
                        inbox.wake();
                    }
                    if is_paused || !*self.state.is_purged.borrow() {
                        // Otherwise connections would wait until everything is applied and purged.
                        tokio::task::yield_now().await;
                    }
                    continue;
                }
                Ok(Err(halt @ (Halt::Removed | Halt::LostEntries { .. }))) => {
                    self.peers.admission.expel(halt.to_string());
                    break;
                }
                Ok(Err(halt @ Halt::Contradiction { .. })) => format!(
                    "{halt}. {}",
                    WipeAdvice::new(&self.process.config().data_dir)
                ),
                Ok(Err(halt)) => halt.to_string(),
                Err(_) => "internal error: see the panic in the log".into(),
            };
            self.inbox.halt(reason);
            break;
        }
        inbox.close();
        self.peers.links.close();
        for scope in self.state.scopes.all() {
            scope.hubs.tree.close();
        }
        // Blocking is harmless here: the member has already stopped.
        self.tasks.finish();
        if let Err(error) = self.log.stop() {
            tracing::error!(%error, "could not write the last batch of the log");
        }
    }

    fn turn(&mut self, unlocked: &mut Unlocked, ticked: bool) -> Result<(), Halt> {
        let (arrived, expired) = {
            let mut inbox = self.inbox.lock();
            let arrived = mem::take(&mut inbox.arrived);
            let expired = ticked.then(|| inbox.waiters.expire(Instant::now()));
            (arrived, expired.flatten())
        };
        self.inbox.room.notify_waiters();
        for persisted in arrived.persisted {
            for persisted in persisted? {
                if let (Some(_), Some((last, _))) = (self.process.tracer(), persisted.at.last()) {
                    self.turns.sync_times.synced(*last);
                }
                self.step(unlocked, Input::Persisted(persisted))?;
            }
        }
        for peer in arrived.peers {
            self.process_input(unlocked, peer)?;
        }
        if let Some(counter) = expired {
            self.step(unlocked, Input::Forget { counter })?;
        }
        if !arrived.proposals.is_empty() {
            self.step(unlocked, Input::Propose(arrived.proposals))?;
        }
        if !arrived.reads.is_empty() {
            let id = self.turns.reads.add(arrived.reads, self.process.deadline());
            self.step(unlocked, Input::Read(id))?;
        }
        if ticked {
            self.tick(unlocked)?;
        }
        if ticked || self.space.has_refused() {
            self.propose_upkeep(unlocked);
        }
        self.schedule(unlocked, arrived.done)?;
        self.proposer.release_lanes();
        Ok(())
    }

    fn tick(&mut self, unlocked: &mut Unlocked) -> Result<(), Halt> {
        if let Some(last) = self.turns.last_tick.replace(Instant::now()) {
            report::late_tick(&self.cluster, &self.peers.links, last.elapsed());
        }
        self.turns.reads.expire(Instant::now());
        self.step(unlocked, Input::Tick)?;
        self.cluster.note_leader();
        let has_unknown_peers = self.peers.admission.handshake().has_unknown_peers();
        if has_unknown_peers {
            self.link(unlocked);
        }
        Ok(())
    }

    /// Updates the links, and what else depends on the members.
    fn link(&mut self, unlocked: &mut Unlocked) {
        let own = self.process.member_id();
        let admission = &self.peers.admission;
        let (peers, role, others) = admission.decide_with(unlocked, |handshake, view| {
            let store = view.state_machine.store();
            let others = store.members().keys().filter(|id| **id != own).count();
            let role = store.members().get(&own).map(|own| own.role);
            (handshake.peers(view), role, others)
        });
        self.state
            .role
            .store(role.unwrap_or(Role::Joining) as u8, Ordering::Relaxed);
        self.inbox.lock().others = others;
        self.peers.link(&peers);
    }

    /// Proposes changes of this member's alarm, and compactions.
    fn propose_upkeep(&mut self, unlocked: &mut Unlocked) {
        // The disk's reserve is unknown until the log thread has checked it.
        let Some(space) = self.space.take() else {
            return;
        };
        let (state_machine, upkeep) = (self.state.read(unlocked), &mut self.upkeep);
        let store = state_machine.store();
        let refusals = mem::take(&mut *self.space.tenant_refusals.lock());
        let (commands, for_tenants) = self.cluster.with_member(|member, now| {
            let mut for_tenants = upkeep.decide_for_tenants(now, store, member, &refusals);
            for_tenants.extend(self.space.shortages.check(upkeep, now, store, member));
            (upkeep.decide(now, store, member, space), for_tenants)
        });
        drop(state_machine);
        for command in commands {
            self.proposer.propose_own(command);
        }
        for (id, command) in for_tenants {
            let scope = self.state.scopes.get(id).expect("SCOPE-1");
            let identities = scope.identities.clone();
            self.proposer
                .for_scope(scope, identities, false)
                .propose_own(command);
        }
    }

    /// Passes the results of tasks to the `Member`, and starts tasks that are due.
    fn schedule(&mut self, unlocked: &mut Unlocked, done: Vec<Done>) -> Result<(), Halt> {
        let mut effects = Vec::new();
        for done in done {
            if let Done::Checkpoint(_) = done {
                self.state.write(unlocked).end_walk();
            }
            report::done(&self.process, &done);
            self.cluster
                .member
                .with(|member| member.done(done, &mut effects))?;
        }
        let around = Conditions {
            reserve: self.space.reserve().unwrap_or_default(),
            is_receiving: self.peers.is_receiving(),
        };
        let (scheduled, is_purged) = self.cluster.with_member(|member, now| {
            let scheduled = member.schedule(now, around, &mut effects);
            (scheduled, member.is_purged())
        });
        scheduled?;
        self.state.publish_purge(is_purged);
        self.perform(unlocked, effects)
    }

    fn step(&mut self, unlocked: &mut Unlocked, input: Input) -> Result<(), Halt> {
        let mut effects = Vec::new();
        self.cluster
            .with_member(|member, now| member.step(now, input, &mut effects))?;
        self.perform(unlocked, effects)
    }

    fn perform(&mut self, unlocked: &mut Unlocked, mut effects: Vec<Effect>) -> Result<(), Halt> {
        while !effects.is_empty() {
            for effect in mem::take(&mut effects) {
                self.perform_one(unlocked, effect, &mut effects)?;
            }
        }
        Ok(())
    }

    /// Appends the effects that this one causes to `out`.
    fn perform_one(
        &mut self,
        unlocked: &mut Unlocked,
        effect: Effect,
        out: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        match effect {
            Effect::Persist(persist) => self.state.log.request(LogRequest::Persist(persist)),
            Effect::Apply(batch) => self.apply(unlocked, batch, out)?,
            Effect::Send { member, frame } => {
                self.peers.links.send(member, REPLICA, frame);
            }
            Effect::Fetch { first, locations } => self.fetch(first, locations),
            Effect::SendState { member } => peer::send_state(&self.peers, member),
            Effect::Diverged { members, index } => {
                report::diverged(&self.proposer, &members, index)
            }
            Effect::DiskStalled { to } => report::disk_stalled(&self.process, to),
            Effect::NotDone {
                first,
                last,
                reason,
            } => {
                self.inbox.lock().waiters.not_done(first..=last, reason);
            }
            Effect::ReadReady { last } => self.turns.reads.complete(last),
            Effect::Quarantine(reason) => self.set_quarantine(reason),
            Effect::Start(task) => {
                let received = self.turns.received.as_mut().map(|(state, _)| state);
                self.tasks.start(unlocked, &self.reader, task, received);
            }
            Effect::CancelTasks => self.tasks.cancel(),
            Effect::Free(live_segments) => self.state.log.request(LogRequest::Free(live_segments)),
            Effect::Reserve(bytes) => self.state.log.request(LogRequest::Reserve(bytes)),
            Effect::ProposeTick => self.proposer.propose_own(Operation::Tick),
            Effect::ReplaceState => self.replace_state(unlocked)?,
            Effect::DropState => {
                let received = self.turns.received.take();
                received.map(|(_, sender)| sender.send(Ok(())));
            }
        }
        Ok(())
    }

    /// Counts the commands of an applied batch, and passes their outcomes to waiting requests.
    fn respond(
        &mut self,
        batch: &[Committed],
        outcomes: Vec<(RequestId, Outcome)>,
        (began, took): (Instant, Duration),
    ) {
        self.process.metrics().applied.long.ended(began, took);
        report::applied(&self.process, batch, took);
        let times = self.write_times(batch, (began, took));
        let share = took / batch.len().max(1) as u32;
        let metrics = &self.process.metrics().applied;
        let mut inbox = self.inbox.lock();
        let commands = batch.iter().filter(|entry| !entry.data.is_empty());
        for ((id, outcome), entry) in outcomes.into_iter().zip(commands) {
            metrics.add(&entry.data, &id, &outcome, share);
            if let Ok(Reply::Auth(auth::Reply::Login(login))) = &outcome.result
                && let Some(scope) = self.state.scopes.get(Command::store_of(&entry.data))
            {
                scope.identities.logged_in(login);
            }
            if id.member == self.process.member_id() && id.incarnation == self.process.incarnation()
            {
                let response = Ok((outcome, times.clone()));
                inbox.waiters.complete(id.counter, response);
            }
        }
    }

    /// When this member synced and applied a batch, if requests are traced.
    fn write_times(
        &mut self,
        batch: &[Committed],
        (apply_began, took): (Instant, Duration),
    ) -> Option<Arc<WriteTimes>> {
        self.process.tracer()?;
        let synced = self.turns.sync_times.take(batch.last()?.index);
        Some(Arc::new(WriteTimes {
            synced,
            apply_began,
            applied: apply_began + took,
        }))
    }

    fn process_input(&mut self, unlocked: &mut Unlocked, input: PeerInput) -> Result<(), Halt> {
        match input {
            PeerInput::Step(input) => self.step(unlocked, input)?,
            PeerInput::Relink => self.link(unlocked),
            PeerInput::Install(state_machine, sender) => {
                self.cluster
                    .member
                    .with(|member| member.received_state(state_machine.applied()));
                self.turns.received = Some(((*state_machine).into(), sender));
            }
        }
        Ok(())
    }

    /// Reads log entries for a lagging member on a blocking thread, and passes them to the driver.
    fn fetch(&self, first: u64, positions: Vec<ValueAt>) {
        let (segments, inbox) = (self.state.segments.clone(), self.inbox.clone());
        spawn_blocking(move |thread| {
            let reader = segments.reader(thread);
            let read = |at| Some(Bytes::copy_from_slice(&reader.read(at).ok()?));
            let entries = positions.iter().map(read).collect();
            drop(reader);
            inbox.step(Input::Fetched { first, entries });
        });
    }

    /// Replaces this member's state with the received one.
    fn replace_state(&mut self, unlocked: &mut Unlocked) -> Result<(), Halt> {
        let (state_machine, sender) = self.turns.received.take().expect("a state was received");
        let state_machine =
            Arc::into_inner(state_machine).expect("the task that saved it has ended");
        let (index, _) = state_machine.applied();
        self.cluster
            .with_member(|member, now| member.replace_state(now, &state_machine))?;
        let old = {
            let mut current = self.state.write(unlocked);
            let old = mem::replace(&mut *current, state_machine);
            self.state.installs.fetch_add(1, Ordering::Relaxed);
            self.publish_replacement(current.store());
            old
        };
        // Dropping an index of millions of keys takes a while.
        std::thread::spawn(move || drop(old));
        // The received state may include the effects of waiting proposals.
        self.inbox.lock().waiters.give_up();
        self.link(unlocked);
        tracing::info!(index, "installed the state received from another member");
        // The task that received the state may have ended.
        let _ = sender.send(Ok(()));
        Ok(())
    }
}
