//! Small sites: slow disks on all members, and members that should not lead.
//!
//! These scripts check progress, too: a leader is elected in time, is the right one, and stays.

use quorate_diagnosis::Check;
use quorate_member::Input;

use super::stalls::SETTLED_MS;
use super::{Cluster, ClusterPlan, ClusterStats, Script};
use crate::member::IMPATIENT_EVERY;
use crate::rng::Rng;
use crate::tally::Fault;
use crate::trace::Trace;

const ELECTION_MS: u64 = 1_000;
const MINUTE_MS: u64 = 60_000;
/// A finding must begin or end within this time.
const FINDING_MS: u64 = 20_000;

/// All scripts of this module.
pub(crate) const SITE_SCRIPTS: [Script; 8] = [
    slow_syncs,
    mixed_syncs,
    distant_member,
    crash_loop,
    overridden_priority,
    only_log_at_priority_zero,
    priorities_with_faults,
    reported_faults,
];

/// Members with these priorities and no clients, whose logs need no checkpoint for a long time.
fn site(plan: ClusterPlan, priorities: &[u32], trace: Trace) -> Cluster {
    let mut plan = plan.quiet();
    (plan.members, plan.longest_delay_ms) = (priorities.len() as u64, 2);
    (plan.sizes.checkpoint_growth, plan.sizes.recent_bytes) = (256 << 10, 16 << 20);
    plan.sizes.priorities = (1..).zip(priorities.iter().copied()).collect();
    let mut cluster = Cluster::new(plan, trace);
    cluster.write_for(SETTLED_MS + 3 * ELECTION_MS);
    cluster
}

/// All disks are slow. The leader is killed or frozen, or all members restart. With five members,
/// the disk of another one may hang.
///
/// # Panics
/// If there is no leader after five syncs and two election timeouts, or it does not stay.
fn slow_syncs(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut rng = Rng::new(!plan.seed);
    let priorities: Vec<_> = (0..*rng.pick(&[3, 3, 5])).map(|_| *rng.pick(&[0, 1, 1, 2])).collect();
    let (mut cluster, sync_ms) =
        (site(plan, &priorities, trace), *rng.pick(&[1_000, 2_000, 5_000]));
    let leader = cluster.await_leader();
    cluster.nodes.values_mut().for_each(|node| node.sync_ms = sync_ms);
    cluster.stats.tally.add(Fault::Stall, 1);
    cluster.write_for(3 * sync_ms + rng.below(sync_ms));
    cluster.rest_for(rng.below(2) * rng.below(4 * sync_ms));
    assert_eq!(cluster.elected(), Some(leader), "STALL-1: no disk is better");
    if priorities.len() == 5 && rng.one_in(2) {
        cluster.stall(leader % 5 + 1, u64::MAX);
    }
    match rng.below(3) {
        0 => cluster.node(leader).paused_ms = u64::MAX,
        1 => cluster.crash_until(leader, u64::MAX),
        _ => cluster.ids().into_iter().for_each(|id| cluster.crash_until(id, cluster.now_ms)),
    }
    // Of five members, a quorum may sync before the candidate. It looks hung to them, so they hold
    // a second election.
    let rounds = if priorities.len() == 5 { 2 } else { 1 };
    let timeout_ms = rounds * (5 * sync_ms + 2 * ELECTION_MS);
    let winner = cluster.await_election("ELECTION-1, ELECTION-2", timeout_ms);
    cluster.assert_leader_stays(6 * sync_ms, winner);
    cluster.end_with_fast_disks()
}

/// Some disks are fast, but the quorum needs a slow one. The leader is killed.
///
/// # Panics
/// If no leader is elected in time (ELECTION-3).
fn mixed_syncs(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut rng = Rng::new(!plan.seed);
    let size = *rng.pick(&[3, 5]);
    let mut cluster = site(plan, &vec![1; size], trace);
    let (leader, max_ms) = (cluster.await_leader(), *rng.pick(&[2_000, 5_000]));
    let mut followers = cluster.ids();
    followers.retain(|id| *id != leader);
    followers.sort_by_cached_key(|_| rng.next());
    for id in &followers[size / 2..] {
        cluster.node(*id).sync_ms = max_ms - rng.below(max_ms / 2);
    }
    cluster.stats.tally.add(Fault::Stall, 1);
    cluster.write_for(rng.below(2 * max_ms));
    cluster.crash_until(leader, u64::MAX);
    // Of five members, two fast ones remain. They can split the vote, and then depose the winner
    // with the pre-vote of a slow one that has just finished its sync.
    let rounds = if size == 5 { 2 } else { 1 };
    cluster.await_election("ELECTION-3", rounds * (5 * max_ms + 2 * ELECTION_MS));
    cluster.end_with_fast_disks()
}

/// The member with the lowest id is 80 ms away, and has priority 0. Leaders are killed.
///
/// # Panics
/// If a near member does not lead within a second, or a write at a survivor fails.
fn distant_member(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = site(plan, &[0, 1, 1], trace);
    cluster.network.lags.extend([(1, 2), (2, 1), (1, 3), (3, 1)].map(|pair| (pair, 40)));
    for _ in 0..10 {
        let leader = cluster.await_leader();
        assert_ne!(leader, 1, "PRIORITY-3");
        let survivors = [1, 5 - leader];
        let mut puts = survivors.map(|id| cluster.put_at(id)).to_vec();
        let delay_ms = cluster.rng.below(150);
        cluster.rest_for(delay_ms);
        cluster.stats.tally.add(Fault::Crash, 1);
        cluster.crash_until(leader, cluster.now_ms + 2 * ELECTION_MS);
        puts.extend(survivors.map(|id| cluster.put_at(id)));
        cluster.rest_for(ELECTION_MS);
        assert_eq!(cluster.elected(), Some(survivors[1]), "SUCCESSION-2");
        cluster.write_for(5 * ELECTION_MS);
        puts.retain(|put| !put.counter.is_multiple_of(IMPATIENT_EVERY));
        assert_eq!(puts.iter().find(|put| cluster.outcome_of(put).is_none()), None, "RETRY-1");
    }
    cluster.settle_and_end()
}

/// The preferred member crashes soon after each time that it becomes the leader. Then it is asked
/// to stop.
///
/// # Panics
/// If it leads more often than once a minute (PRIORITY-2), never again, or while it stops.
fn crash_loop(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let others = (plan.seed / 7 % 2) as u32;
    let mut cluster = site(plan, &[others, others, 2], trace);
    let mut last_ms = None;
    for _ in 0..4 {
        let deadline_ms = cluster.now_ms + MINUTE_MS + 5 * ELECTION_MS;
        while cluster.leader() != Some(3) {
            assert!(cluster.now_ms < deadline_ms, "PRIORITY-3: the preferred member does not lead");
            cluster.write_for(200);
        }
        // The first time, it may have won an election.
        let apart_ms = last_ms.flatten().map_or(MINUTE_MS, |last_ms| cluster.now_ms - last_ms);
        assert!(apart_ms + ELECTION_MS >= MINUTE_MS, "PRIORITY-2: again after {apart_ms} ms");
        last_ms = Some(last_ms.map(|_| cluster.now_ms));
        cluster.stats.tally.add(Fault::Crash, 1);
        cluster.crash_until(3, cluster.now_ms + 2 * ELECTION_MS);
    }
    cluster.write_for(4 * ELECTION_MS);
    cluster.input(3, Input::Stopping);
    let winner = cluster.await_election("a leader", ELECTION_MS);
    cluster.assert_leader_stays(MINUTE_MS + SETTLED_MS, winner);
    // A member that is stopping does not count as healthy.
    cluster.crash(3);
    cluster.settle_and_end()
}

/// An operator moves the leadership to the lowest priority, or the preferred leader's disk stalls.
///
/// # Panics
/// If priorities undo that within ten minutes (PRIORITY-1), or never.
fn overridden_priority(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = site(plan, &[0, 1, 2], trace);
    assert_eq!(cluster.leader(), Some(3), "PRIORITY-3");
    let expected = if cluster.rng.one_in(2) {
        cluster.input(3, Input::Transfer { member: 1 });
        1
    } else {
        // STALL-2.
        cluster.write_for(10 * ELECTION_MS);
        cluster.stall(3, cluster.now_ms + 4 * ELECTION_MS);
        2
    };
    cluster.write_for(5 * ELECTION_MS);
    cluster.rest_for(9 * MINUTE_MS + 45_000);
    assert_eq!(cluster.leader(), Some(expected), "PRIORITY-1");
    cluster.write_for(2 * SETTLED_MS);
    assert_eq!(cluster.leader(), Some(3), "PRIORITY-1: the pause does not end");
    cluster.settle_and_end()
}

/// The leader dies, and only the member with priority 0 has its last entries.
///
/// # Panics
/// If that member does not win, or keeps the leadership (PRIORITY-3).
fn only_log_at_priority_zero(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = site(plan, &[0, 1, 1], trace);
    // The first leader may have been chosen for its priority.
    cluster.rest_for(MINUTE_MS);
    if cluster.rng.one_in(2) {
        // The pause of the priorities is not for a member that the operator has not chosen.
        let leader = cluster.await_leader();
        cluster.input(leader, Input::Transfer { member: 5 - leader });
        cluster.write_for(2 * ELECTION_MS);
    }
    let leader = cluster.await_leader();
    cluster.stats.tally.add(Fault::Partition, 1);
    cluster.isolate(5 - leader);
    cluster.write_for(2 * ELECTION_MS);
    cluster.crash_until(leader, u64::MAX);
    cluster.network.heal();
    cluster.rest_for(4 * ELECTION_MS);
    assert_eq!(cluster.leader(), Some(5 - leader), "PRIORITY-3");
    cluster.node(leader).starts_ms = 0;
    cluster.settle_and_end()
}

/// The usual faults and membership changes, with random priorities and growing segments.
///
/// # Panics
/// If a promise is broken, or the leadership does not come to rest at the highest priority.
fn priorities_with_faults(mut plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut rng = Rng::new(!plan.seed);
    plan.sizes.priorities = (1..10).map(|id| (id, rng.below(3) as u32)).collect();
    plan.sizes.min_segment_bytes = Some(plan.sizes.segment_bytes / 4);
    (plan.transfer_every, plan.longest_delay_ms) = (0, plan.longest_delay_ms.min(100));
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(cluster.plan.faults_ms);
    cluster.settle();
    // A stalled disk may have paused the priorities.
    for _ in 0..40 {
        cluster.write_for(ELECTION_MS);
        cluster.rest_for(SETTLED_MS);
        let priority = |id| cluster.priority(id);
        let highest = cluster.ledger.state().membership().voters().map(priority).max();
        if cluster.leader().map(priority) == highest {
            let winner = cluster.await_election("a leader", ELECTION_MS);
            cluster.assert_leader_stays(SETTLED_MS, winner);
            return cluster.end();
        }
    }
    panic!("PRIORITY-3: {:?} leads", cluster.leader());
}

/// The disk of one member is slow for a while. Then all members restart, one after the other.
///
/// # Panics
/// If a member does not report such a fault in time, or reports anything else.
fn reported_faults(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = site(plan, &[1, 1, 1], trace);
    cluster.assert_findings("DIAGNOSIS-2", &[]);
    let slow = 1 + cluster.rng.below(3);
    cluster.node(slow).sync_ms = *cluster.rng.pick(&[50, 120, 250, 2_000]);
    cluster.stats.tally.add(Fault::Stall, 1);
    cluster.write_for(FINDING_MS);
    cluster.assert_findings("DIAGNOSIS-3", &[(Check::DiskLatency, slow)]);
    cluster.node(slow).sync_ms = 0;
    cluster.write_for(FINDING_MS);
    cluster.assert_findings("DIAGNOSIS-2", &[]);
    for id in cluster.ids() {
        cluster.stats.tally.add(Fault::Crash, 1);
        cluster.crash_until(id, u64::MAX);
        cluster.write_for(FINDING_MS);
        cluster.assert_findings("a missing member", &[(Check::Members, id)]);
        cluster.node(id).starts_ms = 0;
        cluster.write_for(FINDING_MS);
        cluster.assert_findings("DIAGNOSIS-2", &[]);
    }
    cluster.settle_and_end()
}

impl Cluster {
    pub(super) fn priority(&self, id: u64) -> u32 {
        self.plan.sizes.priorities.get(&id).copied().unwrap_or(1)
    }

    /// Lets time pass with a put now and then, which even a slow disk keeps up with.
    fn write_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            if let Some(leader) = self.leader() {
                self.put_at(leader);
            }
            self.rest_for((end_ms - self.now_ms).min(400));
        }
    }

    /// The leader of the newest term, once a majority follows it. It need not have committed yet.
    fn elected(&self) -> Option<u64> {
        let leader_of = |id: &u64| self.nodes[id].running().status().leader;
        let mut awake = self.awake();
        awake.retain(|id| self.nodes[id].stalled_ms < u64::MAX);
        let voters = self.ledger.state().membership().voters().count();
        let term = |id: &u64| self.nodes[id].running().status().term;
        let newest = awake.iter().map(term).max();
        awake.iter().copied().find(|id| {
            let followers = awake.iter().filter(|other| leader_of(other) == Some(*id));
            leader_of(id) == Some(*id) && Some(term(id)) == newest && followers.count() > voters / 2
        })
    }

    /// Returns the winner and its term.
    fn await_election(&mut self, rule: &str, timeout_ms: u64) -> (u64, u64) {
        let deadline_ms = self.now_ms + timeout_ms;
        loop {
            if let Some(id) = self.elected() {
                return (id, self.running(id).status().term);
            }
            assert!(self.now_ms < deadline_ms, "{rule}: no leader after {timeout_ms} ms");
            self.advance();
        }
    }

    fn assert_leader_stays(&mut self, ms: u64, (id, term): (u64, u64)) {
        self.write_for(ms);
        assert_eq!((self.leader(), self.running(id).status().term), (Some(id), term), "P10");
    }

    fn end_with_fast_disks(mut self) -> (Trace, ClusterStats) {
        for node in self.nodes.values_mut() {
            (node.sync_ms, node.paused_ms, node.stalled_ms, node.starts_ms) = (0, 0, 0, 0);
        }
        self.settle_and_end()
    }
}
