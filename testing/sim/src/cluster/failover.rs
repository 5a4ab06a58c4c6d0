//! One member dies, freezes, flaps or has a hung disk. Clients must hardly notice.

use quorate_member::Input;
use quorate_store::command::Operation;
use quorate_store::{MemberChange, Role};

use super::stalls::{SETTLED_MS, calm};
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::member::IMPATIENT_EVERY;
use crate::tally::Fault;
use crate::trace::Trace;

/// The election timeout, in milliseconds.
const ELECTION_MS: u64 = 1_000;

/// The leader is killed or frozen while both followers have writes in flight.
///
/// # Panics
/// If a write fails, is late (RETRY-1) or overtakes another one (RETRY-2), or if the election takes
/// more than one term (SUCCESSION-2).
pub fn lost_leader(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let (leader, followers) = cluster.leader_and_followers();
    let (term, mut puts) = (cluster.running(leader).status().term, Vec::new());
    for _ in 0..10 {
        puts.extend(followers.map(|id| cluster.put_at(id)));
        cluster.advance();
    }
    let (returns_ms, is_frozen) = (cluster.now_ms + 5_000, cluster.rng.one_in(2));
    if is_frozen {
        cluster.stats.tally.add(Fault::Pause, 1);
        cluster.node(leader).paused_ms = returns_ms;
    } else {
        cluster.stats.tally.add(Fault::Crash, 1);
        cluster.crash_until(leader, returns_ms);
    }
    puts.extend(followers.map(|id| cluster.put_at(id)));
    // Simulated threads and disks take tens of milliseconds for each step.
    cluster.rest_for(ELECTION_MS + u64::from(is_frozen) * (ELECTION_MS + 200));
    puts.retain(|put| !put.counter.is_multiple_of(IMPATIENT_EVERY));
    let late = puts.iter().find(|put| cluster.outcome_of(put).is_none());
    assert_eq!(late, None, "RETRY-1: a write has failed or is late");
    for id in followers {
        let outcomes =
            (puts.iter().filter(|put| put.member == id)).filter_map(|put| cluster.outcome_of(put));
        assert!(outcomes.map(|outcome| outcome.revision).is_sorted(), "RETRY-2");
    }
    let new_term = cluster.running(followers[0]).status().term;
    assert_eq!(new_term, term + 1, "SUCCESSION-2");
    cluster.settle_and_end()
}

/// One follower loses the leader. Then each leader loses all connections for a moment, many times.
///
/// # Panics
/// If the first causes an election (SUCCESSION-1), or the second a series of them (DRIVER-6).
pub fn flapping_links(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let (leader, [follower, _]) = cluster.leader_and_followers();
    let term = cluster.running(leader).status().term;
    cluster.stats.tally.add(Fault::Partition, 1);
    cluster.network.cut_both((leader, follower));
    cluster.rest_for(3 * ELECTION_MS);
    cluster.network.heal();
    cluster.rest_for(2 * ELECTION_MS);
    assert_eq!(cluster.running(leader).status().term, term, "SUCCESSION-1");
    for _ in 0..15 {
        let (leader, _) = cluster.leader_and_followers();
        cluster.isolate(leader);
        cluster.rest_for(250);
        cluster.network.heal();
        cluster.rest_for(2 * ELECTION_MS);
    }
    let elections = cluster.running(leader).status().term - term;
    assert!(elections <= 3, "DRIVER-6: {elections} elections");
    cluster.settle_and_end()
}

/// The disk of a follower hangs in an idle cluster. The other follower is asked to stop, and to be
/// removed. Then writes continue.
///
/// # Panics
/// If either succeeds (JOIN-5), the member's clients wait for its disk (CONSENSUS-4), or it keeps
/// entries without a limit (RAFT-5, LAG-1).
pub fn hung_follower(mut plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    // While a checkpoint is due, clients do wait for the disk.
    (plan.sizes.checkpoint_growth, plan.sizes.max_unsynced_bytes) = (256 << 10, 64 << 10);
    let mut cluster = calm(plan, trace);
    cluster.rest_for(SETTLED_MS);
    let (leader, [hung, healthy]) = cluster.leader_and_followers();
    cluster.stall(hung, u64::MAX);
    let (id, change) = (healthy, MemberChange::Remove);
    cluster.propose(leader, &Operation::Member { id, change });
    cluster.input(healthy, Input::Stopping);
    cluster.rest_for(4 * ELECTION_MS);
    let voters = cluster.ledger.state().membership().voters().count();
    assert_eq!(voters, 3, "JOIN-5: the quorum needs the removed member");
    assert!(!cluster.running(healthy).consensus().may_stop(), "JOIN-5");
    assert!(cluster.running(hung).status().is_disk_hung);
    let put = cluster.put_at(hung);
    cluster.rest_for(ELECTION_MS / 2);
    assert!(cluster.outcome_of(&put).is_some(), "CONSENSUS-4");
    // Each entry counts at least 128 bytes.
    let first = cluster.running(hung).consensus().last_index();
    for _ in 0..2_000 {
        cluster.put_at(leader);
        cluster.advance();
    }
    let entries = cluster.running(hung).consensus().last_index() - first;
    assert!(entries < 1_000, "RAFT-5: {entries} entries wait");
    assert!(cluster.running(hung).status().is_stalled, "LAG-1");
    assert!(!cluster.running(healthy).status().is_stalled, "LAG-1");
    // A member that is stopping does not count as healthy.
    cluster.crash(healthy);
    cluster.settle_and_end()
}

/// The disk of the leader hangs in an idle cluster, and a follower is removed.
///
/// # Panics
/// If that succeeds, although the quorum would need the leader (JOIN-4).
pub fn removal_at_hung_leader(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let (leader, [id, _]) = cluster.leader_and_followers();
    cluster.stall(leader, u64::MAX);
    let change = MemberChange::Remove;
    cluster.propose(leader, &Operation::Member { id, change });
    cluster.rest_for(5 * ELECTION_MS);
    assert_eq!(cluster.ledger.state().membership().voters().count(), 3, "JOIN-4");
    cluster.settle_and_end()
}

/// A leader that was replaced hears from one other member.
///
/// # Panics
/// If a read misses a write of the next leader (READS-2).
pub fn read_in_minority(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    match plan.seed % 3 {
        0 => read_beside_leader(plan, trace, Role::Voter),
        1 => late_read_request(plan, trace),
        _ => read_beside_leader(plan, trace, Role::Learner),
    }
}

/// A follower's read request arrives after that follower has helped to elect another leader.
fn late_read_request(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    let (leader, [reader, other]) = cluster.leader_and_followers();
    cluster.stats.tally.add(Fault::Partition, 1);
    for id in [reader, other] {
        cluster.network.cut((leader, id), true);
        cluster.network.cut((id, leader), true);
    }
    cluster.start_read(reader);
    // Without the pause, it would step down.
    cluster.node(leader).paused_ms = u64::MAX;
    cluster.rest_for(2 * ELECTION_MS);
    cluster.put_at(reader);
    cluster.rest_for(ELECTION_MS / 2);
    cluster.node(leader).paused_ms = 0;
    cluster.start_read(leader);
    cluster.rest_for(100);
    cluster.network.heal();
    cluster.network.cut((leader, other), true);
    cluster.network.cut((other, leader), true);
    cluster.rest_for(ELECTION_MS);
    cluster.settle_and_end()
}

/// The leader is cut off together with one of five voters, or with a learner, which reads.
fn read_beside_leader(plan: ClusterPlan, trace: Trace, role: Role) -> (Trace, ClusterStats) {
    let (mut plan, has_learner) = (plan.quiet(), role == Role::Learner);
    (plan.members, plan.change_every) = (if has_learner { 3 } else { 5 }, u64::MAX);
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(5_000);
    let (leader, _) = cluster.leader_and_followers();
    if has_learner {
        cluster.add_member(leader, 4, Role::Learner);
        cluster.rest_for(SETTLED_MS);
    }
    let reader = if has_learner { 4 } else { leader % 5 + 1 };
    let mut majority = cluster.ids();
    majority.retain(|id| ![leader, reader].contains(id));
    cluster.stats.tally.add(Fault::Partition, 1);
    for id in &majority {
        cluster.network.cut_both((leader, *id));
        cluster.network.cut_both((reader, *id));
    }
    for _ in 0..30 {
        cluster.put_at(majority[0]);
        cluster.start_read(reader);
        cluster.rest_for(50);
    }
    cluster.settle_and_end()
}

impl Cluster {
    /// Waits for a leader. Also returns the two other members among the first three.
    fn leader_and_followers(&mut self) -> (u64, [u64; 2]) {
        let leader = self.await_leader();
        (leader, [leader % 3 + 1, (leader + 1) % 3 + 1])
    }
}
