//! Runs the engine: passes inputs to it, and performs its effects in order.
//!
//! One task of the main thread. A turn takes all waiting input, so the requests of a turn form one batch. The engine
//! makes all decisions. A panic of the engine or the machine stops the member.
//!
//! DRIVER-1: the engine learns of applied entries before the state machine's write lock is
//!     released, and responses are sent after that. So a client that has seen a change, in a
//!     response, a read or an event, also finds it in the lease table, the status and the purge.

mod links;

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_member::{
    Committed, Conditions, Done, Effect, Halt, Input, LogRequest, Machine, Upkeep,
};
use quorate_store::command::RequestId;
use quorate_store::{Body, Outcome, Reply, auth};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::data_dir::WipeAdvice;
use super::peer::{self, Installed, PeerInput};
use super::reads::Reads;
use super::tasks::Tasks;
use super::trace::{SyncTimes, WriteTimes};
use super::{Node, Shared, report};
use crate::disk::LogThread;
use links::UnknownPeers;

pub(super) struct Driver {
    pub(super) shared: Arc<Shared>,
    log: LogThread,
    tasks: Tasks,
    reads: Reads,
    unknown_peers: UnknownPeers,
    upkeep: Upkeep,
    /// A state that another member sent, and the channel for the result.
    received: Option<(Arc<Machine>, Installed)>,
    /// Only kept if requests are traced.
    sync_times: SyncTimes,
    ticked: Instant,
}

impl Driver {
    pub(super) fn new(shared: Arc<Shared>, log: LogThread, tasks: Tasks) -> Self {
        Self {
            upkeep: Upkeep::new(
                shared.member_id,
                shared.space.limits,
                shared.now().monotonic,
            ),
            shared,
            log,
            tasks,
            reads: Reads::default(),
            unknown_peers: UnknownPeers::default(),
            received: None,
            sync_times: SyncTimes::default(),
            ticked: Instant::now(),
        }
    }

    /// Runs until the member stops, then syncs the log and ends its thread.
    pub(super) async fn run(mut self, mut stop: oneshot::Receiver<()>) {
        let shared = self.shared.clone();
        let quarantine = shared.engine().replica().quarantine();
        self.set_quarantine(quarantine);
        self.link();
        let mut tick = tokio::time::interval(shared.config.heartbeat_interval);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut flush, mut awaits_flush) = (pin!(sleep(Duration::ZERO)), false);
        loop {
            // Not moved when its append is sent early: setting a timer costs more than a needless turn.
            if !awaits_flush && let Some(due) = shared.engine().replica().flush_due() {
                let due = shared.started + Duration::from_millis(due.0);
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
                    shared.inbox().arrived.peers.push(PeerInput::Step(Input::Flush));
                    false
                }
                () = shared.wake.notified() => false,
            };
            let turned = catch_unwind(AssertUnwindSafe(|| self.turn(ticked)));
            let reason = match turned {
                Ok(Ok(())) => {
                    if !*shared.is_purged.borrow() {
                        // Otherwise connections would wait until everything is purged.
                        tokio::task::yield_now().await;
                    }
                    continue;
                }
                Ok(Err(
                    halt @ (Halt::Removed | Halt::LostEntries { .. } | Halt::Contradiction { .. }),
                )) => format!("{halt}. {}", WipeAdvice::new(&shared.config.data_dir)),
                Ok(Err(halt)) => halt.to_string(),
                Err(_) => "internal error: see the panic in the log".into(),
            };
            shared.halt(reason);
            break;
        }
        shared.close();
        // Blocking is harmless here: the member has already stopped.
        self.tasks.finish();
        if let Err(error) = self.log.stop() {
            tracing::error!(%error, "could not write the last batch of the log");
        }
    }

    fn turn(&mut self, ticked: bool) -> Result<(), Halt> {
        let (arrived, expired) = {
            let mut inbox = self.shared.inbox();
            let arrived = mem::take(&mut inbox.arrived);
            let expired = ticked.then(|| inbox.waiters.expire(Instant::now()));
            (arrived, expired.flatten())
        };
        self.shared.peers.room.notify_waiters();
        for persisted in arrived.persisted {
            for persisted in persisted? {
                if let (Some(_), Some((last, _))) = (&self.shared.tracer, persisted.at.last()) {
                    self.sync_times.synced(*last);
                }
                self.step(Input::Persisted(persisted))?;
            }
        }
        for peer in arrived.peers {
            self.process(peer)?;
        }
        if let Some(counter) = expired {
            self.step(Input::Forget { counter })?;
        }
        if !arrived.drafts.is_empty() {
            self.step(Input::Propose(arrived.drafts))?;
        }
        if !arrived.reads.is_empty() {
            let id = self.reads.add(arrived.reads, self.shared.deadline());
            self.step(Input::Read(id))?;
        }
        if ticked {
            self.tick()?;
        }
        if ticked || self.shared.space.has_refused() {
            self.propose_upkeep();
        }
        self.schedule(arrived.done)
    }

    fn tick(&mut self) -> Result<(), Halt> {
        let since = mem::replace(&mut self.ticked, Instant::now()).elapsed();
        report::late_tick(&self.shared, since);
        self.reads.expire(Instant::now());
        self.step(Input::Tick)?;
        report::leader(&self.shared);
        self.drop_unknown_peers();
        Ok(())
    }

    /// Proposes changes of this member's alarm, and compactions.
    fn propose_upkeep(&mut self) {
        // The disk's reserve is unknown until the log thread has checked it.
        let Some(space) = self.shared.space.take() else {
            return;
        };
        let commands = {
            let machine = self.shared.machine();
            let engine = self.shared.engine();
            let now = self.shared.now();
            self.upkeep.decide(now, machine.store(), &engine, space)
        };
        for command in commands {
            Node(self.shared.clone()).propose_own(command);
        }
    }

    /// Passes the results of tasks to the engine, and starts tasks that are due.
    fn schedule(&mut self, done: Vec<Done>) -> Result<(), Halt> {
        let shared = self.shared.clone();
        let mut effects = Vec::new();
        for done in done {
            if let Done::Checkpoint(_) = done {
                shared.machine_mut().end_walk();
            }
            report::done(&shared, &done);
            shared.engine().done(done, &mut effects)?;
        }
        let around = Conditions {
            kept: shared.space.reserve().unwrap_or_default(),
            is_receiving: shared.is_receiving(),
        };
        let mut engine = shared.engine();
        engine.schedule(shared.now(), around, &mut effects)?;
        shared.publish_purge(&engine);
        drop(engine);
        self.perform(effects)
    }

    fn step(&mut self, input: Input) -> Result<(), Halt> {
        let mut effects = Vec::new();
        let now = self.shared.now();
        let stepped = self.shared.engine().step(now, input, &mut effects);
        stepped?;
        self.perform(effects)
    }

    fn perform(&mut self, mut effects: Vec<Effect>) -> Result<(), Halt> {
        while !effects.is_empty() {
            for effect in mem::take(&mut effects) {
                self.perform_one(effect, &mut effects)?;
            }
        }
        Ok(())
    }

    /// Appends the effects that this one causes to `out`.
    fn perform_one(&mut self, effect: Effect, out: &mut Vec<Effect>) -> Result<(), Halt> {
        let shared = &self.shared;
        let node = || Node(shared.clone());
        match effect {
            Effect::Persist(persist) => shared.log.request(LogRequest::Persist(persist)),
            Effect::Apply(batch) => self.apply(&batch, out)?,
            Effect::Send { member, frame } => {
                shared.peers.links.send(member, peer::REPLICA, frame);
            }
            Effect::Fetch { first, places } => node().fetch(first, places),
            Effect::SendState { member } => peer::send_state(&node(), member),
            Effect::Diverged { members, index } => report::diverged(node(), &members, index),
            Effect::DiskStalled { to } => report::disk_stalled(shared, to),
            Effect::NotDone { first, last, why } => {
                shared.inbox().waiters.not_done(first..=last, why);
            }
            Effect::ReadReady { last } => self.reads.answer(last),
            Effect::Quarantine(why) => self.set_quarantine(why),
            Effect::Start(task) => {
                let received = self.received.as_mut().map(|(machine, _)| machine);
                self.tasks.start(shared, task, received);
            }
            Effect::CancelTasks => self.tasks.cancel(),
            Effect::Free(kept) => shared.log.request(LogRequest::Free(kept)),
            Effect::Reserve(bytes) => shared.log.request(LogRequest::Reserve(bytes)),
            Effect::ProposeTick => node().propose_own(Body::Tick),
            Effect::ReplaceState => self.replace_state()?,
            Effect::DropState => {
                let received = self.received.take();
                received.map(|(_, answer)| answer.send(Ok(())));
            }
        }
        Ok(())
    }

    fn apply(&mut self, batch: &[Committed], out: &mut Vec<Effect>) -> Result<(), Halt> {
        let shared = &self.shared;
        let mut machine = shared.machine_mut();
        let rights = machine.store().auth().rights_version();
        let began = Instant::now();
        let applied = machine.apply(batch, &shared.segments.reader());
        let took = began.elapsed();
        if shared.config.backup.is_some() {
            shared.backups.backlog().add(batch);
        }
        let applied = match applied {
            Ok(applied) => applied,
            Err(halt) => {
                tracing::error!(%halt, "could not apply an entry of the log");
                let mut engine = shared.engine();
                let input = engine.failed(halt)?;
                return engine.step(shared.now(), input, out);
            }
        };
        shared.publish(machine.store(), &applied, rights);
        let has_new_members = applied.notice.members.is_some();
        // DRIVER-1.
        let stepped = {
            let mut engine = shared.engine();
            let stepped = engine.step(shared.now(), Input::Applied(applied.notice), out);
            shared.publish_purge(&engine);
            stepped
        };
        drop(machine);
        if has_new_members {
            self.link();
        }
        // The entries took effect, even if the member must stop now.
        self.respond(batch, applied.outcomes, (began, took));
        stepped
    }

    /// Counts the commands of an applied batch, and passes their outcomes to waiting requests.
    fn respond(
        &mut self,
        batch: &[Committed],
        outcomes: Vec<(RequestId, Outcome)>,
        (began, took): (Instant, Duration),
    ) {
        self.shared.metrics.applied.long.ended(began, took);
        report::applied(&self.shared, batch, took);
        let times = self.write_times(batch, (began, took));
        let share = took / batch.len().max(1) as u32;
        let metrics = &self.shared.metrics.applied;
        let mut inbox = self.shared.inbox();
        let commands = batch.iter().filter(|entry| !entry.data.is_empty());
        for ((id, outcome), entry) in outcomes.into_iter().zip(commands) {
            metrics.add(&entry.data, &id, &outcome, share);
            if let Ok(Reply::Auth(auth::Reply::Login(login))) = &outcome.result {
                self.shared.identities.logged_in(login);
            }
            if id.member == self.shared.member_id && id.incarnation == self.shared.incarnation {
                inbox
                    .waiters
                    .answer(id.counter, Ok((outcome, times.clone())));
            }
        }
    }

    /// When this member synced and applied a batch, if requests are traced.
    fn write_times(
        &mut self,
        batch: &[Committed],
        (apply_began, took): (Instant, Duration),
    ) -> Option<Arc<WriteTimes>> {
        self.shared.tracer.as_ref()?;
        let synced = self.sync_times.take(batch.last()?.index);
        Some(Arc::new(WriteTimes {
            synced,
            apply_began,
            applied: apply_began + took,
        }))
    }

    fn process(&mut self, input: PeerInput) -> Result<(), Halt> {
        match input {
            PeerInput::Step(input) => self.step(input)?,
            PeerInput::UnknownPeer(member, urls) => {
                self.unknown_peers.add(member, urls);
                self.link();
            }
            PeerInput::Install(machine, answer) => {
                self.shared.engine().received_state(machine.applied());
                self.received = Some(((*machine).into(), answer));
            }
        }
        Ok(())
    }

    /// Replaces this member's state with the received one.
    fn replace_state(&mut self) -> Result<(), Halt> {
        let (machine, answer) = self.received.take().expect("a state was received");
        let machine = Arc::into_inner(machine).expect("the task that saved it has ended");
        let shared = self.shared.clone();
        let (index, _) = machine.applied();
        let replaced = shared.engine().replace_state(shared.now(), &machine);
        replaced?;
        let old = {
            let mut current = shared.machine_mut();
            let before = current.store().revision();
            let old = mem::replace(&mut *current, machine);
            shared.follow(current.store());
            shared.installs.fetch_add(1, Ordering::Relaxed);
            // During a quarantine, no watch hub learns of changes.
            if !shared.gate.is_shut() {
                shared.publish_all(before.next());
            }
            old
        };
        // Dropping an index of millions of keys takes a while.
        std::thread::spawn(move || drop(old));
        // The received state may include the effects of waiting proposals.
        shared.inbox().waiters.give_up();
        self.link();
        tracing::info!(index, "installed the state received from another member");
        // The task that received the state may have ended.
        let _ = answer.send(Ok(()));
        Ok(())
    }
}
