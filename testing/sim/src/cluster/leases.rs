//! Checks of leases in a cluster (P5).

use quorate_member::Renewal;
use quorate_store::{AlarmBy, Operation};

use super::stalls::calm;
use super::{Cluster, ClusterPlan, ClusterStats, RenewalRequest};
use crate::tally::Fault;
use crate::trace::Trace;

/// A lease that is never renewed. Clients use other ids.
const ABANDONED: i64 = 99;
const ABANDONED_S: i64 = 20;
/// How much a leader change may extend it, in milliseconds: half its TTL, and two election timeouts
/// during which the new leader waits for the old one.
const CHANGE_MS: u64 = 10_000 + 2000;
/// Allowance for a tick, a log entry, and clocks that are 1 % slow, in milliseconds.
const LATE_MS: u64 = 1500;

/// The leader changes while a lease is alive.
///
/// # Panics
/// If the lease expires too early or too late.
pub fn lease_at_failover(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    match plan.seed % 3 {
        0 => abandoned_lease(plan, trace),
        1 => late_renewal(plan, trace),
        _ => delayed_frames(plan, trace),
    }
}

/// The frames to the leader take longer and longer. Then it is cut off, but still receives those
/// that are in flight, and renews a lease if it may (CONTACT-1).
fn delayed_frames(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    cluster.execute(&Operation::LeaseGrant { id: ABANDONED, ttl_s: 10 });
    let leader = cluster.await_leader();
    cluster.stats.tally.add(Fault::Partition, 1);
    for step in 0..65 {
        let (to_leader_ms, from_leader_ms) =
            if step <= 40 { (100 * step, 0) } else { (9_000, 9_000) };
        for id in cluster.ids() {
            let lags = [((id, leader), to_leader_ms), ((leader, id), from_leader_ms)];
            cluster.network.lags.extend(lags);
        }
        let sent_ms = cluster.now_ms;
        cluster.renew_now(leader, RenewalRequest { lease: ABANDONED, sent_ms });
        cluster.rest_for(200);
    }
    cluster.network.lags.clear();
    cluster.execute(&Operation::LeaseRevoke { id: ABANDONED });
    cluster.rest_for(9_000);
    cluster.settle_and_end()
}

/// The leader hangs shortly before a lease ends. Either its holder renews it at the next leader, or
/// each further leader crashes, too (LEASECLOCK-4).
fn late_renewal(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let is_alive = |cluster: &Cluster| cluster.ledger.model.leases.contains_key(&ABANDONED);
    let grant = Operation::LeaseGrant { id: ABANDONED, ttl_s: 10 };
    cluster.execute(&grant);
    // The workload's last requests may have raised an alarm.
    if !is_alive(&cluster) {
        for alarm in cluster.ledger.model.alarms.clone().into_keys() {
            cluster.execute(&Operation::Alarm { alarm, raise: false, by: AlarmBy::Client });
        }
        cluster.execute(&grant);
    }
    assert!(is_alive(&cluster), "the lease was not granted");
    cluster.rest_for(9_200);
    let hung = cluster.await_leader();
    cluster.stats.tally.add(Fault::Pause, 1);
    cluster.node(hung).paused_ms = cluster.now_ms + 2_000;
    cluster.rest_for(2_500);
    assert!(is_alive(&cluster), "P5, LEASECLOCK-4: the lease has not outlived the election");
    let is_renewed = cluster.rng.one_in(2);
    if is_renewed {
        cluster.execute(&Operation::LeaseRenew { id: ABANDONED });
    }
    for _ in 0..3 {
        let leader = cluster.await_leader();
        cluster.crash_until(leader, cluster.now_ms + 500);
        cluster.rest_for(1_500);
    }
    assert_eq!(is_alive(&cluster), is_renewed, "P5, LEASECLOCK-4");
    cluster.execute(&Operation::LeaseRevoke { id: ABANDONED });
    cluster.settle_and_end()
}

/// Grants a lease that is never renewed, and crashes the leader or all members. It must expire in
/// time.
fn abandoned_lease(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    let granted = |cluster: &Cluster| cluster.ledger.model.leases.contains_key(&ABANDONED);
    while !granted(&cluster) {
        cluster.step();
        if let Some(leader) = cluster.leader().filter(|_| cluster.rng.one_in(100)) {
            let (id, ttl_s) = (ABANDONED, ABANDONED_S);
            cluster.propose(leader, &Operation::LeaseGrant { id, ttl_s });
        }
    }
    let mut latest_ms = cluster.now_ms + ABANDONED_S as u64 * 1000 + LATE_MS;
    let mut change_ms = cluster.now_ms + cluster.rng.below(ABANDONED_S as u64 * 1000);
    while granted(&cluster) {
        let before_ms = cluster.now_ms;
        cluster.step();
        match cluster.leader() {
            // Without a leader, no lease can expire.
            None => latest_ms += cluster.now_ms - before_ms,
            Some(leader) if cluster.now_ms >= change_ms => {
                latest_ms += CHANGE_MS;
                change_ms = u64::MAX;
                let all = cluster.rng.one_in(3);
                let mut crashes = cluster.ids();
                crashes.retain(|id| all || *id == leader);
                crashes.into_iter().for_each(|id| cluster.crash(id));
            }
            Some(_) => {}
        }
        let late_ms = cluster.now_ms.saturating_sub(latest_ms);
        assert!(late_ms == 0, "P5: the abandoned lease is late");
    }
    cluster.end()
}

impl Cluster {
    /// Asks a member to renew a lease. Returns whether it did.
    pub(super) fn renew_now(&mut self, id: u64, renewal: RenewalRequest) -> bool {
        let now = self.nodes[&id].now(self.now_ms);
        let member = self.running(id);
        let applied = member.state_machine.applied().0;
        if !member.consensus().leads_at(now) {
            return false;
        }
        let lease = renewal.lease;
        match member.renew(now, lease) {
            Renewal::Done { .. } => {}
            Renewal::ByLog => {
                self.propose(id, &Operation::LeaseRenew { id: lease });
                return false;
            }
            Renewal::Unknown => return false,
        }
        self.note(format_args!("{id} renews lease {lease}"));
        // A former leader may still know an older lease with this id, which has expired since.
        let granted = self.granted.get(&lease);
        let is_this = granted.is_some_and(|index| *index <= applied);
        if is_this && let Some(lease) = self.ledger.model.leases.get_mut(&lease) {
            lease.renewed(renewal.sent_ms);
        }
        true
    }

    /// Checks that the newest leader would not expire any lease early. This runs on every turn,
    /// because the next renewal would hide a renewal that the leader has missed.
    pub(super) fn check_leases(&mut self, id: u64) {
        let node = &self.nodes[&id];
        let Some(member) = node.member.as_ref().filter(|member| member.leads()) else {
            return;
        };
        let term = member.status().term;
        self.newest_lead = self.newest_lead.max(term);
        let has_all = member.state_machine.applied().0 == self.ledger.last_index();
        if term < self.newest_lead || !has_all {
            return;
        }
        for (id, lease) in &self.ledger.model.leases {
            let left = member.consensus().lease_left(node.now(self.now_ms), *id);
            // A state that has diverged may have other leases than the model.
            if left.is_none() && node.is_diverging() {
                continue;
            }
            let left_ms = left.expect("it has applied the grant").left_ms;
            // Its clock may be 1 % slow.
            let ends = self.now_ms + left_ms + left_ms / 90 + 1;
            let early_ms = lease.ends.saturating_sub(ends);
            assert!(early_ms == 0, "P5: lease {id} would end {early_ms} ms early");
        }
    }
}
