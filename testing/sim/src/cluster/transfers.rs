//! State transfers that fail.

use bytes::Bytes;
use quorate_driver::Work;
use quorate_member::Input;
use quorate_store::Role;
use quorate_store::command::{Blob, Operation};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::member::SimMember;
use crate::network::Connection;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// The member that needs a state.
pub(super) const NEWCOMER: u64 = 4;
/// Length of the values in that state, in segments.
const STATE_SEGMENTS: u64 = 8;

/// Forty transfers to a new member break near their end, or the receiver crashes.
///
/// # Panics
/// If they fill the receiver's disk (DRIVER-3), or the leader does not report the failures.
pub fn broken_transfers(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = with_newcomer(plan, trace);
    let segment_bytes = u64::from(cluster.plan.sizes.segment_bytes);
    // A frame has 4 to 8 KiB.
    let frames = STATE_SEGMENTS * segment_bytes / (10 << 10);
    let max_bytes = (STATE_SEGMENTS + 6) * segment_bytes + cluster.plan.sizes.checkpoint_growth;
    let mut was_reported = false;
    for _ in 0..40 {
        cluster.wait("a transfer", |cluster| cluster.transfer(frames).is_some());
        let position = cluster.transfer(frames).expect("waited for");
        cluster.network.connections[position].reset(&mut cluster.rng);
        cluster.stats.tally.add(Fault::Disconnect, 1);
        if cluster.rng.one_in(4) {
            cluster.nodes[&NEWCOMER].draw_fault(&mut cluster.rng);
        } else if cluster.rng.one_in(4) {
            cluster.crash(NEWCOMER);
        }
        let used_bytes = cluster.nodes[&NEWCOMER].disk.used_bytes();
        assert!(used_bytes <= max_bytes, "DRIVER-3: {used_bytes} bytes are used");
        let leader = cluster.leader().and_then(|leader| cluster.member(leader));
        let mut problems = leader.iter().flat_map(|leader| leader.driver().problems());
        was_reported |= problems.any(|problem| problem.work == Work::SendState);
    }
    assert!(was_reported, "the failures are not reported");
    cluster.settle_and_end()
}

/// The leader's machine freezes while it sends its state.
///
/// # Panics
/// If the next leader cannot send its own state soon.
pub fn lost_sender(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = with_newcomer(plan, trace);
    cluster.wait("a transfer", |cluster| cluster.transfer(3).is_some());
    let (leader, began_ms) = (cluster.leader().expect("it sends"), cluster.now_ms);
    cluster.node(leader).paused_ms = u64::MAX;
    cluster.stats.tally.add(Fault::Pause, 1);
    cluster.wait("a state", |cluster| cluster.applied(NEWCOMER) > Some(0));
    let took_ms = cluster.now_ms - began_ms;
    assert!(took_ms < 10_000, "the state arrived after {took_ms} ms");
    cluster.settle_and_end()
}

/// The receiver stops taking frames, although it keeps its connections alive.
///
/// # Panics
/// Unless the leader reports the transfer and the purge that it blocks, and then gives it up.
pub fn hung_receiver(mut plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    // The state must not fit into the buffers of the connection.
    plan.sizes.segment_bytes = 16 << 10;
    let mut cluster = with_newcomer(plan, trace);
    cluster.wait("a transfer", |cluster| cluster.transfer(1).is_some());
    cluster.running(NEWCOMER).hung_work = Some(Work::ReceiveState);
    cluster.stats.tally.add(Fault::Stall, 1);
    let leader = cluster.leader().expect("it sends");
    let store = cluster.running(leader).state_machine.store();
    let revision = store.revision().to_wire();
    cluster.propose(leader, &Operation::Compact { revision });
    for (work, cause) in [(Work::SendState, "the receiver"), (Work::Purge, "a state transfer")] {
        cluster
            .await_report(leader, |problem| problem.work == work && problem.cause.contains(cause));
    }
    assert!(cluster.running(NEWCOMER).status().needs_state, "LAG-4");
    cluster.wait("a purge", |cluster| cluster.member(leader).is_some_and(SimMember::is_purged));
    cluster.running(NEWCOMER).hung_work = None;
    cluster.settle_and_end()
}

/// An entry cannot be applied while the member receives a state.
///
/// # Panics
/// If the member replaces its log without keeping its files (REPAIR-5).
pub(crate) fn failure_during_transfer(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = plan.quiet();
    plan.sizes.recent_bytes = 0;
    plan.sizes.segment_bytes = 8 << 10;
    plan.sizes.checkpoint_growth = 2 << 10;
    let mut cluster = Cluster::new(plan, trace);
    cluster.rest_for(3_000);
    cluster.crash_until(1, u64::MAX);
    cluster.write_large_state();
    // The others then no longer know the member's last entry, so they cannot compare it.
    for id in [2, 3] {
        cluster.crash(id);
    }
    cluster.execute(&Operation::Tick);
    cluster.node(1).starts_ms = 0;
    cluster.wait("a transfer", |cluster| {
        cluster.member(1).is_some_and(SimMember::has_received_values)
    });
    assert!(cluster.running(1).status().needs_state, "LAG-4: its old state is not served");
    let installed = cluster.stats.installed;
    cluster.input(1, Input::Stuck);
    cluster.wait("an installation", |cluster| cluster.stats.installed > installed);
    assert!(!cluster.running(1).kept_disks.is_empty(), "REPAIR-5: the files are not kept");
    cluster.settle_and_end()
}

/// A member is added, but its server does not start for a long time.
///
/// # Panics
/// Unless the leader reports the join, and stops doing so when the member has its vote.
pub fn late_newcomer(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    // The cluster refuses new members until it has been healthy for a while.
    cluster.rest_for(10_000);
    let leader = cluster.leader().expect("nothing went wrong");
    cluster.add_member(leader, NEWCOMER, Role::Joining);
    cluster.wait("a new member", |cluster| cluster.nodes.contains_key(&NEWCOMER));
    cluster.node(NEWCOMER).starts_ms = u64::MAX;
    cluster.await_report(leader, |problem| (problem.work, problem.peer) == (Work::Join, NEWCOMER));
    cluster.settle_and_end()
}

/// Three members with a large state, and a fourth that was just added.
pub(super) fn with_newcomer(plan: ClusterPlan, trace: Trace) -> Cluster {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.await_leader();
    cluster.rest_for(2_000);
    let leader = cluster.leader().expect("nothing went wrong");
    cluster.write_large_state();
    // The cluster refuses new members until it has been healthy for a while.
    cluster.rest_for(6_000);
    cluster.add_member(leader, NEWCOMER, Role::Learner);
    cluster
}

impl Cluster {
    /// Writes [`STATE_SEGMENTS`] segments of live values.
    pub(super) fn write_large_state(&mut self) {
        let value = Bytes::from(vec![7; 1 << 10]);
        for number in 0..STATE_SEGMENTS * u64::from(self.plan.sizes.segment_bytes >> 10) {
            let put = workload::put(format!("large/{number}"), Blob::new(value.clone()));
            self.execute(&Operation::Put(put));
        }
    }

    /// The position of a connection that has delivered this many frames of a state.
    fn transfer(&self, frames: u64) -> Option<usize> {
        let is_far = |connection: &Connection| {
            connection.state_sender().is_some()
                && connection.is_open()
                && connection.delivered >= frames
        };
        self.network.connections.iter().position(is_far)
    }
}
