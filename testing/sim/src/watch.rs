//! Watch streams of both APIs at one member, checked against the model (P4).
//!
//! The member applies commands in the production order, and publishes them to the production hubs.
//! The tasks of the streams run between any two of its steps, but only if they were woken. Their
//! clients create and cancel watchers, request progress, read slowly and disconnect. Meanwhile
//! permissions change, tokens expire, history is compacted, values leave the page cache, and the
//! state is quarantined and replaced. In some runs, the member is a mirror that falls behind the
//! compaction of its source, and needs a second copy.

mod checker;
mod keys;
mod plan;
mod source;
mod state;
mod tree;

use quorate_member::{Applied, Applier, Committed, Halt, Input, apply_batch};
use quorate_store::command::{Operation, RequestId};
use quorate_store::{Command, Outcome};
use quorate_stream::Mark;

use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use keys::KeyClient;
use plan::WatchPlan;
pub use plan::WatchStats;
use state::State;
use tree::TreeClient;

/// Runs one seed, and returns how often each path was taken.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn watch_streams(seed: u64, trace: Trace) -> WatchStats {
    let mut rng = Rng::new(seed);
    let plan = WatchPlan::draw(&mut rng);
    let mut world =
        World { state: State::new(plan, rng, trace), keys: Vec::new(), trees: Vec::new() };
    let batch = source::first_batch(&mut world.state);
    world.apply(batch);
    for _ in 0..plan.steps {
        world.step();
    }
    world.end_quarantine();
    world.settle();
    // A task that waits must learn that its member stops.
    world.state.hubs.tree.close();
    world.trees.iter_mut().for_each(TreeClient::check_stop);
    let World { state, keys, trees } = world;
    drop((keys, trees));
    let hubs = &state.hubs;
    assert_eq!((hubs.keys.watchers(), hubs.tree.watchers()), (0, 0));
    state.stats
}

pub(crate) fn run(seed: u64, trace: Trace) -> Tally {
    let stats = watch_streams(seed, trace);
    let mut tally = Tally::default();
    tally.operations = stats.events + stats.tree_events + stats.progress + stats.keepalives;
    let state_losses = stats.quarantines + stats.replacements + stats.second_copies;
    tally.add(Fault::StateLoss, state_losses);
    tally.add(Fault::Eviction, stats.evictions);
    tally.add(Fault::Disconnect, stats.disconnects);
    tally
}

struct World {
    state: State,
    keys: Vec<KeyClient>,
    trees: Vec<TreeClient>,
}

impl World {
    fn step(&mut self) {
        let plan = self.state.plan;
        match self.state.rng.below(40) {
            0..=9 => {
                let batch = source::next_batch(&mut self.state);
                self.apply(batch);
            }
            10 if plan.replaces_state => self.replace_state(),
            11 if plan.replaces_state && self.state.rng.one_in(2) => self.begin_quarantine(),
            12..=13 => self.end_quarantine(),
            14 => self.state.evict_values(),
            15 if !self.state.is_quarantined && self.state.rng.one_in(3) => self.settle(),
            16..=19 => self.connect(),
            20..=29 => self.let_client_act(),
            _ => self.run_tasks(8),
        }
        self.run_tasks(plan.task_steps);
        if !self.state.is_quarantined {
            let state = &self.state;
            self.keys.iter_mut().for_each(|checker| checker.check_if_idle(state));
            self.trees.iter_mut().for_each(|checker| checker.check_if_idle(state));
        }
    }

    /// Opens a stream, and closes another one if there are enough.
    fn connect(&mut self) {
        let state = &mut self.state;
        if self.keys.is_empty() || state.rng.one_in(10) {
            self.keys.push(KeyClient::new(state));
        } else if !state.is_quarantined {
            self.trees.extend(TreeClient::connect(state));
        }
        if self.keys.len() > 3 {
            let closed = self.keys.swap_remove(state.rng.below(3) as usize);
            closed.end(state);
            state.stats.disconnects += 1;
        }
        if self.trees.len() > 5 {
            self.trees.swap_remove(state.rng.below(5) as usize);
            state.stats.disconnects += 1;
        }
    }

    fn let_client_act(&mut self) {
        let index = self.state.rng.below(5) as usize;
        if let Some(client) = self.keys.get_mut(index % 3) {
            client.act(&mut self.state);
        }
        if let Some(client) = self.trees.get_mut(index) {
            client.time_out(&mut self.state);
        }
    }

    /// Gives each task up to `max` chances to run.
    fn run_tasks(&mut self, max: u64) {
        let state = &mut self.state;
        for client in &mut self.keys {
            (0..state.rng.below(max + 1)).for_each(|_| client.run(state));
        }
        for client in &mut self.trees {
            (0..state.rng.below(max + 1)).for_each(|_| client.run(state));
        }
        self.trees.retain(TreeClient::is_open);
    }

    /// Lets all streams catch up, and checks that they report progress.
    fn settle(&mut self) {
        let state = &mut self.state;
        self.keys.iter_mut().for_each(|checker| checker.settle(state));
        self.trees.iter_mut().for_each(|checker| checker.settle(state));
        self.trees.retain(TreeClient::is_open);
    }

    /// Tasks also run between the slices of a command.
    fn apply(&mut self, mut batch: Vec<Committed>) {
        while !batch.is_empty() || self.state.store().is_paused() {
            let mut applying = Applying {
                before: Mark::of(self.state.store()),
                batch: std::mem::take(&mut batch),
                world: self,
            };
            apply_batch(&mut applying).expect("the log is intact");
        }
    }

    /// Installs the state of a member that is some batches ahead.
    fn replace_state(&mut self) {
        let state = &mut self.state;
        let before = Mark::of(state.store());
        for _ in 0..state.rng.below(5) {
            let batch = source::next_batch(state);
            state.apply(batch, usize::MAX).expect("the log is intact");
        }
        state.reload();
        state.hubs.publish_replacement(before);
    }

    fn begin_quarantine(&mut self) {
        let state = &mut self.state;
        state.note(format_args!("quarantine begins"));
        state.stats.quarantines += 1;
        state.is_quarantined = true;
        state.hubs.pause(state.store().revision());
    }

    fn end_quarantine(&mut self) {
        if std::mem::take(&mut self.state.is_quarantined) {
            self.state.note(format_args!("quarantine ends"));
            self.state.hubs.resume();
        }
    }
}

/// Applies a batch, and lets the tasks run after each step.
struct Applying<'a> {
    world: &'a mut World,
    batch: Vec<Committed>,
    before: Mark,
}

impl Applier for Applying<'_> {
    fn apply(&mut self) -> Result<Applied, Halt> {
        self.world.state.is_locked = true;
        let batch = std::mem::take(&mut self.batch);
        // The model is at the end of the batch, so the checks know no earlier permissions.
        let changes_rights = batch.iter().any(|entry| {
            Command::decode(&entry.data)
                .is_ok_and(|command| matches!(command.operation, Operation::Auth(_)))
        });
        let max_keys = if changes_rights { usize::MAX } else { self.world.state.plan.slice_keys };
        let applied = self.world.state.apply(batch, max_keys);
        self.world.run_tasks(1);
        applied
    }

    fn failed(&mut self, halt: Halt) -> Result<Input, Halt> {
        Err(halt)
    }

    fn publish(&mut self, applied: &Applied) {
        let has_gap = applied.notice.has_history_gap;
        let state = &self.world.state;
        state.hubs.publish(state.store(), self.before.clone(), has_gap);
        self.world.run_tasks(1);
    }

    /// This member has no `Member`.
    fn step(&mut self, _: Input) -> Result<(), Halt> {
        Ok(())
    }

    fn unlock(&mut self) {
        self.world.state.is_locked = false;
        self.world.run_tasks(1);
    }

    fn respond(&mut self, _: Vec<Committed>, _: Vec<(RequestId, Outcome)>) {}
}
