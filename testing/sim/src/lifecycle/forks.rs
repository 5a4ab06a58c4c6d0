//! The operator passes a directory of another timeline with `--from` (RESCUE-2).
//!
//! Random disasters rarely leave two timelines that only one check tells apart.

use quorate_log::Disk as _;
use quorate_rescue::{Options, Refusal};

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
    assert!(matches!(refusal, Some(Refusal::Fork(_))), "RESCUE-2: no choice, but {refusal:?}");
    site.stats.tally.ms = site.now_ms;
    site.stats
}

impl Site {
    /// The other two hosts are rolled back, and write without the first. Returns one's directory.
    fn fork_by_rollback(&mut self, history: u64) -> SimDisk {
        let copies = self.copy_disks();
        self.execute(history, &put("left", 200));
        self.settle(history);
        self.kill_all();
        for (host, copy) in self.hosts.iter_mut().zip(copies).skip(1) {
            host.node.disk = copy;
            host.node.starts_ms = self.now_ms;
        }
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
