//! Keep-alive streams at one member with a slow disk, checked against the model (P5).
//!
//! One client renews many leases at once, late enough that each renewal needs the log; none may
//! expire. Others send bursts for leases that may not exist, stop reading, and run into errors.

mod client;

use std::collections::BTreeMap;

use quorate_member::{Committed, Renewal};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{Outcome, Reply, Requester};
use quorate_stream::{KeepAliveLimits, RenewalBatch};

use crate::ledger::Ledger;
use crate::member::{ALONE, Bootstrap, MemberEvent, SimMember, first_member};
use crate::node::SimNode;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::tally::Tally;
use crate::trace::Trace;
pub use client::KeepAliveStats;
use client::{Client, Renewing};

/// The punctual client's leases fit into this many times the limits of a stream.
const MAX_WAVES: usize = 4;
/// The ids of the other clients' leases start here.
const OTHER_LEASES: i64 = 1_000;

/// Runs one seed, and returns how often each path was taken.
///
/// # Panics
/// If a promise is broken; the message names it.
pub fn keep_alive_streams(seed: u64, trace: Trace) -> KeepAliveStats {
    let mut world = World::new(seed, trace);
    while !world.member().leads() {
        world.advance();
    }
    let (count, ttl_s) = (world.leases as i64, world.ttl_s);
    for id in (1..=count).chain(OTHER_LEASES..OTHER_LEASES + 4) {
        world.propose(&Operation::LeaseGrant { id, ttl_s });
    }
    for _ in 0..3 {
        // After half of its TTL, a lease can be renewed only through the log (LEASECLOCK-1).
        let renews_ms = world.now_ms + ttl_s as u64 * (650 + world.rng.below(50));
        while world.now_ms < renews_ms {
            world.step();
        }
        world.clients[0].send((1..=count).map(Ok));
    }
    let ends_ms = world.now_ms + 2_000;
    while world.clients[0].is_waiting() {
        assert!(world.now_ms < ends_ms, "KEEPALIVE-1: a response is missing");
        world.step();
    }
    world.stats.ms = world.now_ms;
    world.stats
}

pub(crate) fn run(seed: u64, trace: Trace) -> Tally {
    let stats = keep_alive_streams(seed, trace);
    let mut tally = Tally::default();
    (tally.ms, tally.operations) = (stats.ms, stats.responses);
    tally
}

struct World {
    rng: Rng,
    trace: Trace,
    now_ms: u64,
    node: SimNode,
    ledger: Ledger,
    limits: KeepAliveLimits,
    /// The number and the TTL of the punctual client's leases.
    leases: usize,
    ttl_s: i64,
    /// How long a sync takes, and when the one in progress ends.
    sync_ms: u64,
    synced_ms: Option<u64>,
    /// The first is the punctual one.
    clients: Vec<Client>,
    /// Batches that wait for their entry, by the counter of its request.
    logged: BTreeMap<u64, (usize, Renewing)>,
    stats: KeepAliveStats,
}

impl World {
    fn new(seed: u64, trace: Trace) -> Self {
        let mut rng = Rng::new(seed);
        let plan = Plan {
            segment_bytes: 16 << 10,
            ..Plan::draw(seed)
        };
        let mut node = SimNode::new(Bootstrap::alone(), plan, 0);
        node.start(0, 1000, &mut rng).expect("an empty disk");
        let (leases, batches) = (4 + rng.below(100) as usize, 1 + rng.below(4) as usize);
        let limits = KeepAliveLimits {
            leases: leases.div_ceil(batches * (1 + rng.below(MAX_WAVES as u64) as usize)),
            batches,
        };
        Self {
            trace,
            now_ms: 0,
            node,
            ledger: Ledger::new(vec![first_member(ALONE)]),
            limits,
            leases,
            ttl_s: 2 + rng.below(2) as i64,
            sync_ms: 1 + rng.below(40),
            synced_ms: None,
            clients: [true, false, false]
                .map(|it| Client::new(limits, it))
                .into(),
            logged: BTreeMap::new(),
            stats: KeepAliveStats::default(),
            rng,
        }
    }

    fn member(&mut self) -> &mut SimMember {
        self.node.member.as_mut().expect("it never stops")
    }

    fn step(&mut self) {
        self.disturb();
        for index in 0..self.clients.len() {
            for batch in self.clients[index].run(&mut self.rng, &mut self.stats) {
                self.renew(index, batch);
            }
            if self.clients[index].has_ended() {
                self.clients[index] = Client::new(self.limits, false);
                self.logged.retain(|_, (client, _)| *client != index);
            }
        }
        self.advance();
    }

    /// Lets one of the other clients act.
    fn disturb(&mut self) {
        let rng = &mut self.rng;
        let client = &mut self.clients[1 + rng.below(2) as usize];
        let mut lease = || OTHER_LEASES + rng.below(6) as i64;
        let (id, burst) = (lease(), [(); 8].map(|()| Ok(lease())));
        match rng.below(200) {
            0..=5 => (0..=rng.below(12)).for_each(|_| client.send(burst)),
            6..=9 => client.is_reading ^= true,
            10 => client.close(rng.one_in(2)),
            11..=12 => drop(self.propose(&Operation::LeaseRevoke { id })),
            13..=18 => drop(self.propose(&Operation::LeaseGrant { id, ttl_s: 2 })),
            _ => {}
        }
    }

    /// Renews a batch in memory where that is possible, and the rest with one entry.
    fn renew(&mut self, client: usize, batch: RenewalBatch) {
        self.trace
            .note(format_args!("{}: {client} renews {batch:?}", self.now_ms));
        let (now, mut renewing) = (self.node.now(self.now_ms), Renewing::new(batch.number));
        for id in batch.leases {
            if client > 0 && self.rng.one_in(300) {
                // As if the client lacked the permission for this lease.
                renewing.is_refused = true;
                break;
            }
            let renewal = self.member().renew(now, id);
            if let Renewal::Done { .. } = renewal {
                // From now on, the model refuses an early expiration.
                let lease = self.ledger.model.leases.get_mut(&id);
                lease.expect("P5: it exists").renewed(self.now_ms);
            }
            renewing.renewals.push((id, renewal));
        }
        let ids = renewing.late_leases();
        if ids.is_empty() {
            return self.clients[client].finish(renewing, Vec::new(), &mut self.stats);
        }
        self.stats.logged += ids.len() as u64;
        let counter = self.propose(&Operation::LeaseRenewBatch { ids });
        self.logged.insert(counter, (client, renewing));
    }

    /// Returns the counter of the request.
    fn propose(&mut self, operation: &Operation) -> u64 {
        self.node.counter += 1;
        let (counter, wall) = (self.node.counter, self.node.now(self.now_ms).wall);
        let member = self.member();
        let id = member.request_id(counter);
        member.propose(Proposal::requested_by(
            &Requester::Member,
            id,
            wall,
            operation,
        ));
        counter
    }

    /// Advances time, and runs the member's threads.
    fn advance(&mut self) {
        self.now_ms += 1 + self.rng.below(8);
        if self.synced_ms.take_if(|at| *at <= self.now_ms).is_some() {
            self.node.run_disk(self.now_ms).expect("the disk works");
        }
        let member = self.member();
        member.work_on_files();
        member.work_on_checkpoint();
        member.work_on_reclaim();
        let mut events = Vec::new();
        self.node.turn(self.now_ms, &mut events).expect("it runs");
        if !self.member().log_is_idle() {
            self.synced_ms.get_or_insert(self.now_ms + self.sync_ms);
        }
        for event in events {
            match event {
                MemberEvent::Applied {
                    entries, outcomes, ..
                } => self.applied(&entries, outcomes),
                MemberEvent::Proposes(operation) => drop(self.propose(&operation)),
                _ => {}
            }
        }
    }

    fn applied(&mut self, entries: &[Committed], outcomes: Vec<(RequestId, Outcome)>) {
        let (now_ms, mut outcomes) = (self.now_ms, outcomes.into_iter());
        for entry in entries {
            let outcome = (!entry.data.is_empty()).then(|| outcomes.next()).flatten();
            let result = outcome.as_ref().map(|(_, outcome)| outcome);
            self.ledger
                .applied(ALONE, entry, result, now_ms, |_| now_ms);
            if let Some((id, outcome)) = outcome
                && let Ok(Reply::LeasesRenewed(ttls)) = outcome.result
                && let Some((client, renewing)) = self.logged.remove(&id.counter)
            {
                self.clients[client].finish(renewing, ttls, &mut self.stats);
            }
        }
    }
}
