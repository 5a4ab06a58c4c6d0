//! The members that a rescue has missed come back (HANDSHAKE-5, HANDSHAKE-6).
//!
//! Two of three members lose power, perhaps with writes that the third lacks. The third is rescued.
//! The two then return while it can be reached, or after they have elected a leader without it.

use quorate_member::startup::Obstacle;
use quorate_rescue::{Options, Refusal};

use super::disaster::put;
use super::host::{Fate, NEVER, url};
use super::promise::{Promise, keys_of};
use super::site::{LifecycleStats, Site};
use crate::disk::{Crash, SimDisk};
use crate::plan::Plan;
use crate::trace::Trace;

/// # Panics
/// If the members that return accept a write beside a rescued one that they can reach, stop
/// although they have a leader or are unrelated, or give up their writes without a word.
pub fn return_after_rescue(seed: u64, trace: Trace) -> LifecycleStats {
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, 3, 20, trace);
    site.promise = Some(Promise::default());
    let history = site.form_cluster(seed.is_multiple_of(2));
    site.hosts.iter_mut().for_each(|host| host.fate = Fate::MayStop);
    if site.rng.one_in(2) {
        site.kill(0, NEVER);
        site.execute(history, &put("late", 200));
    }
    (0..3).for_each(|index| site.kill(index, NEVER));
    let options = site.draw_options();
    site.rescue_first_host(&options);
    match seed / 2 % 4 {
        0 => site.return_with_leader(),
        1 => site.return_beside_stranger(),
        _ => site.return_beside_rescued(),
    }
    site.stats.tally.ms = site.now_ms;
    site.stats
}

/// Machines return with earlier disks, or the operator returns to the data in the backup.
///
/// # Panics
/// If a branch stops a member, undo reads another timeline's writes (FOLDER-6), a rescue drops
/// recorded writes in silence (RESCUE-9), or a replaced machine blocks a restore (FOLDER-2).
pub fn return_to_earlier_state(seed: u64, trace: Trace) -> LifecycleStats {
    let mut site = Site::new(Plan { chunk_keys: 16, ..Plan::draw(seed) }, 3, 20, trace);
    site.promise = Some(Promise::default());
    let has_join = site.rng.one_in(2);
    site.form_cluster(has_join);
    site.back_up_leader(&site.cluster_hosts());
    match seed % 4 {
        0 => site.roll_back_all(),
        1 => site.rescue_with_hidden_uploads(),
        2 => site.boot_replaced_machines(),
        _ => (0..1 + site.rng.below(2)).for_each(|_| site.go_back()),
    }
    site.stats.tally.ms = site.now_ms;
    site.stats
}

impl Site {
    /// The operator may choose the jump, and pass a copy of a lost directory, or a wrong one.
    fn draw_options(&mut self) -> Options {
        let mut options = Options::default();
        if self.rng.one_in(3) {
            options.bump_revision = Some(1_000 + self.rng.below(1_000));
        }
        if self.rng.one_in(3) {
            options.from = vec!["copy".to_owned()];
            self.given = vec![("copy".to_owned(), SimDisk::new())];
            assert!(self.rescue(0, &options).is_err(), "RESCUE-8: a source has no data");
            self.given[0].1 = self.hosts[1].node.disk.survivors(Crash::Clean);
        }
        options
    }

    fn rescue_first_host(&mut self, options: &Options) {
        let revision = |site: &Self, disk: &SimDisk| {
            site.read_state(&disk.survivors(Crash::Clean)).store().revision().get()
        };
        let before = revision(self, &self.hosts[0].node.disk);
        let mut options = options.clone();
        loop {
            let Ok(outcome) = self.rescue(0, &options) else { continue };
            match (&outcome.cluster, &outcome.plan.refusal) {
                (Some(cluster), _) => {
                    // The rescue also applies the last entries, which were not known as committed.
                    let is_obeyed = |bump| cluster.revision <= before + bump + 10;
                    assert!(options.bump_revision.is_none_or(is_obeyed), "RESCUE-5: {cluster:?}");
                    break;
                }
                // An attempt that was killed may have served.
                (None, Some(Refusal::ReusedRevisions(_))) => options.bump_revision = None,
                (None, refusal) => {
                    assert_eq!(*refusal, None, "P11");
                    options = outcome.next_options(&options);
                }
            }
        }
        self.wait("the rescued member", |site| site.hosts[0].is_ready());
        // The operator needs the space, or tidies up.
        if self.rng.one_in(2) {
            self.hosts[0].moved.clear();
            self.kill(0, self.now_ms);
            self.wait("the rescued member", |site| site.hosts[0].is_ready());
        }
    }

    /// Whether a host runs a member of another cluster than the rescued one.
    fn runs_old_member(&self, index: usize) -> bool {
        let rescued = self.hosts[0].identity().cluster;
        self.hosts[index].process.as_ref().is_some_and(|one| one.identity.cluster != rescued)
    }

    /// At least the second of the two reaches the rescued member, within its election timeout.
    fn return_beside_rescued(&mut self) {
        let old_keys = [1, 2].map(|index| self.keys_on(&self.hosts[index].node.disk, true));
        let keys = keys_of(&self.hosts[0].member().state_machine);
        self.slow_host = Some(0);
        if self.rng.one_in(2) {
            self.cut(0, 1);
        }
        self.hosts[1].node.starts_ms = self.now_ms + self.rng.below(500);
        self.hosts[2].node.starts_ms = self.now_ms + 500 + self.rng.below(3_000);
        for round in 0..1_000 {
            self.step();
            if round == 500 {
                self.cuts.clear();
            }
            let leads = |index| self.runs_old_member(index) && self.hosts[index].member().leads();
            assert!(!leads(1) && !leads(2), "HANDSHAKE-6: the old members have elected a leader");
        }
        for (index, old_keys) in [1, 2].into_iter().zip(old_keys) {
            assert!(!self.runs_old_member(index), "HANDSHAKE-5: host {index} keeps running");
            let is_reported = matches!(&self.hosts[index].obstacle,
                Some(Obstacle::Fence(fence)) if fence.report_url == Some(url(0)));
            let missing = &old_keys - &keys;
            assert!(missing.is_empty() || is_reported, "P11: host {index} hides {missing:?}");
        }
        // A rescue can still choose their writes.
        let leader = self.operate(vec![0, 1, 2], false);
        self.check_promise(leader);
    }

    /// They work before they meet the rescued member, so only the operator may stop them.
    fn return_with_leader(&mut self) {
        for index in [1, 2] {
            self.cut(0, index);
            self.hosts[index].node.starts_ms = self.now_ms;
        }
        self.wait("the old side", |site| site.hosts[1..3].iter().all(|host| host.is_ready()));
        self.write_for(2_000);
        self.cuts.clear();
        self.write_for(5_000);
        // Both sides report two timelines, so the operator may begin on the rescued one.
        let mut servers = vec![0, 1, 2];
        if self.rng.one_in(2) {
            self.follow(0, Options::default(), &mut servers);
        }
        let leader = self.operate(servers, false);
        self.check_promise(leader);
    }

    /// The first address now has a server that was rescued from another cluster with these
    /// settings.
    fn return_beside_stranger(&mut self) {
        if self.hosts[0].server.is_some() {
            return self.return_beside_rescued();
        }
        self.kill(0, NEVER);
        let rescued = std::mem::take(&mut self.hosts[0].node.disk);
        (0..3).for_each(|index| self.install_initial(index, 1));
        self.promise = None;
        self.settle(1);
        self.install(0, rescued, 2);
        self.run_for(1_000);
        [1, 2].into_iter().for_each(|index| self.kill(index, self.now_ms));
        self.settle(1);
        self.count("meets a rescued stranger");
    }
}
