//! Fault injection: crashes, disk faults, pauses, clock jumps and network faults.

use std::ops::Range;

use quorate_store::command::Operation;
use quorate_store::{MemberChange, Role};

use super::stalls::{SETTLED_MS, calm};
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::tally::Fault;
use crate::trace::Trace;

/// How long a removed member keeps running, in milliseconds, as in `quorate_member`.
const REMOVED_MS: u64 = 1_000;

/// One of two members is removed and stops permanently. Then the power fails before the next write.
///
/// # Panics
/// If the other member does not become the leader.
pub fn last_of_two(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = quiet_pair(plan, trace);
    let leader = cluster.leader().expect("nothing went wrong");
    let (id, change) = (*cluster.rng.pick(&[1, 2]), MemberChange::Remove);
    cluster.propose(leader, &Operation::Member { id, change });
    cluster.wait("a removal", |cluster| cluster.nodes[&id].removed_index.is_some());
    cluster.rest_for(REMOVED_MS);
    cluster.node(id).is_gone = true;
    cluster.crash(id);
    cluster.crash(3 - id);
    cluster.settle_and_end()
}

/// A third member is promoted. Then the power fails everywhere before the next write, and one of
/// the first two members does not restart.
///
/// # Panics
/// If the other two do not elect a leader.
pub fn third_of_three(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = quiet_pair(plan, trace);
    let leader = cluster.leader().expect("nothing went wrong");
    cluster.add_member(leader, 3, Role::Joining);
    cluster
        .wait("three voters", |cluster| cluster.ledger.state().membership().voters().count() == 3);
    cluster.rest_for(1_000);
    let gone = *cluster.rng.pick(&[1, 2]);
    for id in [1, 2, 3] {
        cluster.crash(id);
    }
    let back_ms = cluster.now_ms + 60_000;
    cluster.node(gone).starts_ms = back_ms;
    while cluster.leader().is_none() {
        cluster.advance();
        assert!(cluster.now_ms < back_ms, "two of three have no leader");
    }
    cluster.settle_and_end()
}

/// A leader that is cut off is asked for ten changes of the members at once.
///
/// # Panics
/// If it logs the second before the first is applied (RAFT-4).
pub fn concurrent_changes(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = calm(plan, trace);
    cluster.rest_for(SETTLED_MS);
    let leader = cluster.leader().expect("nothing went wrong");
    let before = cluster.running(leader).consensus().last_index();
    cluster.isolate(leader);
    cluster.stats.tally.add(Fault::Partition, 1);
    for _ in 0..10 {
        let (id, change) = (leader, MemberChange::Promote);
        cluster.propose(leader, &Operation::Member { id, change });
    }
    while cluster.running(leader).consensus().last_index() == before {
        cluster.advance();
    }
    let entries = cluster.running(leader).consensus().last_index() - before;
    // The leader may add an entry of its own, for a lease.
    assert!(entries < 10, "RAFT-4: several changes are in flight");
    cluster.settle_and_end()
}

/// Two members without clients: nothing is written any more.
fn quiet_pair(plan: ClusterPlan, trace: Trace) -> Cluster {
    let mut plan = plan.quiet();
    plan.members = 2;
    let mut cluster = Cluster::new(plan, trace);
    cluster.run_until(SETTLED_MS);
    // The last lease expires during this time.
    cluster.rest_for(SETTLED_MS);
    cluster
}

impl Cluster {
    /// Proposes a new member, whose id must be the next unused one.
    pub(super) fn add_member(&mut self, leader: u64, id: u64, role: Role) {
        let change = MemberChange::Add {
            peer_urls: vec![format!("http://m{id}:2380")],
            role,
            max_learners: 1,
        };
        self.next_id = id + 1;
        self.propose(leader, &Operation::Member { id, change });
    }

    /// Kills a member, which stays down until a time or until the run settles.
    pub(super) fn crash_until(&mut self, id: u64, starts_ms: u64) {
        self.crash(id);
        self.node(id).starts_ms = starts_ms;
    }

    /// Restarts members one by one. Each then has only the part of the log that its checkpoint
    /// needs.
    pub(super) fn shorten_logs(&mut self, ids: Range<u64>) {
        for id in ids {
            self.crash(id);
            self.run_until(self.now_ms + 6_000);
        }
    }

    pub(super) fn rest_for(&mut self, ms: u64) {
        let until = self.now_ms + ms;
        while self.now_ms < until {
            self.advance();
        }
    }

    pub(super) fn inject_faults(&mut self) {
        self.stop_removed();
        let calm = self.plan.calm;
        if calm == 0 || !self.rng.one_in(calm) {
            return;
        }
        let ids = self.ids();
        let id = match self.leader().filter(|_| self.rng.one_in(3)) {
            Some(leader) => leader,
            None => *self.rng.pick(&ids),
        };
        if self.plan.hunts_leader {
            return self.hunt_leader();
        }
        let is_up = self.nodes[&id].member.is_some();
        let choice = self.rng.below(13);
        let fault = match choice {
            0 => Fault::Crash,
            1 => Fault::Disk,
            2 => Fault::Pause,
            3 => Fault::Clock,
            4..=6 => Fault::Partition,
            12 => Fault::Stall,
            _ => Fault::Disconnect,
        };
        let affects_time = matches!(fault, Fault::Pause | Fault::Clock);
        let is_possible = (is_up || choice > 1) && (!affects_time || self.plan.odd_clocks);
        if !is_possible {
            return;
        }
        if (7..=9).contains(&choice) {
            self.note(format_args!("healed"));
            return self.network.heal();
        }
        if !self.injects(fault) {
            return;
        }
        match fault {
            Fault::Crash => self.crash(id),
            Fault::Disk => self.nodes[&id].draw_fault(&mut self.rng),
            Fault::Pause => {
                let until = self.now_ms + self.rng.below(4000);
                self.note(format_args!("{id} stops until {until}"));
                self.node(id).paused_ms = until;
            }
            Fault::Clock => {
                let ms = self.rng.below(100_000_000);
                self.node(id).jump_wall(ms);
            }
            Fault::Stall => {
                let until = self.now_ms + self.rng.below(6000);
                self.stall(id, until);
            }
            Fault::Partition => self.partition(id, &ids),
            _ => {
                let other = *self.rng.pick(&ids);
                let is_silent = self.rng.one_in(4);
                self.note(format_args!("{id} loses {other}, silent {is_silent}"));
                let connections = self.network.connections.iter_mut();
                for connection in connections.filter(|open| open.pair == (id, other)) {
                    if is_silent {
                        connection.is_forgotten = true;
                    } else {
                        connection.reset(&mut self.rng);
                    }
                }
            }
        }
    }

    /// Pauses the leader for a long time, or partitions it, which it does not notice immediately.
    fn hunt_leader(&mut self) {
        let Some(leader) = self.leader() else {
            return self.network.heal();
        };
        if self.rng.one_in(2) {
            if self.injects(Fault::Pause) {
                let until = self.now_ms + 2000 + self.rng.below(7000);
                self.node(leader).paused_ms = until;
            }
            return;
        }
        if self.injects(Fault::Partition) {
            self.isolate(leader);
        }
    }

    pub(super) fn isolate(&mut self, id: u64) {
        for other in self.nodes.keys() {
            self.network.cut_both((id, *other));
        }
    }

    fn partition(&mut self, id: u64, ids: &[u64]) {
        let silent = self.rng.one_in(2);
        let shape = self.rng.below(6);
        let others: Vec<u64> = ids.iter().copied().filter(|other| *other != id).collect();
        let mut pairs = Vec::new();
        match shape {
            // Isolate the member.
            0 | 1 => pairs.extend(others.iter().flat_map(|o| [(id, *o), (*o, id)])),
            // In one direction only.
            2 => pairs.extend(others.iter().map(|o| (id, *o))),
            3 => pairs.extend(others.iter().map(|o| (*o, id))),
            // A single link: other members still reach both ends.
            4 => {
                if !others.is_empty() {
                    let other = *self.rng.pick(&others);
                    pairs.extend([(id, other), (other, id)]);
                }
            }
            // Split the cluster in two.
            _ => {
                let sides: Vec<_> = ids.iter().map(|id| (*id, self.rng.one_in(2))).collect();
                for (from, side) in &sides {
                    let others = sides.iter().filter(|(_, other)| side != other);
                    pairs.extend(others.map(|(to, _)| (*from, *to)));
                }
            }
        }
        self.note(format_args!("cut {pairs:?}, silent {silent}"));
        for pair in pairs {
            self.network.cut(pair, silent);
        }
    }

    /// Keeps a removed member running until all voters know of the removal, because they may need
    /// its vote. Some time later, it stops permanently.
    pub(super) fn stop_removed(&mut self) {
        let voters: Vec<u64> = self.ledger.state().membership().voters().collect();
        // A member with a stalled disk may forget the removal in a crash.
        let known = voters.iter().map(|id| match &self.nodes[id] {
            node if node.stalled_ms > self.now_ms => 0,
            node => node.applied,
        });
        let known = known.min().unwrap_or(0);
        let mut here = Vec::new();
        for (id, node) in &mut self.nodes {
            let is_known = node.removed_index.is_some_and(|index| index <= known);
            let since = node.known_ms.filter(|_| is_known);
            node.known_ms = is_known.then_some(since.unwrap_or(self.now_ms));
            // By then the voters have the new commit index on disk.
            let long = node.known_ms.is_some_and(|ms| ms + 500 < self.now_ms);
            if long && !node.is_gone {
                here.push(*id);
            }
        }
        for id in here {
            if self.rng.one_in(300) {
                if self.member(id).is_some() {
                    self.crash(id);
                }
                self.node(id).is_gone = true;
            }
        }
    }
}
