//! Two timelines meet: in a rescue with `--from` (RESCUE-2), or in a state transfer (FORK-1).
//!
//! Random disasters rarely leave two timelines that only one check tells apart.

use quorate_log::Disk as _;
use quorate_member::Input;
use quorate_member::startup::Obstacle;
use quorate_rescue::{Options, Refusal};
use quorate_store::Operation;

use super::disaster::put;
use super::host::{Fate, NEVER};
use super::promise::Promise;
use super::site::{LifecycleStats, Site};
use crate::disk::{Crash, SimDisk};
use crate::plan::Plan;
use crate::trace::Trace;

/// # Panics
/// If a rescue takes the two timelines for one.
pub(crate) fn rescue_with_other_timeline(seed: u64, trace: Trace) -> LifecycleStats {
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, 3, 20, trace);
    site.promise = Some(Promise::default());
    site.promise().may_fork = true;
    let history = site.form_cluster(false);
    site.hosts.iter_mut().for_each(|host| host.fate = Fate::MayStop);
    let other = if site.rng.one_in(2) {
        site.fork_by_rollback(history)
    } else {
        site.rescue_twice(history)
    };
    site.given = vec![("copy".to_owned(), other)];
    let options = Options { from: vec!["copy".to_owned()], ..Options::default() };
    let refusal = site.rescue(0, &options).expect("it only reads").plan.refusal;
    let offers_copy =
        matches!(&refusal, Some(Refusal::Fork(names)) if names.iter().any(|name| name == "copy"));
    assert!(offers_copy, "RESCUE-2: the copy is no choice: {refusal:?}");
    site.stats.tally.ms = site.now_ms;
    site.stats
}

/// Two of three members are rolled back, write, compact, and free their logs. The intact member
/// then gets their state. It stops, or keeps its files if that state has forgotten its last term.
///
/// # Panics
/// If it loses the write that only it has (FORK-1, FORK-3), or a rescue hides the fork (RESCUE-2).
pub fn state_of_rolled_back_majority(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan { chunk_keys: 16, checkpoint_growth: 1 << 10, ..Plan::draw(seed) };
    let mut site = Site::new(plan, 3, 20, trace);
    site.promise = Some(Promise::default());
    site.promise().may_fork = true;
    let history = site.form_cluster(false);
    site.hosts.iter_mut().for_each(|host| host.fate = Fate::MayStop);
    site.roll_back_majority(history);
    let forgets_epochs = seed % 4 == 3;
    site.leave_first_host_behind(history, if forgets_epochs { 130 } else { 0 });

    let leader = site.leader(history).expect("it has just written");
    let index = site.hosts[leader].member().state_machine.applied().0;
    site.hosts[0].node.starts_ms = site.now_ms;
    site.wait("the intact member stops or catches up", |site| {
        let host = &site.hosts[0];
        host.obstacle.is_some()
            || host.is_ready() && host.member().state_machine.applied().0 >= index
    });
    let host = &site.hosts[0];
    let has_stopped = matches!(host.obstacle, Some(Obstacle::Fork(_)));
    assert!(has_stopped || forgets_epochs, "FORK-1: it has installed another timeline's state");
    let disks: Vec<_> = host.moved.iter().chain([&host.node.disk]).collect();
    let has_write = disks.iter().any(|disk| site.keys_on(disk, false).contains("left"));
    assert!(has_write, "FORK-3: the last copy of a write was destroyed");
    site.count(if has_stopped { "stops for a state" } else { "installs an unproven state" });

    let refusal = site.rescue(0, &Options::default()).map(|outcome| outcome.plan.refusal);
    // A rescue may fail to read a busy member.
    if let Ok(refusal) = refusal {
        assert!(matches!(refusal, Some(Refusal::Fork(_))), "RESCUE-2: no choice, but {refusal:?}");
    }
    site.stats.tally.ms = site.now_ms;
    site.stats
}

impl Site {
    /// All hosts commit the key `left`. Then the first stays down, and the others lose that write.
    fn roll_back_majority(&mut self, history: u64) {
        let copies = self.copy_disks();
        self.execute(history, &put("left", 200));
        self.settle(history);
        self.kill_all();
        for (host, copy) in self.hosts.iter_mut().zip(copies).skip(1) {
            host.node.disk = copy;
            host.node.starts_ms = self.now_ms;
        }
    }

    /// The other two hosts write in `terms` further terms, compact, and restart from checkpoints.
    fn leave_first_host_behind(&mut self, history: u64, terms: u64) {
        let mut last_term = 0;
        for _ in 0..terms {
            self.execute(history, &put("right", 8));
            let leader = self.leader(history).expect("it has just written");
            last_term = self.hosts[leader].member().status().term.max(last_term);
            let member = self.hosts[3 - leader].identity().member;
            self.hosts[leader].member_mut().input(Input::Transfer { member });
            self.wait("a new term", |site| {
                let leader = site.leader(history);
                leader.is_some_and(|at| site.hosts[at].member().status().term > last_term)
            });
        }
        for _ in 0..40 {
            self.execute(history, &put("right", 300));
        }
        let revision = self.execute(history, &Operation::Tick).revision.to_wire();
        self.execute(history, &Operation::Compact { revision });
        self.run_for(1_000);
        for index in [1, 2] {
            self.kill(index, self.now_ms);
        }
        self.execute(history, &put("right", 8));
    }

    /// The other two hosts are rolled back, and write without the first. Returns one's directory.
    fn fork_by_rollback(&mut self, history: u64) -> SimDisk {
        self.roll_back_majority(history);
        // The second write makes the commit index of the first durable.
        for key in ["right", "last"] {
            self.execute(history, &put(key, 200));
        }
        self.run_for(1_000);
        self.kill_all();
        self.hosts[1].node.disk.survivors(Crash::Clean)
    }

    /// The first two hosts are rescued separately, so their logs are equal but their keys are not.
    /// Returns the second directory, without its identity.
    fn rescue_twice(&mut self, history: u64) -> SimDisk {
        self.kill(0, NEVER);
        self.execute(history, &put("late", 200));
        self.kill_all();
        for index in [0, 1] {
            self.rescue_alone(index);
            self.kill_all();
        }
        let disk = self.hosts[1].node.disk.survivors(Crash::Clean);
        disk.remove("identity").and_then(|()| disk.sync_dir()).expect("it exists");
        disk
    }

    fn rescue_alone(&mut self, index: usize) {
        let mut options = Options::default();
        loop {
            let Ok(outcome) = self.rescue(index, &options) else { continue };
            if outcome.cluster.is_some() {
                return;
            }
            assert_eq!(outcome.plan.refusal, None, "P11");
            options = outcome.next_options(&options);
        }
    }

    fn kill_all(&mut self) {
        (0..self.size).for_each(|index| self.kill(index, NEVER));
    }
}
