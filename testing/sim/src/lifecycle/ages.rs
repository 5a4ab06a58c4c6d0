//! History ages while the members restart again and again.

use std::time::Duration;

use quorate_store::Revision;

use super::clients::put;
use super::host::{NEVER, Response};
use super::site::{LifecycleStats, Site};
use crate::plan::Plan;
use crate::trace::Trace;

const HISTORY: u64 = 0;
const RETENTION_MS: u64 = 8_000;
/// The age by which history must be compacted: the retention, one period, and a margin.
const MAX_AGE_MS: u64 = 2 * RETENTION_MS + 5_000;
/// The time that a restart may lose, because it was not logged yet.
const UNLOGGED_MS: u64 = RETENTION_MS / 10 + 200;
const IDLE_ROUND_MS: u64 = 6_000;
const QUOTA_BYTES: u64 = 64 << 10;

/// An acknowledged write.
struct Write {
    revision: Revision,
    sent_ms: u64,
    /// The time for which the cluster has served since, without that lost in restarts.
    served_ms: u64,
}

/// No member runs for as long as the retention. Some stay down for a while, and may then receive a
/// state. Clients write in the first rounds, and then the cluster is idle.
///
/// # Panics
/// If history is compacted before the end of its retention (AGES-1), or long after it.
pub(crate) fn retention_with_restarts(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan {
        retention: Some(Duration::from_millis(RETENTION_MS)),
        recent_bytes: 0,
        checkpoint_growth: 2 << 10,
        chunk_keys: 64,
        ..Plan::draw(seed)
    };
    let mut site = Site::new(plan, [1, 3][(seed / 4 % 2) as usize], 2, trace);
    site.settle(HISTORY);
    let mut writes = Vec::new();
    for _ in 0..5 {
        let end_ms = site.now_ms + 3_000 + site.rng.below(2_000);
        while site.now_ms < end_ms {
            let sent_ms = site.now_ms;
            let revision = site.execute(HISTORY, &put(0, 400)).revision;
            writes.push(Write { revision, sent_ms, served_ms: 0 });
            site.serve(200, &mut writes);
        }
        site.restart_all();
    }
    let mut oldest = Revision::ZERO;
    while writes.last().is_some_and(|last| last.served_ms < MAX_AGE_MS) {
        site.serve(IDLE_ROUND_MS, &mut writes);
        // After a compaction, the leader logs no time until the next period.
        let lost_ms = if site.oldest_revision() > oldest { IDLE_ROUND_MS } else { UNLOGGED_MS };
        oldest = site.oldest_revision();
        site.restart_all();
        for write in &mut writes {
            write.served_ms = write.served_ms.saturating_sub(lost_ms);
        }
    }
    site.end()
}

/// History nearly fills the quota. The cluster is then idle for over a minute, but no member runs
/// for that long.
///
/// # Panics
/// If the history is not compacted when the writes resume (QUOTA-2).
pub(crate) fn full_quota_after_restarts(seed: u64, trace: Trace) -> LifecycleStats {
    let plan = Plan {
        segment_bytes: 32 << 10,
        chunk_keys: 64,
        quota_bytes: Some(QUOTA_BYTES),
        compacts_for_quota: true,
        ..Plan::draw(seed)
    };
    let mut site = Site::new(plan, [1, 3][(seed / 4 % 2) as usize], 2, trace);
    site.settle(HISTORY);
    let value_bytes = QUOTA_BYTES / 50;
    for _ in 0..45 {
        site.execute(HISTORY, &put(0, value_bytes));
    }
    for _ in 0..4 {
        site.run_for(25_000);
        site.restart_all();
    }
    // These writes exceed the quota and its reserve.
    for _ in 0..30 {
        let leader = site.leader(HISTORY).expect("nothing disturbs the leader");
        let response = site.call(leader, put(0, value_bytes));
        let is_written = matches!(&response, Response::Applied(outcome) if outcome.result.is_ok());
        assert!(is_written, "QUOTA-2: {response:?}, although the history is old");
        site.run_for(100);
    }
    site.end()
}

impl Site {
    /// Restarts all members at once. One of three may stay down until the next call.
    fn restart_all(&mut self) {
        for index in 0..self.size {
            self.kill(index, self.now_ms);
        }
        if self.size > 1 && self.rng.one_in(2) {
            let index = self.rng.below(self.size as u64) as usize;
            self.hosts[index].node.starts_ms = NEVER;
        }
        self.wait("a restart", |site| {
            site.leader(HISTORY).is_some_and(|leader| site.hosts[leader].is_ready())
        });
    }

    fn oldest_revision(&self) -> Revision {
        let members = self.hosts.iter().flat_map(|host| &host.node.member);
        members.map(|member| member.state_machine.store().oldest()).max().expect("a member runs")
    }

    /// Lets `ms` pass, and compares the leader's history with the ages of `writes`.
    fn serve(&mut self, ms: u64, writes: &mut [Write]) {
        for _ in 0..ms / 200 {
            self.run_for(200);
            let Some(leader) = self.leader(HISTORY) else {
                continue;
            };
            let oldest = self.hosts[leader].state().store().oldest();
            for write in writes.iter_mut() {
                write.served_ms += 200;
                let revision = write.revision;
                if oldest >= revision {
                    let age_ms = self.now_ms - write.sent_ms;
                    assert!(age_ms >= RETENTION_MS, "AGES-1: {revision:?} is {age_ms} ms old");
                } else {
                    assert!(write.served_ms < MAX_AGE_MS, "{revision:?} is not compacted");
                }
            }
        }
    }
}
