//! The event loop: runs the [`Driver`] with this process as its host.
//!
//! One task of the main thread. A turn takes all waiting input, so the requests of a turn form one
//! batch. The driver makes all decisions. A panic in a turn stops the member.

mod apply;
mod host;
mod jobs;
mod loader;
mod publish;
mod reads;
mod report;

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quorate_driver::{Chunks, Driver, NetworkInput, Turn};
use quorate_member::startup::Obstacle;
use quorate_member::{Committed, Halt, Input};
use quorate_store::command::{Command, RequestId, TOKEN_HASH_FORMAT};
use quorate_store::{Outcome, Reply, Role};
use tokio::sync::oneshot;

use crate::backup::Backups;
use crate::base::Base;
use crate::disk::LogThread;
use crate::inbox::PeerInput;
use crate::inspect::Background;
use crate::node::Node;
use crate::peer::{Peers, Sockets};
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::trace::{SyncTimes, WriteTimes};
use crate::unlocked::{Unlocked, spawn_blocking, unlocked};
use crate::waiters::AppliedWrite;
pub(crate) use jobs::Jobs;
use loader::Loader;
use reads::Reads;

/// The pause between two steps of a purge, while other threads read the store.
const PURGE_PAUSE: Duration = Duration::from_millis(1);

/// How much a job does in one step.
pub(crate) const CHUNKS: Chunks = Chunks {
    checkpoint_keys: 512,
    reclaim_versions: 2_000,
    piece_bytes: 128 << 10,
    frame_versions: 512,
    frame_bytes: 512 << 10,
    unsynced_bytes: 8 << 20,
};

/// Passes input to the driver, and its effects to the parts. No part refers to it.
pub(crate) struct EventLoop {
    base: Arc<Base>,
    reader: Arc<Reader>,
    proposer: Arc<Proposer>,
    peers: Arc<Peers>,
    backups: Arc<Backups>,
    log: LogThread,
    jobs: Jobs,
    sockets: Sockets,
    turns: TurnState,
}

/// What the event loop keeps from one turn to the next.
#[derive(Default)]
struct TurnState {
    reads: Reads,
    loader: Arc<Loader>,
    /// Input for the driver about connections.
    network: Vec<NetworkInput>,
    /// Only kept if requests are traced.
    sync_times: SyncTimes,
    last_tick: Option<Instant>,
}

impl EventLoop {
    pub(crate) fn new(node: &Node, log: LogThread, jobs: Jobs) -> Self {
        Self {
            base: node.reader().base.clone(),
            reader: node.reader().clone(),
            proposer: node.proposer().clone(),
            peers: node.peers().clone(),
            backups: node.backups().clone(),
            log,
            jobs,
            sockets: Sockets::new(node.peers().clone()),
            turns: TurnState::default(),
        }
    }

    /// Runs until the member stops, then syncs the log and ends its thread.
    pub(super) async fn run(mut self, mut driver: Driver, mut stop: oneshot::Receiver<()>) {
        // A corrupt log can put the member in quarantine from the start.
        let quarantine = self.base.cluster.with_member(|member, _| member.consensus().quarantine());
        self.set_quarantine(quarantine);
        unlocked(|unlocked| self.link(unlocked)).await;
        let inbox = self.base.inbox.clone();
        let mut tick = tokio::time::interval(self.base.process.config().heartbeat_interval);
        // After a pause, a burst of catch-up ticks could expire the election timeout before any
        // heartbeat is read.
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let is_tick = tokio::select! {
                biased;
                _ = &mut stop => break,
                // Before other work, so that a busy member still ticks.
                _ = tick.tick() => true,
                () = inbox.woken() => false,
            };
            if inbox.lock().closed {
                // Another task has stopped the member.
                break;
            }
            let turn = |unlocked: &mut Unlocked| {
                catch_unwind(AssertUnwindSafe(|| self.turn(&mut driver, unlocked, is_tick)))
            };
            match unlocked(turn).await {
                Ok(Ok(false)) => continue,
                Ok(Ok(true)) => {
                    inbox.wake();
                    self.let_connections_run().await;
                    continue;
                }
                Ok(Err(halt)) => self.halt(&halt),
                Err(_) => inbox.halt("internal error: see the panic in the log".into()),
            }
            break;
        }
        inbox.close();
        // This cancels the jobs and closes their connections, so it must precede the join below.
        drop((driver, self.sockets));
        self.base.published.hubs.tree.close();
        // If the disk hangs, the main thread must still start the deadline of the shutdown.
        let jobs = self.jobs;
        let log = self.log;
        let joined = spawn_blocking(move |_| {
            // Jobs go first: they may be waiting for the log thread.
            jobs.join();
            log.stop()
        });
        if let Ok(Err(error)) = joined.await {
            tracing::error!(%error, "could not write the final log batch");
        }
    }

    /// Otherwise connections would wait until everything is applied and purged.
    async fn let_connections_run(&mut self) {
        let state = &self.base.state;
        if !state.is_purged() && state.take_blocked_reader() {
            // A purge takes the store's lock again before a reader on another thread has woken up.
            tokio::time::sleep(PURGE_PAUSE).await;
        } else {
            tokio::task::yield_now().await;
        }
    }

    fn halt(&self, halt: &Halt) {
        match halt {
            // With --join, an expelled server can come back as a new member.
            Halt::Removed | Halt::LostEntries { .. } => {
                self.peers.admission.expel(halt.to_string())
            }
            _ => {
                let _ = self.peers.admission.obstacle.set(Obstacle::of_halt(halt));
                self.base.inbox.halt(halt.to_string());
            }
        }
    }

    /// Returns whether the next turn is due at once.
    fn turn(
        &mut self,
        driver: &mut Driver,
        unlocked: &mut Unlocked,
        is_tick: bool,
    ) -> Result<bool, Halt> {
        if is_tick {
            self.before_tick(unlocked);
        }
        let turn = self.collect(unlocked, is_tick)?;
        // A command that waits for values continues when the loader wakes the driver.
        let is_due = self.drive(driver, unlocked, turn)? && !self.turns.loader.is_running();
        let is_purged = self.base.cluster.member.with(|member| member.is_purged());
        self.base.state.publish_purge(is_purged);
        // The writes that completed in this turn may have made room for those that wait.
        self.base.inbox.wait_queue.note_room();
        if is_tick {
            self.base.cluster.note_leader();
            *self.peers.inspector.background.lock() = Background {
                running: driver.running().collect(),
                problems: driver.problems().to_vec(),
            };
        }
        Ok(is_due || !self.turns.network.is_empty())
    }

    fn before_tick(&mut self, unlocked: &mut Unlocked) {
        if let Some(last) = self.turns.last_tick.replace(Instant::now()) {
            report::late_tick(&self.base.cluster, &self.base.links, last.elapsed());
        }
        self.turns.reads.expire(Instant::now());
        let has_unknown_peers = self.peers.admission.handshake().has_unknown_peers();
        if has_unknown_peers {
            self.link(unlocked);
        }
    }

    /// Empties the inbox.
    fn collect(&mut self, unlocked: &mut Unlocked, is_tick: bool) -> Result<Turn, Halt> {
        let (mut arrived, expired) = {
            let mut inbox = self.base.inbox.lock();
            let arrived = mem::take(&mut inbox.arrived);
            let expired = if is_tick { inbox.waiters.expire(Instant::now()) } else { None };
            (arrived, expired)
        };
        // The frame queue is empty now, so throttled peer connections can read again.
        self.base.inbox.room.notify_waiters();
        let mut persisted = Vec::new();
        for batch in arrived.persisted {
            // A failed log write is fatal: we no longer know what is on disk.
            persisted.extend(batch?);
        }
        if self.base.process.tracer().is_some() {
            for (last, _) in persisted.iter().filter_map(|write| write.at.last()) {
                self.turns.sync_times.synced(*last);
            }
        }
        for input in arrived.peers {
            match input {
                PeerInput::Network(input) => self.turns.network.push(input),
                PeerInput::Accepted(connected, purpose, peer) => {
                    self.turns.network.push(self.sockets.accept(connected, purpose, peer));
                }
                PeerInput::Relink => self.link(unlocked),
            }
        }
        if let Some(counter) = expired {
            arrived.inputs.push(Input::Forget { counter });
        }
        let has_reads = !arrived.reads.is_empty();
        Ok(Turn {
            persisted,
            inputs: arrived.inputs,
            network: mem::take(&mut self.turns.network),
            proposals: arrived.proposals,
            read: has_reads
                .then(|| self.turns.reads.add(arrived.reads, self.base.process.deadline())),
            is_tick,
            finished: arrived.finished,
        })
    }

    /// Updates the links, and what else depends on the members.
    fn link(&mut self, unlocked: &mut Unlocked) {
        let local_id = self.base.process.member_id();
        let admission = &self.peers.admission;
        let (peers, role, others) = admission.decide_with(unlocked, |handshake, view| {
            let membership = view.state_machine.membership();
            let others = membership.members().keys().filter(|id| **id != local_id).count();
            let role = membership.members().get(&local_id).map(|member| member.role);
            (handshake.peers(view), role, others)
        });
        // A new member is not in its own state until it has caught up.
        self.base.state.role.store(role.unwrap_or(Role::Joining) as u8, Ordering::Relaxed);
        self.base.inbox.lock().peer_count = others;
        let ids = peers.iter().map(|(member, _)| *member);
        self.base.process.metrics().peers.set_members(ids.clone());
        self.base.links.set(ids);
        self.turns.network.push(NetworkInput::Peers(peers));
    }

    /// Counts the commands of an applied batch, and passes their outcomes to waiting requests.
    fn respond(
        &mut self,
        batch: &[Committed],
        outcomes: Vec<(RequestId, Outcome)>,
        began: Instant,
        took: Duration,
    ) {
        self.base.process.metrics().applied.long.ended(began, took);
        report::applied(&self.base.process, batch, took);
        let times = self.write_times(batch, began, took);
        // The batch is timed as a whole, so each command is recorded with the average.
        let share = took / batch.len().max(1) as u32;
        let metrics = &self.base.process.metrics().applied;
        let mut inbox = self.base.inbox.lock();
        // Empty entries, such as a new leader's no-op, have no outcome.
        let commands = batch.iter().filter(|entry| !entry.data.is_empty());
        for ((id, outcome), entry) in outcomes.into_iter().zip(commands) {
            metrics.add(&entry.data, &id, &outcome, share);
            // Every member stores the token when it applies the login. This one does so before
            // responding, so the client can use the token here immediately.
            let identities = &self.base.published.identities;
            if let Ok(Reply::Auth(reply)) = &outcome.result {
                identities.note_applied(reply);
            }
            if Command::format_of(&entry.data) >= Some(TOKEN_HASH_FORMAT) {
                identities.end_exposed_logins();
            }
            // Counters restart with the process. An entry from an earlier run must not complete a
            // new request that has the same counter.
            if id.member == self.base.process.member_id()
                && id.incarnation == self.base.process.incarnation()
            {
                let response = Ok(AppliedWrite { outcome, times: times.clone(), growth: None });
                inbox.waiters.complete(id.counter, response);
            }
        }
    }

    /// When this member synced and applied a batch, if requests are traced.
    fn write_times(
        &mut self,
        batch: &[Committed],
        apply_began: Instant,
        took: Duration,
    ) -> Option<Arc<WriteTimes>> {
        self.base.process.tracer()?;
        let synced = self.turns.sync_times.take(batch.last()?.index);
        Some(Arc::new(WriteTimes { synced, apply_began, applied: apply_began + took }))
    }
}
