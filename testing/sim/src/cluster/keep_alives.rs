//! Keep-alive streams, checked against the model (P5).
//!
//! One client renews many leases at once. Others send bursts for leases that are just being granted
//! or revoked, stop reading, and run into errors. With an even seed, there is a single member, and
//! the first client is so late that each renewal needs the log; none of its leases may expire. With
//! an odd seed, the clients use any member of a cluster with faults.

mod client;

use quorate_member::{Input, LeaseQuery};
use quorate_store::command::Operation;
use quorate_stream::{KeepAliveLimits, RenewalBatch};

use super::lease_calls::LeaseCalls;
use super::{Cluster, ClusterPlan};
use crate::rng::Rng;
use crate::tally::Fault;
use crate::trace::Trace;
use client::Client;
pub use client::KeepAliveStats;

/// The first client's leases fit into this many times the limits of a stream.
const MAX_WAVES: u64 = 4;
/// The ids of the other clients' leases start here.
const OTHER_LEASES: i64 = 1_000;
/// The longest step of a cluster, in milliseconds.
const STEP_MS: u64 = 12;

/// Runs one seed, and returns how often each path was taken.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn keep_alive_streams(seed: u64, trace: Trace) -> KeepAliveStats {
    let mut world = World::new(seed, trace);
    let (count, ttl_s, cluster) = (world.leases, world.ttl_s, &mut world.cluster);
    let leader = cluster.await_leader();
    if !cluster.rng.one_in(4) {
        // Until the log has this format, each renewal is an entry of its own.
        cluster.propose(leader, &Operation::LeaseRenewBatch { ids: vec![1] });
    }
    for id in 1..=count {
        cluster.propose(leader, &Operation::LeaseGrant { id, ttl_s });
    }
    let is_alone = cluster.plan.members == 1;
    for _ in 0..if is_alone { 3 } else { 8 } {
        // After half of its TTL, a lease can be renewed only through the log (LEASECLOCK-1).
        let rng = &mut world.cluster.rng;
        let per_mille = 700 - rng.below(if is_alone { 50 } else { 600 });
        let renews_ms = world.cluster.now_ms + ttl_s as u64 * per_mille;
        while world.cluster.now_ms < renews_ms {
            world.step();
        }
        world.clients[0].1.send((1..=count).map(Ok));
    }
    world.cluster.plan.calm = 0;
    world.cluster.end_faults();
    let ends_ms = world.cluster.now_ms + if is_alone { 2_000 } else { 60_000 };
    while world.clients[0].1.is_waiting() {
        let is_late = world.cluster.now_ms >= ends_ms;
        assert!(!is_late, "KEEPALIVE-1: a response is missing");
        world.step();
    }
    let mut stats = world.stats;
    (stats.calls, stats.tally) = (world.calls.stats(), world.cluster.end().1.tally);
    stats.tally.operations += stats.responses;
    stats
}

struct World {
    cluster: Cluster,
    limits: KeepAliveLimits,
    /// The number of the first client's leases, and the TTL of all.
    leases: i64,
    ttl_s: i64,
    last_lease: i64,
    /// Each with the member that it is connected to.
    clients: Vec<(u64, Client)>,
    /// Requests for the remaining time of a lease have no batch.
    calls: LeaseCalls<Option<Batch>>,
    stats: KeepAliveStats,
}

/// A batch in flight.
struct Batch {
    client: usize,
    number: u64,
    leases: Vec<i64>,
    /// Whether the lease after them was refused.
    is_refused: bool,
}

impl World {
    fn new(seed: u64, trace: Trace) -> Self {
        let (mut rng, is_alone) = (Rng::new(!seed), seed.is_multiple_of(2));
        let mut plan = ClusterPlan::draw(seed).quiet();
        plan.sizes.segment_bytes = 32 << 10;
        if is_alone {
            plan.members = 1;
        } else {
            plan.hunts_leader = rng.one_in(2);
            plan.calm = if plan.hunts_leader { 700 } else { 150 };
        }
        let leases = 4 + rng.below(if is_alone { 100 } else { 20 });
        let batches = 1 + rng.below(4);
        let limits = KeepAliveLimits {
            leases: leases.div_ceil(batches * (1 + rng.below(MAX_WAVES))) as usize,
            batches: batches as usize,
        };
        let client =
            |index| (1 + index % plan.members, Client::new(limits, is_alone && index == 0));
        Self {
            limits,
            leases: leases as i64,
            ttl_s: *rng.pick(if is_alone { &[2, 3] } else { &[3, 8] }),
            last_lease: OTHER_LEASES,
            clients: (0..3).map(client).collect(),
            calls: LeaseCalls::new(*rng.pick(&[0, 10, 100])),
            stats: KeepAliveStats::default(),
            cluster: Cluster::new(plan, trace),
        }
    }

    fn step(&mut self) {
        self.cluster.inject_faults();
        // After a pause, the tasks of clients may run before the member's own thread.
        for node in self.cluster.nodes.values_mut() {
            if node.paused_ms <= self.cluster.now_ms + STEP_MS {
                node.paused_ms = 0;
            }
        }
        self.disturb();
        (0..self.clients.len()).for_each(|index| self.run_client(index));
        for (batch, result) in self.calls.run(&mut self.cluster) {
            let Some(batch) = batch else { continue };
            let is_refused = batch.is_refused || result.is_none();
            let ttls =
                result.into_iter().flatten().map(|renewal| renewal.map(|renewal| renewal.ttl_s));
            let ttls = batch.leases.into_iter().zip(ttls).collect();
            let client = &mut self.clients[batch.client].1;
            client.finish(batch.number, ttls, is_refused, &mut self.stats);
        }
        self.cluster.publish();
        self.cluster.advance();
    }

    fn run_client(&mut self, index: usize) {
        let (cluster, (id, client)) = (&mut self.cluster, &mut self.clients[index]);
        if cluster.nodes[id].is_awake(cluster.now_ms) {
            for batch in client.run(&mut cluster.rng, &mut self.stats) {
                self.renew(index, batch);
            }
        }
        let (cluster, (id, client)) = (&mut self.cluster, &self.clients[index]);
        if client.has_ended() || cluster.member(*id).is_none() {
            let id = 1 + cluster.rng.below(cluster.plan.members);
            self.clients[index] = (id, Client::new(self.limits, false));
            let is_gone =
                |batch: &Option<Batch>| batch.as_ref().is_some_and(|batch| batch.client == index);
            self.calls.cancel(is_gone);
        }
    }

    /// Lets one of the other clients act.
    fn disturb(&mut self) {
        let (cluster, last) = (&mut self.cluster, self.last_lease);
        let rng = &mut cluster.rng;
        let (member, client) = &mut self.clients[1 + rng.below(2) as usize];
        let mut lease = || last - rng.below(6) as i64;
        let (id, burst) = (lease(), [(); 8].map(|()| Ok(lease())));
        let is_awake = cluster.nodes[member].is_awake(cluster.now_ms);
        match rng.below(400) {
            0..=3 => (0..=rng.below(12)).for_each(|_| client.send(burst)),
            4..=23 => client.send([Ok(last)]),
            24..=31 => client.is_reading = !rng.one_in(3),
            32..=33 => {
                client.close(rng.one_in(2));
                cluster.stats.tally.add(Fault::Disconnect, 1);
            }
            34..=35 => {
                self.calls.revoked.insert(id);
                cluster.propose_anywhere(&Operation::LeaseRevoke { id });
            }
            36..=43 => {
                self.last_lease += 1;
                let (id, ttl_s) = (self.last_lease, self.ttl_s);
                cluster.propose_anywhere(&Operation::LeaseGrant { id, ttl_s });
            }
            44..=51 if is_awake => {
                let query = (LeaseQuery::TimeLeft, vec![id]);
                self.calls.begin(cluster, *member, query, None);
            }
            52 if cluster.plan.calm > 0 => {
                if let Some(leader) = cluster.leader().filter(|leader| leader != member) {
                    cluster.stats.tally.add(Fault::Transfer, 1);
                    cluster.input(leader, Input::Transfer { member: *member });
                }
            }
            _ => {}
        }
    }

    fn renew(&mut self, client: usize, RenewalBatch { number, mut leases }: RenewalBatch) {
        let (rng, (member, stream)) = (&mut self.cluster.rng, &mut self.clients[client]);
        // As if the client lacked the permission for a lease.
        let refused = (0..leases.len()).find(|_| client > 0 && rng.one_in(300));
        leases.truncate(refused.unwrap_or(usize::MAX));
        if leases.is_empty() {
            return stream.finish(number, Vec::new(), true, &mut self.stats);
        }
        let query = (LeaseQuery::Renew, leases.clone());
        let batch = Batch { client, number, leases, is_refused: refused.is_some() };
        self.calls.begin(&self.cluster, *member, query, Some(batch));
    }
}
