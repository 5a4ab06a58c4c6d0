//! The writes of tenants pass the production `Admission` (`crate::space`). A full quota stops only
//! its tenant (TENANT-1), and a full disk stops all.

use quorate_member::admission::{Queue, QueueLimits, Rejection};
use quorate_store::command::{DeleteRange, Operation};
use quorate_store::tenant::Limit;
use quorate_store::{AlarmBy, AlarmKind, Refusal, StoreId};

use super::{Cluster, ClusterPlan, ClusterStats};
use crate::compare::everything;
use crate::space::{Progress, WaitingWrite};
use crate::tally::Fault;
use crate::trace::Trace;
use crate::workload;

const QUOTA_BYTES: u64 = 4 << 10;

/// One of two tenants fills its quota, and the member that raised the alarm may stop. Then the
/// tenant frees space, or the operator raises the quota, also during a suspension.
///
/// # Panics
/// If the other tenant is affected, or the alarm is not raised, or not cleared.
pub fn full_tenant(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    let limits = [(Limit::QuotaBytes, QUOTA_BYTES)];
    let [full, neighbour] = [1, 2].map(|id| cluster.create_tenant(id, &limits));
    while cluster.put_in(full) {}
    let alarms = |cluster: &Cluster| {
        let stores = cluster.ledger.model.stores();
        let alarms =
            stores.flat_map(|(id, model)| model.alarms.keys().map(move |alarm| (id, alarm.member)));
        alarms.collect::<Vec<_>>()
    };
    let &(_, raiser) = (alarms(&cluster).first()).expect("ADMISSION-4: refused without an alarm");
    if cluster.rng.one_in(2) {
        cluster.crash_until(raiser, u64::MAX);
    }
    let until_ms = cluster.now_ms + 10_000;
    cluster.wait("the end of the pause", |cluster| cluster.now_ms >= until_ms);
    assert!(!cluster.put_in(full), "the quota is still full");
    for store in [neighbour, StoreId::DEFAULT] {
        assert!(cluster.put_in(store), "TENANT-1: {store:?} is stopped");
    }
    let is_alone = alarms(&cluster).iter().all(|(store, _)| *store == full);
    assert!(is_alone, "TENANT-1: {:?}", alarms(&cluster));

    cluster.make_space(1, full);
    cluster.wait("ADMISSION-5: no alarm", |cluster| alarms(cluster).is_empty());
    assert!(cluster.put_in(full), "ADMISSION-5: there is space");
    cluster.settle_and_end()
}

/// The default store fills its quota, before or after the first tenant is created. Then a disk
/// fills up for a while, and its member may stop.
///
/// # Panics
/// If the tenant is stopped by the quota, or not by the disk (UPKEEP-4).
pub fn full_default_store(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = plan.quiet();
    plan.sizes.quota_bytes = Some(QUOTA_BYTES);
    let mut cluster = Cluster::new(plan, trace);
    let early = cluster.rng.one_in(2).then(|| cluster.create_tenant(1, &[]));
    let put = Operation::Put(workload::simple_put());
    while cluster.execute(&put).result.is_ok() {}
    let tenant = early.unwrap_or_else(|| cluster.create_tenant(1, &[]));
    let is_stopped = |cluster: &Cluster| {
        let mut causes = cluster.ledger.model.alarms.values();
        causes.any(|by| *by != AlarmBy::Quota)
    };
    cluster.wait("UPKEEP-4: an alarm of the quota", |cluster| !is_stopped(cluster));
    assert!(cluster.put_in(tenant), "UPKEEP-4: the tenant is stopped");

    let (alarm, _) = (cluster.ledger.model.alarms.first_key_value()).expect("a put was refused");
    let id = alarm.member;
    cluster.fill_disk(id);
    while !is_stopped(&cluster) && cluster.member(id).is_some() {
        cluster.execute_in(tenant, &put);
    }
    cluster.node(id).disk.set_capacity(u64::MAX);
    if cluster.rng.one_in(2) && cluster.member(id).is_some() {
        cluster.crash_until(id, u64::MAX);
    }
    cluster.wait("UPKEEP-4: no alarm of a disk", |cluster| !is_stopped(cluster));
    assert!(cluster.execute(&put).result.is_err(), "the quota is full");
    cluster.free_space(StoreId::DEFAULT);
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
            cluster.fill_disk(id);
        }
        cluster.run_until(cluster.now_ms + 3_000);
        cluster.node(id).disk.set_capacity(u64::MAX);
    }
    cluster.settle_and_end()
}

impl Cluster {
    /// Sends a request for a store to a running member.
    pub(super) fn submit(&mut self, id: u64, store: StoreId, operation: Operation) {
        let write = WaitingWrite::new(store, operation);
        if write.operation.growth_bytes().is_some() {
            self.writes.push(((id, self.nodes[&id].life), write));
        } else {
            self.propose_for(id, store, &write.operation);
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
        let (now_ms, member) = (self.now_ms, self.nodes[&id].running());
        let state = member.state_machine.state();
        // This member has not applied its creation yet, or has applied its deletion.
        if state.get(write.store).is_none() {
            self.propose_for(id, write.store, &write.operation);
            return false;
        }
        let has_alarm = state.is_raised_for_cluster(AlarmKind::NoSpace);
        let is_cluster_full = member.is_low_on_space()
            || (has_alarm && !state.default_store().is_raised(AlarmKind::Corrupt));
        let limits = QueueLimits::new(1, 1, 0);
        let empty =
            Queue { limits, peers: 0, requests: 0, bytes: 0, bytes_in_line: 0, is_behind: false };
        match write.advance(self.node(id), empty, now_ms) {
            Progress::Admitted => {
                assert!(!is_cluster_full, "ADMISSION-1: admitted for {:?}", write.store);
                self.propose_for(id, write.store, &write.operation);
            }
            Progress::Refused(Rejection::Store(Refusal::NoSpace)) if is_cluster_full => {
                self.stats.tenants.stopped_by_cluster += 1;
            }
            Progress::Refused(Rejection::Store(Refusal::NoSpace)) => {
                self.stats.tenants.over_quota += 1;
            }
            // `apply` must refuse it, too, unless the state has changed by then.
            Progress::Refused(_) => _ = self.propose_for(id, write.store, &write.operation),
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
    fn put_in(&mut self, store: StoreId) -> bool {
        let revision = |cluster: &Self| cluster.ledger.model.get(store).map(|model| model.revision);
        let refusals = |cluster: &Self| cluster.stats.tenants.over_quota;
        let before = (revision(self), refusals(self));
        while (revision(self), refusals(self)) == before {
            let awake = self.awake();
            let (id, until_ms) = (*self.rng.pick(&awake), self.now_ms + 8_000);
            self.submit(id, store, Operation::Put(workload::simple_put()));
            self.wait("a response", |cluster| {
                (revision(cluster), refusals(cluster)) != before || cluster.now_ms >= until_ms
            });
        }
        refusals(self) == before.1
    }

    fn make_space(&mut self, tenant: u64, store: StoreId) {
        if self.rng.one_in(2) {
            let limits = [(Limit::QuotaBytes, 2 * QUOTA_BYTES)];
            for is_suspended in [true, false] {
                let change = workload::tenant_settings(tenant, Some(is_suspended), &limits);
                self.execute(&Operation::Tenant(change));
            }
        } else {
            self.free_space(store);
        }
    }

    fn fill_disk(&mut self, id: u64) {
        let node = self.node(id);
        node.disk.set_capacity(node.disk.used_bytes());
        node.may_lack_space = true;
    }

    fn free_space(&mut self, store: StoreId) {
        let (range, prev_kv) = (everything(), false);
        let delete = Operation::DeleteRange(DeleteRange { range, prev_kv });
        let revision = self.execute_in(store, &delete).revision.to_wire();
        self.execute_in(store, &Operation::Compact { revision });
    }
}
