//! Clients whose writes pass the production `Admission` (`crate::space`) while the quota or a disk
//! fills up. They also take snapshots, which must survive compactions and values that move.

use quorate_member::admission::{Queue, QueueLimits, Rejection};
use quorate_store::command::{DeleteRange, Operation};
use quorate_store::{AlarmKind, Refusal};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::compare::{READS, everything};
use crate::space::{Progress, WaitingWrite};
use crate::tally::Fault;
use crate::trace::Trace;
use crate::{watchers, workload};

const QUOTA_BYTES: u64 = 640;

/// Clients fill the quota, and the member that raised the alarm may stop. Then they free space.
///
/// # Panics
/// If the alarm is not raised, or not cleared.
pub fn full_quota(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = plan.quiet();
    plan.sizes.quota_bytes = Some(QUOTA_BYTES);
    let mut cluster = Cluster::new(plan, trace);
    cluster.await_leader();
    while cluster.put_until_answered() {}
    let alarm = cluster.ledger.model.alarms.keys().next();
    let raiser = alarm.expect("ADMISSION-4: refused without an alarm").member;
    if cluster.rng.one_in(2) {
        cluster.crash_until(raiser, u64::MAX);
    }
    let until_ms = cluster.now_ms + 10_000;
    cluster.wait("the end of the pause", |cluster| cluster.now_ms >= until_ms);
    assert!(!cluster.put_until_answered(), "the quota is still full");

    let delete = Operation::DeleteRange(DeleteRange { range: everything(), prev_kv: false });
    let revision = cluster.execute(&delete).revision.to_wire();
    cluster.execute(&Operation::Compact { revision });
    cluster.wait("ADMISSION-5: no alarm", |cluster| cluster.ledger.model.alarms.is_empty());
    assert!(cluster.put_until_answered(), "ADMISSION-5: there is space");
    cluster.settle_and_end()
}

/// The disks fill up one after the other, and get more space some seconds later. The clients do not
/// limit their queues, so a member may stop meanwhile.
///
/// # Panics
/// If a promise is broken.
pub fn full_disks(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan, trace);
    while cluster.now_ms < cluster.plan.faults_ms {
        let id = 1 + cluster.rng.below(cluster.plan.members);
        cluster.run_until(cluster.now_ms + 2_000);
        if cluster.injects(Fault::Disk) {
            let node = cluster.node(id);
            node.disk.set_capacity(node.disk.used_bytes());
            node.may_lack_space = true;
        }
        cluster.run_until(cluster.now_ms + 3_000);
        cluster.node(id).disk.set_capacity(u64::MAX);
    }
    cluster.settle_and_end()
}

impl Cluster {
    pub(super) fn send_limited_request(&mut self) {
        let Some(id) = self.pick_awake() else {
            return;
        };
        match self.rng.below(24) {
            0..=9 => {
                let operation =
                    workload::request(&mut self.rng, &self.ledger.model, &self.plan.sizes);
                self.submit(id, operation);
            }
            10 => self.start_renewal(),
            11 if self.nodes[&id].is_sound() => self.check_keys_and_events(id),
            12 if self.rng.one_in(4) => self.take_next_snapshot(id),
            _ => {}
        }
    }

    /// Reads the keys and some of the latest events from a member.
    fn check_keys_and_events(&mut self, id: u64) {
        let member = self.nodes[&id].running();
        self.ledger.check_reads(member, &mut self.rng);
        self.stats.tally.operations += READS;
        let store = member.state_machine.store();
        self.stats.paused_reads += u64::from(store.is_paused());
        let model = &self.ledger.model;
        let from = store.revision().get().saturating_sub(self.rng.below(20));
        let from = from.max(model.oldest()).max(1);
        self.stats.watched += watchers::replay(store, &member.values, model, from) as u64;
    }

    /// Ends the member's snapshot, and begins the next one while there are faults.
    fn take_next_snapshot(&mut self, id: u64) {
        self.end_snapshot(id);
        let has_faults = self.now_ms < self.plan.faults_ms && self.plan.calm > 0;
        if has_faults && self.nodes[&id].is_sound() {
            self.running(id).begin_snapshot();
        }
    }

    /// Ends and checks the member's snapshot, if it has one.
    pub(super) fn end_snapshot(&mut self, id: u64) {
        let node = self.node(id);
        let is_sound = node.is_sound();
        let is_outdated = node.member.as_mut().is_some_and(|member| member.end_snapshot(is_sound));
        self.stats.outdated_snapshots += u64::from(is_outdated);
    }

    /// Sends a request to a running member. It waits for admission if it needs space.
    fn submit(&mut self, id: u64, operation: Operation) {
        if operation.growth_bytes().is_some() {
            self.writes.push(((id, self.nodes[&id].life), WaitingWrite::new(operation)));
        } else {
            self.propose(id, &operation);
        }
    }

    pub(super) fn admit_writes(&mut self) {
        let mut writes = std::mem::take(&mut self.writes);
        writes.retain_mut(|&mut ((id, life), ref mut write)| {
            self.is_running((id, life))
                && (!self.nodes[&id].is_awake(self.now_ms) || self.advance_write(id, write))
        });
        self.writes = writes;
    }

    /// Returns whether the write must wait.
    fn advance_write(&mut self, id: u64, write: &mut WaitingWrite) -> bool {
        let now_ms = self.now_ms;
        let member = self.nodes[&id].running();
        let store = member.state_machine.store();
        let is_disk_full = member.is_low_on_space();
        let has_alarm = store.is_raised(AlarmKind::NoSpace) && !store.is_raised(AlarmKind::Corrupt);
        // ADMISSION-8 lets a renewal pass an alarm.
        let is_blocked = is_disk_full || has_alarm && !store.is_ttl_renewal(&write.operation);
        let limits = QueueLimits::new(1, 1, 0);
        let empty =
            Queue { limits, peers: 0, requests: 0, bytes: 0, bytes_in_line: 0, is_behind: false };
        match write.advance(self.node(id), empty, now_ms) {
            Progress::Admitted => {
                assert!(!is_blocked, "ADMISSION-1: member {id} admits a write");
                self.propose(id, &write.operation);
            }
            Progress::Refused(Rejection::Store(Refusal::NoSpace)) if is_disk_full => {
                self.stats.refused_for_disk += 1;
            }
            Progress::Refused(Rejection::Store(Refusal::NoSpace)) => self.stats.over_quota += 1,
            // `apply` must refuse it, too, unless the state has changed by then.
            Progress::Refused(_) => _ = self.propose(id, &write.operation),
            Progress::Unavailable => {}
            Progress::Reading(key) => {
                self.requests.start_read(key);
                return true;
            }
            Progress::Waiting => return true,
        }
        false
    }

    /// Sends a put to any member until it is written or refused. Returns whether it was written.
    fn put_until_answered(&mut self) -> bool {
        let revision = self.ledger.model.revision;
        let refusals = self.stats.over_quota;
        let is_answered = |cluster: &Self| {
            cluster.ledger.model.revision != revision || cluster.stats.over_quota != refusals
        };
        while !is_answered(self) {
            let id = self.pick_awake().expect("a quorum runs");
            let until_ms = self.now_ms + 8_000;
            self.submit(id, Operation::Put(workload::simple_put()));
            self.wait("a response", |cluster| is_answered(cluster) || cluster.now_ms >= until_ms);
        }
        self.stats.over_quota == refusals
    }
}
