//! Faults of any kind stay in place. What a member then says about failures must be true.

use std::task::Poll;

use quorate_member::Input;
use quorate_proto::inspect::{MembersResponse, Severity};
use quorate_store::command::{Blob, Operation, RequestId};

use super::stalls::SETTLED_MS;
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::rng::Rng;
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

/// How long faults last before a member is asked, in milliseconds.
const FAULT_MS: u64 = 20_000;
/// Time in which writes must continue after a member has stopped, in milliseconds. A member with a
/// broken link may win an election first.
const RESUME_MS: u64 = 40_000;
/// The longest frame that passes a link with a wrong MTU, in bytes.
const SMALL_FRAME_BYTES: usize = 1_300;
/// The sizes of values, in bytes.
const VALUE_BYTES: [usize; 4] = [1, 100, 1_500, 3_000];

/// Runs one seed.
///
/// # Panics
/// If a member calls a cluster tolerant that is not (HEALTH-1), calls it fine although a voter does
/// not work (DIAGNOSIS-4), or finds fault with a healthy one (HEALTH-2).
pub(crate) fn lasting_faults(seed: u64, trace: Trace) -> (Trace, ClusterStats) {
    let mut rng = Rng::new(!seed);
    let mut plan = ClusterPlan::draw(seed).quiet();
    plan.members = *rng.pick(&[3, 3, 5]);
    plan.sizes.segment_bytes = 64 << 10;
    plan.sizes.checkpoint_growth = 256 << 10;
    let mut cluster = Cluster::new(plan, trace);
    cluster.trickle_for(SETTLED_MS);
    let observer = *rng.pick(&cluster.ids());
    let tolerated = cluster.ask(observer).health.map(|health| health.tolerated_failures);
    assert_eq!(tolerated, Some(cluster.plan.members as u32 / 2), "HEALTH-2");

    if seed.is_multiple_of(16) {
        cluster.leave_fault_that_probes_miss(&mut rng);
    } else {
        for _ in 0..=rng.below(3) {
            cluster.leave_fault(&mut rng);
        }
    }
    if cluster.network.lossy_receiver.is_none() && rng.one_in(3) {
        cluster.rest_for(FAULT_MS);
    } else {
        cluster.trickle_for(FAULT_MS);
    }
    if let Some(observer) = cluster.pick_awake() {
        let report = cluster.ask(observer);
        let findings = report.diagnosis.unwrap_or_default().findings;
        let tolerated = report.health.map_or(0, |health| u64::from(health.tolerated_failures));
        let is_fine = findings.iter().all(|finding| finding.severity() == Severity::Warning);
        assert!(!is_fine || tolerated == cluster.plan.members / 2, "DIAGNOSIS-4");
        cluster.note(format_args!("{observer} says that {tolerated} members may fail"));
        for _ in 0..tolerated {
            let stopped = *rng.pick(&cluster.awake());
            cluster.crash_until(stopped, u64::MAX);
            cluster.stats.tally.add(Fault::Crash, 1);
            cluster.assert_writes_continue();
        }
    }
    cluster.nodes.values_mut().for_each(|node| node.sync_ms = 0);
    cluster.network.lags.clear();
    cluster.settle_and_end()
}

/// A cluster is idle for twenty minutes.
///
/// # Panics
/// If its voters probe each other often, or a check writes to the log (HEALTH-3).
pub fn idle_probes(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.trickle_for(SETTLED_MS);
    let index = cluster.ledger.last_index();
    let probes = cluster.network.probe_count;
    cluster.rest_for(1_200_000);
    assert_eq!(cluster.network.probe_count - probes, 6, "HEALTH-3");
    cluster.ask(1);
    assert_eq!(cluster.network.probe_count - probes, 12, "a check repeats each probe");
    assert_eq!(cluster.ledger.last_index(), index, "HEALTH-3");
    cluster.settle_and_end()
}

/// Large frames between all members are lost, while all writes are small.
///
/// # Panics
/// If checks do not report that, or if they cost the cluster its leader (DRIVER-7).
pub fn harmless_probes(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.trickle_for(SETTLED_MS);
    let term = cluster.running(1).status().term;
    // The first limit lets the probes of an idle cluster pass.
    for max_bytes in [64 << 10, 64 << 10, SMALL_FRAME_BYTES] {
        for pair in [(1, 2), (1, 3), (2, 3)] {
            cluster.network.max_frame_bytes.insert(pair, max_bytes);
        }
        cluster.rest_for(FAULT_MS);
        assert_eq!(cluster.ask(1).health.map(|health| health.faults.len()), Some(3));
    }
    assert_eq!(cluster.running(1).status().term, term, "DRIVER-7");
    cluster.settle_and_end()
}

impl Cluster {
    /// Does what the server does for an operator's request.
    fn ask(&mut self, observer: u64) -> MembersResponse {
        // Any ascending numbers do.
        let number = self.now_ms;
        self.input(observer, Input::Check(number));
        let start_ms = self.now_ms;
        loop {
            self.advance();
            let consensus = self.nodes[&observer].running().consensus();
            if let Poll::Ready(health) = consensus.poll_check(number, self.now_ms - start_ms) {
                return self.survey(observer, health.as_ref());
            }
        }
    }

    /// Injects a fault that only the end of the run repairs.
    fn leave_fault(&mut self, rng: &mut Rng) {
        let ids = self.ids();
        let id = *rng.pick(&ids);
        let mut peers: Vec<_> = ids.into_iter().filter(|peer| *peer != id).collect();
        if rng.one_in(2) {
            peers = vec![*rng.pick(&peers)];
        }
        let direction = rng.below(3);
        let mut pairs = Vec::new();
        for peer in peers {
            pairs.extend((direction != 0).then_some((id, peer)));
            pairs.extend((direction != 1).then_some((peer, id)));
        }
        let kind = rng.below(10);
        self.note(format_args!("fault {kind} at {id}, or on {pairs:?}"));
        self.stats.tally.add(if kind < 4 { Fault::Stall } else { Fault::Partition }, 1);
        match kind {
            0 => self.crash_until(id, u64::MAX),
            1 => self.node(id).paused_ms = u64::MAX,
            2 => self.node(id).stalled_ms = u64::MAX,
            3 => self.node(id).sync_ms = *rng.pick(&[100, 1_000, 30_000]),
            4 => pairs.into_iter().for_each(|pair| self.network.cut(pair, rng.one_in(2))),
            5 => {
                let lag_ms = *rng.pick(&[100, 300, 3_000]);
                self.network.lags.extend(pairs.into_iter().map(|pair| (pair, lag_ms)));
            }
            _ => {
                let max_bytes = *rng.pick(&[0, SMALL_FRAME_BYTES, SMALL_FRAME_BYTES]);
                self.network
                    .max_frame_bytes
                    .extend(pairs.into_iter().map(|pair| (pair, max_bytes)));
            }
        }
    }

    /// A follower answers heartbeats and passes all probes, but gets no large entries. This models
    /// an unknown cause. Only its lag shows it.
    fn leave_fault_that_probes_miss(&mut self, rng: &mut Rng) {
        let leader = self.running(1).status().leader;
        let followers: Vec<_> = self.ids().into_iter().filter(|id| Some(*id) != leader).collect();
        let id = *rng.pick(&followers);
        self.note(format_args!("links to {id} lose large frames, but probes pass"));
        self.stats.tally.add(Fault::Partition, 1);
        self.network.lossy_receiver = Some((id, SMALL_FRAME_BYTES));
    }

    /// Sends a put of this size to a random member.
    fn put_bytes(&mut self, value_bytes: usize) -> Option<RequestId> {
        let mut put = workload::simple_put();
        put.value = Blob::new(vec![b'v'; value_bytes].into());
        let id = self.pick_awake()?;
        self.propose(id, &Operation::Put(put))
    }

    fn trickle_for(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            let value_bytes = *self.rng.pick(&VALUE_BYTES);
            self.put_bytes(value_bytes);
            self.publish();
            self.rest_for(400);
        }
    }

    fn assert_writes_continue(&mut self) {
        let deadline_ms = self.now_ms + RESUME_MS;
        let mut puts = Vec::new();
        while !puts.iter().any(|put| self.outcome_of(put).is_some()) {
            assert!(self.now_ms < deadline_ms, "HEALTH-1: writes do not continue");
            puts.extend(self.put_bytes(2 * SMALL_FRAME_BYTES));
            self.rest_for(400);
        }
    }
}
