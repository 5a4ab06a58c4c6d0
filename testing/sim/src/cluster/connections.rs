//! Dials between the members of a cluster. There is no handshake: `crate::lifecycle` has that.

use quorate_driver::{CONNECT_TIMEOUT_MS, Peer, Purpose};
use quorate_member::Input;
use quorate_store::command::Operation;

use super::{Cluster, ClusterPlan, ClusterStats, stalls};
use crate::network::{Dial, PendingDial};
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// Time in which writes must resume once the network works, in milliseconds.
const RESUME_MS: u64 = 5_000;
/// Time after which a member closes a silent connection, in milliseconds.
const SILENCE_MS: u64 = 3_000;

/// A firewall forgets all open connections. Later, it drops all packets for a while.
///
/// # Panics
/// If writes do not resume soon after each (DRIVER-2).
pub fn forgotten_connections(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = stalls::calm(plan, trace);
    cluster.stats.tally.add(Fault::Disconnect, 1);
    for connection in &mut cluster.network.connections {
        connection.is_forgotten = true;
    }
    cluster.write_within(SILENCE_MS + RESUME_MS);
    cluster.stats.tally.add(Fault::Partition, 1);
    for pair in [(1, 2), (1, 3), (2, 1), (2, 3), (3, 1), (3, 2)] {
        cluster.network.cut(pair, true);
    }
    let outage_ms = cluster.rng.below(20_000);
    cluster.run_until(cluster.now_ms + outage_ms);
    cluster.network.heal();
    cluster.write_within(RESUME_MS);
    cluster.settle_and_end()
}

/// A follower's write is delayed on its way to the leader, which meanwhile loses its leadership and
/// gets it back.
///
/// # Panics
/// If the write is executed although its client was told that it was not (FORWARD-1).
pub fn late_forward(mut plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    plan.is_duplex = false;
    let mut cluster = stalls::calm(plan, trace);
    let leader = cluster.leader().expect("nothing went wrong");
    let (follower, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stats.tally.add(Fault::Partition, 1);
    cluster.network.cut((follower, leader), true);
    cluster.propose(follower, &Operation::Put(workload::simple_put()));
    for (from, to) in [(leader, third), (third, leader)] {
        cluster.rest_for(400);
        cluster.input(from, Input::Transfer { member: to });
    }
    cluster.rest_for(400);
    cluster.settle_and_end()
}

impl Cluster {
    /// Writes to the leader, if there is one, until a write is acknowledged.
    fn write_within(&mut self, limit_ms: u64) {
        let (deadline_ms, mut puts) = (self.now_ms + limit_ms, Vec::new());
        while !puts.iter().any(|put| self.outcome_of(put).is_some()) {
            assert!(self.now_ms < deadline_ms, "DRIVER-2: no write within {limit_ms} ms");
            if let Some(leader) = self.leader().filter(|_| self.rng.one_in(10)) {
                puts.extend(self.propose(leader, &Operation::Put(workload::simple_put())));
            }
            self.advance();
        }
    }

    /// Tells a member, if it runs, that all others are its peers.
    pub(super) fn link(&mut self, id: u64) {
        let others = self.nodes.iter().filter(|(other, node)| **other != id && !node.is_gone);
        let peers = others.map(|(other, _)| (*other, vec![format!("m{other}")])).collect();
        if let Some(member) = &mut self.node(id).member {
            member.set_peers(peers);
        }
    }

    pub(super) fn dial(&mut self, from: u64, dial: Dial) {
        let mut due_ms = self.now_ms;
        if dial.purpose != Purpose::Probe {
            due_ms += self.rng.below(self.plan.longest_delay_ms + 1);
        }
        self.dials.push(PendingDial { from, dial, due_ms });
    }

    /// Completes dials, and delivers frames.
    pub(super) fn run_network(&mut self) {
        let mut dials = std::mem::take(&mut self.dials);
        dials.retain(|pending| pending.due_ms > self.now_ms || !self.complete_dial(pending));
        self.dials = dials;
        for connection in &mut self.network.connections {
            // A sender that has diverged recently would spread its wrong state.
            let sender = connection.state_sender();
            if sender.is_some_and(|sender| self.nodes[&sender].is_diverging()) {
                connection.reset(&mut self.rng);
            }
        }
        self.network.run(self.now_ms, &mut self.rng);
    }

    /// Returns whether the dial has ended.
    fn complete_dial(&mut self, PendingDial { from, dial, due_ms }: &PendingDial) -> bool {
        let (pair, to) = ((*from, dial.member), dial.member);
        let is_silent = !self.network.is_connected(pair) && !self.network.is_cut(pair);
        if dial.socket.is_closed() {
            // It was cancelled, or its process has died.
        } else if self.network.is_cut(pair) || self.member(to).is_none() && !is_silent {
            dial.socket.fail("connection refused");
        } else if !is_silent && self.nodes[&to].is_awake(self.now_ms) {
            let (caller, socket) = (self.peer(*from), self.network.connect(pair, dial));
            self.running(to).accept(socket, dial.remote_purpose(), caller);
            dial.socket.buffers().connected = Some(self.peer(to));
        } else if self.now_ms >= due_ms + CONNECT_TIMEOUT_MS {
            dial.socket.fail("timed out");
        } else {
            return false;
        }
        true
    }

    /// What a running member says in its hello.
    fn peer(&self, member: u64) -> Peer {
        Peer {
            member,
            incarnation: self.member(member).expect("it runs").incarnation(),
            format: self.nodes[&member].plan.max_format(),
            is_duplex: self.plan.is_duplex,
        }
    }
}
