//! A new member has less room than the voters need for the state.

use quorate_store::{MemberChange, Role};

use super::clients::put;
use super::host::{Response, url};
use super::site::{LifecycleStats, Site};
use crate::plan::Plan;
use crate::trace::Trace;

const HISTORY: u64 = 0;
const KEYS: u64 = 40;
const VALUE_BYTES: u64 = 100;
/// A quota or memory that is too small for these keys.
const SMALL_BYTES: u64 = 2_500;

#[derive(Clone, Copy, Debug)]
enum Limit {
    Quota,
    Memory,
    Disk,
}

/// A learner or a joining member has a small quota, memory or disk. In the end, either it gets
/// more, or the voters get as little.
///
/// # Panics
/// If it restricts the cluster (MAINTENANCE-3, ADMISSION-6), or is promoted at the wrong time
/// (PROMOTION-1).
pub(crate) fn small_newcomer(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan {
        segment_bytes: 64 << 10,
        checkpoint_growth: 32 << 10,
        chunk_keys: 64,
        ..Plan::draw(seed)
    };
    let mut site = Site::new(plan, [1, 3][(seed / 4 % 2) as usize], 2, trace);
    let limit = [Limit::Quota, Limit::Memory, Limit::Disk][(seed / 8 % 3) as usize];
    let role = [Role::Joining, Role::Joining, Role::Learner][(seed / 24 % 3) as usize];
    site.settle(HISTORY);
    for key in 0..KEYS {
        site.execute(HISTORY, &put(key, VALUE_BYTES));
    }
    let newcomer = site.size;
    let id = site.next_number();
    let peer_urls = vec![url(newcomer)];
    site.change(HISTORY, id, MemberChange::Add { peer_urls, role, max_learners: 1 });
    site.install_joining(newcomer, id, HISTORY, HISTORY);
    site.restart_with(newcomer, limit);
    site.wait("a start", |site| site.hosts[newcomer].is_ready());
    if let Limit::Disk = limit {
        site.fill_disk(newcomer);
    }
    // The leader reports a join after 30 s without progress.
    for key in 0..33 {
        site.write_without_restriction(key as usize % (newcomer + 1), key);
        site.run_for(1_000);
        assert!(!site.hosts[0].state().membership().is_voter(id), "PROMOTION-1: {limit:?}");
    }
    if role == Role::Learner {
        return site.end();
    }
    let leader = site.leader(HISTORY).expect("nothing disturbs the leader");
    let mut problems = site.hosts[leader].member().driver().problems().iter();
    let cause = format!("{limit:?} is too small").to_lowercase();
    assert!(problems.any(|problem| problem.cause.contains(&cause)), "the cause is not reported");
    if site.rng.one_in(2) || matches!(limit, Limit::Disk) {
        site.hosts[newcomer].node.plan.quota_bytes = None;
        site.hosts[newcomer].node.disk.set_capacity(u64::MAX);
        site.kill(newcomer, site.now_ms);
    } else {
        let voter = site.rng.below(site.size as u64) as usize;
        site.restart_with(voter, limit);
    }
    site.wait("PROMOTION-1: a vote", |site| {
        site.leader(HISTORY)
            .is_some_and(|leader| site.hosts[leader].state().membership().is_voter(id))
    });
    site.end()
}

impl Site {
    fn restart_with(&mut self, index: usize, limit: Limit) {
        self.kill(index, self.now_ms);
        if let Limit::Quota = limit {
            self.hosts[index].node.plan.quota_bytes = Some(SMALL_BYTES);
        }
        self.wait("a start", |site| site.hosts[index].process.is_some());
        // For a small disk, this delays the promotion until `fill_disk`.
        if let Limit::Memory | Limit::Disk = limit {
            self.hosts[index].member_mut().resources.state_bytes = Some(SMALL_BYTES);
        }
    }

    /// Makes the disk the only limit that a member exceeds.
    fn fill_disk(&mut self, index: usize) {
        let disk = &self.hosts[index].node.disk;
        disk.set_capacity(disk.used_bytes());
        while !self.hosts[index].member().is_low_on_space() {
            self.execute(HISTORY, &put(0, 4_000));
            self.run_for(100);
        }
        self.hosts[index].member_mut().resources.state_bytes = Some(1 << 30);
    }

    fn write_without_restriction(&mut self, index: usize, key: u64) {
        let response = self.call(index, put(key, VALUE_BYTES));
        let is_written = matches!(&response, Response::Applied(outcome) if outcome.result.is_ok());
        assert!(is_written, "ADMISSION-6: {response:?} at host {index}");
        let store = self.hosts[index].state().store();
        assert!(store.alarms().is_empty(), "MAINTENANCE-3: there is an alarm");
        assert!(store.compacted() <= 0, "MAINTENANCE-3: history is compacted");
    }
}
