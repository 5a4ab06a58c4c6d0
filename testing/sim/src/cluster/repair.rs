//! Members whose state, values or log are damaged, one at a time. They must repair themselves.

use bytes::Bytes;
use quorate_member::LiveValue;
use quorate_planted::without;

use super::plan::ClusterPlan;
use super::{Cluster, ClusterStats, stalls};
use crate::disk::Crash;
use crate::member::SimMember;
use crate::node::SimNode;
use crate::tally::Fault;
use crate::trace::Trace;

/// Members sometimes skip a put, so that their state diverges, while other faults are injected.
///
/// # Panics
/// If a promise is broken or a member is not repaired.
pub fn missed_put(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan, trace);
    let until = cluster.plan.faults_ms;
    let mut next_ms = 2_000;
    while cluster.now_ms < until {
        // If one of three members has diverged and another one needs a snapshot, there is no
        // majority to trust.
        if cluster.plan.members > 3 || !cluster.nodes.values().any(SimNode::is_diverging) {
            cluster.inject_faults();
        }
        cluster.let_clients_act();
        cluster.advance();
        if cluster.all_are_right() && cluster.now_ms >= next_ms {
            next_ms = cluster.now_ms + 500;
            cluster.miss_put();
        }
    }
    for node in cluster.nodes.values_mut() {
        node.member.iter_mut().for_each(SimMember::miss_nothing);
    }
    cluster.settle_and_end()
}

/// Corrupts values on members' disks and thus the log records that contain them. A restarted member
/// may find many corrupt records.
///
/// # Panics
/// If a promise is broken or a member is not repaired.
pub fn corrupt_disks(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan, trace);
    let until = cluster.plan.faults_ms;
    let mut next_ms = 2_000;
    while cluster.now_ms < until {
        cluster.step();
        if cluster.now_ms >= next_ms {
            next_ms = cluster.now_ms + 500;
            if cluster.is_intact() {
                cluster.corrupt_value();
            }
        }
    }
    cluster.settle_and_end()
}

/// A partitioned leader logs entries that no other member has, and then its log is corrupted. The
/// others are idle meanwhile, so that their log stays far shorter.
///
/// # Panics
/// If the leader is not repaired.
pub fn corrupt_leader(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = stalls::calm(plan, trace);
    let id = cluster.leader().expect("nothing went wrong");
    cluster.isolate(id);
    for _ in 0..500 {
        cluster.put_at(id);
    }
    let until = cluster.now_ms + 500;
    while cluster.now_ms < until {
        cluster.go_on_quietly();
    }
    // Only a value after the checkpoint leads to a quarantine, and some seeds have none.
    for _ in 0..200 {
        if (cluster.restarted(id)).is_some_and(|member| member.is_quarantined()) {
            break;
        }
        cluster.corrupt_value_of(id);
    }
    cluster.crash(id);
    cluster.network.heal();
    cluster.wait("a whole member", |cluster| cluster.nodes[&id].is_serving());
    cluster.settle_and_end()
}

/// A quarantined follower is the only running member with all committed entries.
///
/// # Panics
/// If no leader is elected.
pub fn quarantined_successor(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = stalls::calm(plan, trace);
    let leader = cluster.leader().expect("nothing went wrong");
    let others = [1, 2, 3].into_iter().filter(|id| *id != leader);
    let [diverged, behind] = others.collect::<Vec<_>>()[..] else {
        unreachable!("one of three leads")
    };
    cluster.miss_put_at(diverged, leader);
    cluster.wait("a quarantine", |cluster| {
        cluster.member(diverged).is_some_and(SimMember::is_quarantined)
    });
    cluster.network.cut_both((leader, behind));
    let put = cluster.put_at(leader);
    cluster.wait("a put", |cluster| cluster.outcome_of(&put).is_some());
    let ends_ms = cluster.now_ms + 60_000;
    cluster.crash_until(leader, ends_ms);
    cluster.network.heal();
    // The quarantined member may have received a snapshot just before the crash. Then it may lead.
    while cluster.leader().is_none() {
        cluster.advance();
        assert!(cluster.now_ms < ends_ms, "nobody leads");
    }
    cluster.settle_and_end()
}

/// A leader has skipped a put. As many members agree with it as disagree, and another one that
/// needs a snapshot reconnects.
///
/// # Panics
/// If the leader sends its diverged state.
pub fn diverged_leader(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let (members, behind) = (4, 4);
    let mut plan = plan.quiet();
    (plan.members, plan.sizes.recent_bytes) = (members, 0);
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(3_000);
    cluster.isolate(behind);
    cluster.run_until(stalls::SETTLED_MS);
    cluster.shorten_logs(1..behind);
    let leader = cluster.await_leader();
    let away = (1..behind).find(|id| *id != leader).expect("two others");
    cluster.miss_put_at(leader, leader);
    let back_ms = cluster.now_ms + 5_000;
    cluster.crash_until(away, back_ms);
    cluster.network.heal();
    // Members compare their states once a second.
    cluster.run_until(back_ms - 2_000);
    let before = cluster.stats.sent;
    cluster.run_until(back_ms);
    // REPAIR-3, REPAIR-4.
    assert_eq!(cluster.stats.sent, before, "a wrong state is sent");
    cluster.settle_and_end()
}

impl Cluster {
    fn corrupt_value(&mut self) {
        let awake = self.awake();
        if awake.is_empty() || !self.injects(Fault::Corruption) {
            return;
        }
        let id = *self.rng.pick(&awake);
        if self.corrupt_value_of(id) {
            self.note(format_args!("{id} has a corrupt value"));
        }
    }

    /// Corrupts a value, unless the member could not restart by itself afterwards.
    fn corrupt_value_of(&mut self, id: u64) -> bool {
        let node = self.nodes.get_mut(&id).expect("a member");
        let Some((file, before)) = node.running_mut().corrupt_value(&mut self.rng) else {
            return false;
        };
        (node.is_corrupt, node.was_corrupt) = (true, true);
        let can_restart = self.restarted(id).is_some();
        if !can_restart {
            self.nodes[&id].disk.put_file(&file, before);
        }
        can_restart
    }

    /// The member as it would start after a power failure now.
    fn restarted(&self, id: u64) -> Option<SimMember> {
        let node = &self.nodes[&id];
        let (disk, now) = (node.disk.survivors(Crash::Lost), node.now(self.now_ms));
        let opened = without(|| SimMember::open(&disk, &node.plan, now, &node.bootstrap));
        // Corruption in the last batch looks like an incomplete write.
        let opened = opened.ok().filter(|(_, found)| !found.torn);
        opened.map(|(member, _)| member)
    }

    /// Whether all corruption is repaired, also for members that restart.
    fn is_intact(&mut self) -> bool {
        let is_intact =
            |member: &SimMember| !member.is_quarantined() && member.corrupt_values().is_empty();
        self.ids().into_iter().all(|id| {
            // The process may still wait for a snapshot, or lose a repair when it restarts.
            let is_repaired = !self.nodes[&id].is_corrupt
                || (self.nodes[&id].repair_checkpoints == 0
                    && self.member(id).is_some_and(is_intact)
                    && self.restarted(id).as_ref().is_some_and(is_intact));
            if is_repaired {
                self.node(id).is_corrupt = false;
            }
            is_repaired
        })
    }

    /// Finds a value that is corrupt on this member and intact on another, and returns it with the
    /// correct data.
    pub(super) fn find_corrupt_value(&self, id: u64) -> Option<(LiveValue, Bytes)> {
        let node = &self.nodes[&id];
        let member = node.member.as_ref().filter(|_| node.is_corrupt)?;
        let others = self.nodes.keys().filter(|other| **other != id);
        let others: Vec<_> = others.filter_map(|other| self.member(*other)).collect();
        member.corrupt_values().into_iter().find_map(|live_value| {
            let value = |other: &&SimMember| other.value(&live_value);
            let data = others.iter().find_map(value)?;
            Some((live_value, data))
        })
    }

    /// Repairs values that a client might read, with data from another member.
    pub(super) fn repair_values(&mut self) {
        for id in self.awake() {
            if self.nodes[&id].is_corrupt
                && self.rng.one_in(8)
                && let Some((live_value, data)) = self.find_corrupt_value(id)
            {
                self.running(id).repair(live_value, data);
                // One checkpoint may be in progress.
                self.node(id).repair_checkpoints = 2;
            }
        }
    }

    /// Whether no member has a diverged state, or might after a restart. Two diverged members of
    /// three would be a majority.
    fn all_are_right(&mut self) -> bool {
        let last = self.ledger.last_index();
        for node in self.nodes.values_mut().filter(|node| node.is_diverging()) {
            // One checkpoint may be in progress, and two are kept.
            node.diverged_checkpoints = 3;
            node.diverged_until = last;
        }
        let is_right = |(id, node): (&u64, &SimNode)| {
            !node.may_diverge() && self.applied(*id).is_some_and(|applied| applied + 50 > last)
        };
        self.nodes.iter().all(is_right)
    }

    /// Checks whether a member that skipped a put has really diverged: the other members may have
    /// refused that put.
    pub(super) fn check_divergence(&mut self, id: u64) {
        let node = self.nodes.get_mut(&id).expect("a member");
        let member = node.member.as_mut().filter(|member| member.has_diverged);
        // The put may still wait behind a paused command.
        if let Some(member) = member.filter(|member| !member.is_paused()) {
            let applied = member.state_machine.applied().0;
            node.diverged_until = node.diverged_until.max(applied);
            let expected = self.ledger.digest_at(applied);
            let digest = member.state_machine.state().digest();
            member.has_diverged = expected.is_some_and(|expected| expected != digest);
        }
    }

    fn miss_put(&mut self) {
        let awake = self.awake();
        if awake.is_empty() {
            return;
        }
        let id = match self.leader().filter(|_| self.rng.one_in(2)) {
            Some(leader) => leader,
            None => *self.rng.pick(&awake),
        };
        if !self.injects(Fault::MissedWrite) {
            return;
        }
        self.running(id).miss_next_put();
        self.network.heal();
        self.note(format_args!("{id} will miss a put"));
    }
}
