//! Stalled disks.

use quorate_driver::Work;
use quorate_member::{HoldPurpose, Input};
use quorate_store::Role;
use quorate_store::command::Operation;

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::member::SimMember;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// Time after which a new leader may transfer the leadership, in milliseconds.
pub(super) const SETTLED_MS: u64 = 15_000;
/// Time by which a leader with a stalled disk must be replaced, in milliseconds.
const HANDED_OVER_MS: u64 = 5000;
/// Minimum time between two such transfers, in milliseconds: ten election timeouts.
const APART_MS: u64 = 10_000;

/// A cluster of three members that has run without faults for `SETTLED_MS`.
pub(super) fn calm(plan: ClusterPlan, trace: Trace) -> Cluster {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(SETTLED_MS);
    cluster
}

/// The leader's disk stalls under load, and later that of the next leader.
///
/// # Panics
/// If writes do not continue through another member, or the second transfer happens too early.
pub fn slow_disk(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let slow = cluster.leader().expect("nothing went wrong");
    let until = cluster.now_ms + 3 * HANDED_OVER_MS;
    cluster.stall(slow, until);
    cluster.run_until(cluster.now_ms + HANDED_OVER_MS);
    let next = cluster.leader().filter(|leader| *leader != slow);
    let next = next.expect("it hands over");
    assert!(cluster.running(slow).status().is_stalled, "LAG-1");
    let put = cluster.put_at(next);
    cluster.run_until(cluster.now_ms + 1000);
    // STALL-1.
    assert!(cluster.outcome_of(&put).is_some(), "writes continue");
    cluster.stall(next, until);
    cluster.run_until(cluster.now_ms + HANDED_OVER_MS / 2);
    assert_eq!(cluster.leader(), Some(next), "two hand-overs in a row");
    cluster.settle_and_end()
}

/// A leader is shut down while one of its followers does not respond.
///
/// # Panics
/// If the other follower does not take over immediately.
pub fn stopped_leader(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let leader = cluster.leader().expect("nothing went wrong");
    let now = cluster.nodes[&leader].now(cluster.now_ms);
    let member = cluster.running(leader);
    // The leader tries this member first.
    let silent = member.consensus().successors(now)[0];
    cluster.node(silent).paused_ms = cluster.now_ms + HANDED_OVER_MS;
    cluster.input(leader, Input::HandOver);
    // Otherwise the leader would stay the leader.
    cluster.run_until(cluster.now_ms + 1500);
    let next = cluster.leader().filter(|next| *next != leader);
    assert!(next.is_some(), "nobody has taken over");
    cluster.settle_and_end()
}

/// All disks stall at once.
///
/// # Panics
/// If the leader changes.
pub fn slow_disks(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let status = |cluster: &Cluster| {
        let leader = cluster.leader().expect("nothing went wrong");
        let member = cluster.member(leader).expect("it leads");
        (leader, member.status().term)
    };
    let before = status(&cluster);
    for id in [1, 2, 3] {
        cluster.stall(id, cluster.now_ms + HANDED_OVER_MS);
    }
    cluster.run_until(cluster.now_ms + 2 * HANDED_OVER_MS);
    assert_eq!(status(&cluster), before, "nobody is better off");
    cluster.settle_and_end()
}

/// The checkpoint of one member hangs while it reads the state.
///
/// # Panics
/// If that member stops purging (DRIVER-4), or does not report the checkpoint.
pub fn hung_checkpoint(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(3_000);
    cluster.hang_checkpoint(1);
    while cluster.running(1).is_purged() {
        cluster.step();
    }
    cluster.await_report(1, |problem| problem.work == Work::Checkpoint);
    cluster
        .wait("a purge (DRIVER-4)", |cluster| cluster.member(1).is_some_and(SimMember::is_purged));
    cluster.running(1).hung_work = None;
    cluster.settle_and_end()
}

/// The checkpoint of a member with little memory hangs, while clients write without a pause.
///
/// # Panics
/// If its state outgrows twice that memory (DRIVER-5).
pub fn hung_checkpoint_with_little_memory(
    plan: ClusterPlan,
    trace: Trace,
) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(3_000);
    cluster.hang_checkpoint(1);
    let used_bytes = |cluster: &mut Cluster| {
        let store = cluster.running(1).state_machine.store();
        store.live_memory_bytes() + store.history_memory_bytes()
    };
    let state_bytes = 2 * used_bytes(&mut cluster) + (32 << 10);
    cluster.running(1).resources.state_bytes = Some(state_bytes);
    let mut put = workload::simple_put();
    put.key = vec![b'k'; 1_000].into();
    for _ in 0..4 * state_bytes / 1_000 {
        cluster.execute(&Operation::Put(put.clone()));
        assert!(used_bytes(&mut cluster) < 2 * state_bytes, "DRIVER-5");
    }
    cluster.running(1).hung_work = None;
    cluster.settle_and_end()
}

/// A member needs a state while its checkpoint hangs.
///
/// # Panics
/// If it writes the checkpoint of that state before the other one has ended.
pub fn state_during_checkpoint(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let behind = 4;
    let mut plan = plan.quiet();
    (plan.members, plan.sizes.recent_bytes) = (4, 0);
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(3_000);
    cluster.hang_checkpoint(behind);
    cluster.isolate(behind);
    cluster.run_until(cluster.now_ms + SETTLED_MS);
    cluster.shorten_logs(1..behind);
    cluster.network.heal();
    cluster.run_until(cluster.now_ms + SETTLED_MS);
    cluster.running(behind).hung_work = None;
    cluster.settle_and_end()
}

/// The only voter restarts on a stalled disk, and crashes before its new term is durable.
///
/// # Panics
/// If its learner hears of that term, which the voter will use again.
pub fn unsynced_term(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = plan.quiet();
    (plan.members, plan.change_every) = (1, u64::MAX);
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(SETTLED_MS);
    cluster.add_member(1, 2, Role::Learner);
    cluster.run_until(cluster.now_ms + 8_000);
    let term = cluster.running(2).status().term;
    cluster.crash(1);
    let until = cluster.nodes[&1].starts_ms + 2_000;
    cluster.stall(1, until);
    cluster.run_until(until - 100);
    let is_unchanged = cluster.running(2).status().term == term;
    assert!(is_unchanged, "RAFT-3: a term is sent before it is durable");
    cluster.crash(1);
    cluster.settle_and_end()
}

impl Cluster {
    /// Waits until a member begins a checkpoint, and lets that hang.
    pub(super) fn hang_checkpoint(&mut self, id: u64) {
        let is_checkpoint = |hold| hold == HoldPurpose::Checkpoint;
        while !self.running(id).state_machine.holds().any(is_checkpoint) {
            self.step();
        }
        self.running(id).hung_work = Some(Work::Checkpoint);
        self.stats.tally.add(Fault::Stall, 1);
    }

    pub(super) fn run_until(&mut self, until_ms: u64) {
        while self.now_ms < until_ms {
            self.step();
        }
    }

    pub(super) fn stall(&mut self, id: u64, until_ms: u64) {
        self.note(format_args!("the disk of {id} stalls until {until_ms}"));
        self.stats.tally.add(Fault::Stall, 1);
        self.node(id).stalled_ms = until_ms;
    }

    /// Handles the report of a leader that its disk has stalled, with its successor if there is
    /// one.
    pub(super) fn see_stall(&mut self, id: u64, to: Option<u64>) {
        self.note(format_args!("the disk of {id} has stalled, {to:?} is to lead"));
        if to.is_none() {
            return;
        }
        let last = self.handed_over_ms.replace(self.now_ms);
        let apart = last.map_or(APART_MS, |last| self.now_ms - last);
        // STALL-2.
        assert!(apart >= APART_MS, "two hand-overs within {apart} ms");
    }
}
