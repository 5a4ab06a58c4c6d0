//! Runs the production `quorate migrate` between the reference model, as etcd, and a production
//! store, as the new cluster.
//!
//! An operator runs one command after another, as the guide allows: follow, cut over, abort,
//! confirm, go back. Each is a future that this module polls in virtual time, and drops to kill it.
//! `network` loses and delays its requests, `clients` write and take a lock meanwhile, and `checks`
//! has the invariants.

mod api;
mod checks;
mod clients;
mod cluster;
mod etcd;
mod history;
mod network;
mod plan;
mod process;
mod v2;
mod verify;
mod world;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use clap::Parser as _;
use quorate_migrate::{Migrate, Side};

use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use clients::Clients;
use cluster::NewCluster;
use network::Network;
use process::Process;
use world::{Action, World};

/// Longer than the TTL of every v2 key, in milliseconds.
const V2_TTL_WAIT_MS: u64 = 30_000;

/// Time after which the operator stops a command that should end by itself, in milliseconds.
const COMMAND_TIMEOUT_MS: u64 = 60_000;
/// Time in which a command must end after a signal, in milliseconds.
const EXIT_TIMEOUT_MS: u64 = 180_000;

/// Runs one seed. Also returns how often each notable event has happened.
///
/// # Panics
/// If an invariant is broken; the message names it.
pub fn run(seed: u64, trace: Trace) -> (Tally, BTreeMap<&'static str, u64>) {
    let world = World::new(seed, trace.clone());
    let (commands, has_v2) = (world.plan.commands, world.plan.has_v2());
    let mut operator = Operator::new(world);
    for _ in 0..commands {
        operator.pause();
        let action = operator.choose();
        operator.execute(action);
    }
    operator.finish();
    let world = &mut operator.network.borrow_mut().world;
    world.tally.ms = world.now;
    let mut events = std::mem::take(&mut world.events);
    if !has_v2 && seed.is_multiple_of(2) {
        for (event, count) in Operator::new(World::new(seed, trace)).verify() {
            *events.entry(event).or_default() += count;
        }
    }
    world.log(format_args!("events: {events:?}"));
    (world.tally, events)
}

/// Runs the commands, and tells the clients which cluster to use.
struct Operator {
    /// The flags that all commands share.
    arguments: Migrate,
    network: Rc<RefCell<Network>>,
    clients: Clients,
    /// `--abort` was started, and has not succeeded.
    is_aborting: bool,
}

impl Operator {
    fn new(mut world: World) -> Self {
        Self {
            clients: Clients::new(&mut world),
            arguments: Migrate::parse_from(world.plan.arguments()),
            network: Rc::new(RefCell::new(Network::new(world))),
            is_aborting: false,
        }
    }

    /// Runs only `--verify`, the last time without faults. Returns the notable events.
    fn verify(mut self) -> BTreeMap<&'static str, u64> {
        let mut words = self.network.borrow().world.plan.arguments();
        let rate = format!("--verify-rate={}", verify::RATE);
        words.extend(["--verify", rate.as_str()]);
        self.arguments = Migrate::parse_from(words);
        for _ in 0..3 {
            self.execute(Action::Verify);
            self.pause();
        }
        self.end_faults();
        let has_succeeded = self.execute(Action::Verify);
        let world = &mut self.network.borrow_mut().world;
        verify::last_report(world, has_succeeded);
        std::mem::take(&mut world.events)
    }

    /// Chooses a command that the guide allows now.
    fn choose(&mut self) -> Action {
        use Action::{Abort, Back, Confirm, CutOver, Follow, Return};
        let world = &mut self.network.borrow_mut().world;
        self.is_aborting &= !world.new.is_following();
        // An abort that may have released etcd must be finished.
        if self.arguments.force
            || self.is_aborting && world.new.is_frozen() && !world.new.has_client_writes
        {
            return Abort;
        }
        let choices: &[Action] = match world.announced {
            Side::Source => &[Follow, Follow, Follow, CutOver, CutOver, CutOver, Abort],
            Side::Target if world.plan.has_v2() => &[CutOver, CutOver, Abort, Abort, Confirm],
            Side::Target => &[CutOver, Abort, Confirm, Back, Back, Return, Return, Return],
        };
        let action = match *world.rng.pick(choices) {
            Abort if world.announced == Side::Target && !self.clients.all_use_etcd() => CutOver,
            action => action,
        };
        // These commands require that no client uses the other cluster.
        if world.announced == Side::Source || matches!(action, Confirm | Back | Return) {
            self.clients.move_all(world.announced);
        }
        self.is_aborting &= !matches!(action, Confirm | Back | Return);
        self.is_aborting |= action == Abort;
        self.clients.may_move = !self.is_aborting;
        action
    }

    /// Runs a command until it ends or is killed. Returns whether it has succeeded.
    fn execute(&mut self, action: Action) -> bool {
        let stop_at = self.network.borrow_mut().start(action, COMMAND_TIMEOUT_MS);
        let mut process = Process::start(&self.network, action.command(&self.arguments));
        let result = loop {
            if let Some(result) = process.poll() {
                break Some(result);
            }
            if self.network.borrow().is_killed {
                break None;
            }
            self.step();
            let network = &mut *self.network.borrow_mut();
            if network.world.now >= stop_at {
                network.stop_process();
            }
            assert!(network.world.now < stop_at + EXIT_TIMEOUT_MS, "{action:?} does not end");
        };
        drop(process);
        self.after_exit(action, result.as_ref());
        result == Some(Ok(()))
    }

    /// `result` is `None` after a kill.
    fn after_exit(&mut self, action: Action, result: Option<&Result<(), String>>) {
        let network = &mut *self.network.borrow_mut();
        let world = &mut network.world;
        world.log(format_args!("{action:?} ends: {result:?}"));
        let mut needs_empty_cluster = world.is_abandoned;
        self.arguments.force = matches!(result, Some(Err(error)) if advises_force(error));
        match (action, result) {
            (_, None) => world.tally.add(Fault::Crash, 1),
            (Action::CutOver, Some(Err(error))) => {
                checks::failed_cut_over(world, error);
                needs_empty_cluster |= error.contains("the clusters differ at revision");
            }
            (_, Some(Err(error))) => checks::count_events(world, error),
            (Action::Abort, Some(Ok(()))) => {
                checks::aborted(world);
                needs_empty_cluster |= world.new.is_frozen();
                (self.is_aborting, self.clients.may_move) = (false, true);
            }
            _ => {}
        }
        // As the messages demand, the operator stops the new cluster for good, and starts another.
        if needs_empty_cluster {
            world.new = NewCluster::default();
            (world.is_abandoned, world.is_copy_corrupt) = (false, false);
            world.announced = Side::Source;
            self.clients.move_all(Side::Source);
            network.drop_messages(Side::Target);
        }
    }

    /// Lets time pass between two commands.
    fn pause(&mut self) {
        let end = {
            let world = &mut self.network.borrow_mut().world;
            clients::delete_v2_as_root(world);
            world.now + world.draw_ms(&[10, 500, 2_000, 8_000])
        };
        self.run_until(end);
    }

    fn run_until(&mut self, end: u64) {
        while self.network.borrow().world.now < end {
            self.network.borrow_mut().wake_at(end);
            self.step();
        }
    }

    /// Advances the time to the next event.
    fn step(&mut self) {
        let network = &mut *self.network.borrow_mut();
        network.advance(self.clients.next_at());
        self.clients.step(&mut network.world);
    }

    fn end_faults(&mut self) {
        self.network.borrow_mut().world.has_faults = false;
        while !self.network.borrow().is_idle() {
            self.step();
        }
    }

    /// Without faults, a cut-over must succeed, whatever the earlier commands have left behind.
    fn finish(&mut self) {
        self.end_faults();
        let can_succeed = {
            let world = &self.network.borrow().world;
            world.announced == Side::Source
                && !(world.new.is_frozen() || world.is_copy_corrupt || world.has_v2_stray)
        };
        if can_succeed {
            self.clients.move_all(Side::Source);
            assert!(
                self.execute(Action::CutOver)
                    || self.succeeds_after_forced_abort()
                    || self.succeeds_after_v2_ttls(),
                "a cut-over without faults fails"
            );
        }
    }

    /// etcd may still be read-only because of a cut-over to a cluster that has been replaced.
    fn succeeds_after_forced_abort(&mut self) -> bool {
        self.arguments.force && self.execute(Action::Abort) && self.execute(Action::CutOver)
    }

    /// A late `End` extends the TTLs of v2 keys by its delay. Until such a key has expired in the
    /// new cluster too, a repeated cut-over rightly reports a difference.
    fn succeeds_after_v2_ttls(&mut self) -> bool {
        let end = {
            let world = &self.network.borrow().world;
            if !(world.plan.has_v2() && world.new.is_writable()) {
                return false;
            }
            world.now + V2_TTL_WAIT_MS
        };
        self.run_until(end);
        self.execute(Action::CutOver)
    }
}

/// Whether the operator responds to `error` with `--abort --force`: a command could not check the
/// new cluster, or the cluster that etcd was stopped for is gone.
fn advises_force(error: &str) -> bool {
    error.contains("To discard the copy") || error.contains("the new cluster has no record of")
}
