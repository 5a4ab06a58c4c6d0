//! Machines that take turns to reboot with locksmith's semaphore, while faults are injected.
//!
//! PLACES-1: the semaphore's limit on rebooting machines holds, even with paused machines and
//! repeated requests.

use quorate_proto::recipes::{Semaphore, SemaphoreError, Txn, TxnResponse};
use quorate_store::command::RequestId;
use quorate_store::{Outcome, Reply};

use super::lock::operation;
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::trace::Trace;

const MACHINES: usize = 5;
const PERMITS: u32 = 2;

#[derive(Default)]
struct Machine {
    name: String,
    /// Whether it wants a place; if not, it returns the one that it may have. This changes only
    /// after a response has confirmed the current state: otherwise, a delayed request could undo a
    /// later one.
    wants: bool,
    is_down: bool,
    asleep_ms: u64,
    /// The pending request and its timeout.
    in_flight: Option<(RequestId, u64)>,
    /// Whether the pending request writes the document.
    has_written: bool,
}

/// Machines take a place, are down for a while, and return it.
///
/// # Panics
/// If too many machines are down, or the semaphore's document is invalid.
pub fn few_at_once(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan, trace);
    let machine =
        |id: usize| Machine { name: format!("machine{id}"), wants: true, ..Machine::default() };
    let mut machines: Vec<Machine> = (0..MACHINES).map(machine).collect();
    while cluster.now_ms < cluster.plan.faults_ms {
        cluster.step();
        for machine in &mut machines {
            if machine.asleep_ms <= cluster.now_ms {
                machine.advance(&mut cluster);
            }
        }
        let down = machines.iter().filter(|machine| machine.is_down).count();
        let now_ms = cluster.now_ms;
        assert!(down <= PERMITS as usize, "PLACES-1: {down} are down at {now_ms}");
    }
    cluster.settle_and_end()
}

impl Machine {
    fn advance(&mut self, cluster: &mut Cluster) {
        if self.is_down {
            self.wants = !cluster.rng.one_in(100);
            self.is_down = self.wants;
        } else if let Some((request, until_ms)) = self.in_flight {
            let outcome = cluster.outcome_of(&request);
            // After a timeout, the next read shows whether the write happened.
            if outcome.is_some() || until_ms <= cluster.now_ms {
                self.in_flight = None;
            }
            if let Some(outcome) = outcome {
                self.handle_outcome(cluster, outcome);
            }
        } else {
            self.propose(cluster, &Semaphore::get(&Semaphore::key(None)));
        }
        if cluster.rng.one_in(50) {
            self.asleep_ms = cluster.now_ms + cluster.rng.below(3000);
        }
    }

    fn propose(&mut self, cluster: &mut Cluster, txn: &Txn) {
        self.has_written = !txn.when.is_empty();
        self.in_flight = cluster.propose_anywhere(&operation(txn));
    }

    fn handle_outcome(&mut self, cluster: &mut Cluster, outcome: Outcome) {
        // An alarm is active.
        let Ok(Reply::Txn(reply)) = outcome.result else {
            return;
        };
        let response = TxnResponse::new(outcome.revision.to_wire(), reply);
        if self.has_written && response.succeeded {
            // The next read returns the new document.
            return;
        }
        let read = Semaphore::read(&Semaphore::key(None), &response);
        let mut semaphore = read.expect("nobody else writes it");
        semaphore.set_max(PERMITS);
        let changed = if self.wants {
            semaphore.lock(&self.name, cluster.now_ms / 1000)
        } else {
            semaphore.unlock(&self.name)
        };
        match changed {
            Ok(()) => self.propose(cluster, &semaphore.write()),
            Err(SemaphoreError::NoneFree) => {}
            Err(SemaphoreError::AlreadyHeld) => {
                self.is_down = true;
                cluster.stats.locked += 1;
            }
            Err(SemaphoreError::NotHeld) => self.wants = true,
        }
    }
}
