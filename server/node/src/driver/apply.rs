//! The steps of applying a batch. [`apply_batch`] decides their order (DRIVER-1).

use std::mem::take;
use std::sync::{Arc, RwLockWriteGuard};
use std::time::{Duration, Instant};

use quorate_member::{
    Applied, Applier, Committed, Effect, Halt, Input, Recipients, StateMachine, apply_batch,
};
use quorate_store::Outcome;
use quorate_store::command::RequestId;

use super::EventLoop;
use crate::disk;
use crate::unlocked::Unlocked;

/// Keys that deletions visit under one lock of the state: about 2 ms of work.
const SLICE_KEYS: usize = 2_048;

/// One batch on its way through the driver.
struct Applying<'a> {
    event_loop: &'a EventLoop,
    /// Empty once it is applied.
    batch: Vec<Committed>,
    recipients: Recipients,
    effects: &'a mut Vec<Effect>,
    /// `None` once the state is unlocked.
    state_machine: Option<RwLockWriteGuard<'a, StateMachine>>,
    /// `None` once the changes are published.
    values: Option<disk::Reader<'a>>,
    /// When applying began.
    began: Instant,
    /// How long applying took.
    took: Duration,
    has_new_members: bool,
    /// The applied entries and their outcomes, once clients may have them.
    entries: Vec<Committed>,
    outcomes: Vec<(RequestId, Outcome)>,
}

impl EventLoop {
    /// Appends the effects that the batch causes to `effects`.
    pub(super) fn apply(
        &mut self,
        unlocked: &mut Unlocked,
        batch: Vec<Committed>,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Halt> {
        let recipients = Recipients::From(RequestId {
            member: self.base.process.member_id(),
            incarnation: self.base.process.incarnation(),
            counter: self.base.inbox.lock().waiters.first_counter(),
        });
        let (state_machine, values) = self.base.state.write_with_values(unlocked);
        let mut applying = Applying {
            event_loop: self,
            batch,
            recipients,
            effects,
            state_machine: Some(state_machine),
            values: Some(values),
            began: Instant::now(),
            took: Duration::ZERO,
            has_new_members: false,
            entries: Vec::new(),
            outcomes: Vec::new(),
        };
        let result = apply_batch(&mut applying);
        let entries = take(&mut applying.entries);
        let outcomes = take(&mut applying.outcomes);
        let began = applying.began;
        let took = applying.took;
        let has_new_members = applying.has_new_members;
        // Ends the borrows of `self` and `unlocked`, which the steps below need.
        drop(applying);
        // Also before the responses, but it must lock the state again.
        if has_new_members {
            self.link(unlocked);
        }
        if !entries.is_empty() {
            self.respond(&entries, outcomes, began, took);
        }
        result
    }
}

impl Applier for Applying<'_> {
    fn apply(&mut self) -> Result<Applied, Halt> {
        let state_machine = self.state_machine.as_mut().expect("DRIVER-1");
        let loader = &self.event_loop.turns.loader;
        let values =
            loader.values(self.values.as_ref().expect("DRIVER-1"), &self.event_loop.base.inbox);
        // No budget while values are loading: the paused command has to stay paused.
        let max_keys = if loader.is_running() { 0 } else { SLICE_KEYS };
        let batch = take(&mut self.batch);
        let applied = state_machine.apply_slice(batch, &values, max_keys, self.recipients);
        let cold = values.into_cold();
        let mut applied = applied.inspect_err(|_| loader.clear())?;
        applied.notice.has_loaded_values = loader.take_progress();
        // Keep the loaded values only while the same command is still paused.
        if !applied.notice.is_paused || !applied.entries.is_empty() {
            loader.clear();
        }
        if !cold.is_empty() {
            let segments = self.event_loop.base.state.segments.clone();
            let inbox = self.event_loop.base.inbox.clone();
            Arc::clone(loader).start(segments, cold, move || inbox.wake());
        }
        self.took = self.began.elapsed();
        if self.event_loop.base.process.config().backup.is_some() {
            self.event_loop.backups.backlog.add(&applied.entries);
            self.event_loop.backups.backlog.add(&applied.located);
        }
        Ok(applied)
    }

    fn failed(&mut self, halt: Halt) -> Result<Input, Halt> {
        tracing::error!(%halt, "could not apply a log entry");
        self.event_loop.base.cluster.with_member(|member, _| member.failed(halt))
    }

    fn publish(&mut self, applied: &Applied) {
        let store = self.state_machine.as_ref().expect("DRIVER-1").store();
        let values = self.values.take().expect("DRIVER-1");
        self.event_loop.publish(store, &values, &applied.notice);
        self.has_new_members = applied.notice.members.is_some();
    }

    fn step(&mut self, input: Input) -> Result<(), Halt> {
        let event_loop = self.event_loop;
        let effects = &mut *self.effects;
        let (stepped, is_purged) = event_loop
            .base
            .cluster
            .with_member(|member, now| (member.step(now, input, effects), member.is_purged()));
        // Publish now, not at the end of the turn. Otherwise a client that waits for its compaction
        // to be purged could see a stale `true`.
        event_loop.base.state.publish_purge(is_purged);
        stepped
    }

    fn unlock(&mut self) {
        self.values = None;
        self.state_machine = None;
    }

    fn respond(&mut self, entries: Vec<Committed>, outcomes: Vec<(RequestId, Outcome)>) {
        self.entries = entries;
        self.outcomes = outcomes;
    }
}
