//! NOSPACE alarms of one member that must not stop the others.

use quorate_store::command::{Blob, DeleteRange, Operation};
use quorate_store::{Alarm, AlarmBy, AlarmKind, KeyRange, MemberChange, Outcome, Requester};

use super::transfers::{NEWCOMER, with_newcomer};
use super::{Cluster, ClusterPlan, ClusterStats};
use crate::member::SimMember;
use crate::trace::Trace;
use crate::workload;

const QUOTA_BYTES: u64 = 4 << 10;

/// Fills the quota, and stops a member that has raised the alarm. With some seeds, that member is
/// removed, and its alarm is logged once more after that. Then a client frees space.
///
/// # Panics
/// If the alarm is cleared while the quota is full, or stays when there is space.
pub fn orphaned_alarm(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut plan = plan.quiet();
    plan.sizes.quota_bytes = Some(QUOTA_BYTES);
    let mut cluster = Cluster::new(plan, trace);
    let put = workload::simple_put();
    while cluster.execute(&Operation::Put(put.clone())).result.is_ok() {}
    let (&alarm, _) = (cluster.ledger.model.alarms.first_key_value()).expect("a put was refused");
    let id = alarm.member;
    cluster.crash_until(id, u64::MAX);
    if cluster.plan.seed.is_multiple_of(3) {
        cluster.remove_with_late_alarm(alarm);
    }
    let until_ms = cluster.now_ms + 10_000;
    cluster.wait("the end of the pause", |cluster| cluster.now_ms >= until_ms);
    let is_raised = cluster.ledger.model.alarms.contains_key(&alarm);
    assert!(is_raised, "MAINTENANCE-2: the quota is still full");

    let (range, prev_kv) = (KeyRange::point(put.key.clone()), false);
    let deleted = cluster.execute(&Operation::DeleteRange(DeleteRange { range, prev_kv }));
    let revision = deleted.revision.to_wire();
    cluster.execute(&Operation::Compact { revision });
    cluster.wait("a state without alarms", |cluster| cluster.ledger.model.alarms.is_empty());
    let written = cluster.execute(&Operation::Put(put));
    assert!(written.result.is_ok(), "MAINTENANCE-2: {written:?}");
    cluster.settle_and_end()
}

/// A member's disk fills up behind a checkpoint that hangs.
///
/// # Panics
/// Unless its alarm stays exactly if the quorum needs it (MAINTENANCE-8), as it does with even
/// seeds.
pub fn hung_checkpoint_on_small_disk(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(3_000);
    cluster.hang_checkpoint(1);
    cluster.shrink_disk(1);
    let is_needed = cluster.plan.seed.is_multiple_of(2);
    let mut put = workload::simple_put();
    put.value = Blob::new(vec![7; 500].into());
    if is_needed {
        cluster.crash_until(2, u64::MAX);
    }
    while !cluster.member(1).is_some_and(SimMember::is_low_on_space) {
        cluster.execute(&Operation::Put(put.clone()));
    }
    // The alarm of another member would keep it.
    for alarm in cluster.ledger.model.alarms.clone().into_keys() {
        let (raise, by) = (false, AlarmBy::Client);
        if alarm.member != 1 {
            cluster.execute(&Operation::Alarm { alarm, raise, by });
        }
    }
    cluster.rest_for(15_000);
    assert_eq!(cluster.has_alarm_of(1), is_needed, "MAINTENANCE-8");
    cluster.running(1).hung_work = None;
    cluster.node(1).disk.set_capacity(u64::MAX);
    cluster.settle_and_end()
}

/// A voter returns with a full disk. Depending on the seed, it has no room for the state, or it
/// stops after each start because it has no room for the entries that it lacks.
///
/// # Panics
/// If it has an alarm while it cannot catch up (MAINTENANCE-2).
pub fn returning_voter_with_full_disk(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = Cluster::new(plan.quiet(), trace);
    cluster.run_until(3_000);
    cluster.crash_until(1, u64::MAX);
    cluster.write_large_state();
    // The others then no longer have old entries in memory.
    for id in [2, 3] {
        cluster.crash(id);
    }
    cluster.execute(&Operation::Tick);
    let (alarm, raise, by) = (no_space(1), true, AlarmBy::Member);
    cluster.node(1).starts_ms = 0;
    cluster.wait("a start", |cluster| cluster.member(1).is_some());
    cluster.shrink_disk(1);
    // With some seeds, it frees enough of its old log.
    let last = cluster.ledger.last_index();
    let has_caught_up = |cluster: &Cluster| cluster.applied(1) >= Some(last);
    cluster.wait("a full disk", |cluster| {
        cluster.member(1).is_some_and(SimMember::is_low_on_space) || has_caught_up(cluster)
    });
    // It may have raised this before it fell behind.
    cluster.execute(&Operation::Alarm { alarm, raise, by });
    cluster.rest_for(8_000);
    for _ in 0..100 {
        cluster.rest_for(100);
        assert!(!cluster.has_alarm_of(1) || has_caught_up(&cluster), "MAINTENANCE-2");
    }
    cluster.node(1).disk.set_capacity(u64::MAX);
    cluster.settle_and_end()
}

/// The disk of a new member is too small for the state.
///
/// # Panics
/// If it raises an alarm (MAINTENANCE-3).
pub fn newcomer_with_small_disk(plan: ClusterPlan, trace: Trace) -> (Trace, ClusterStats) {
    let mut cluster = with_newcomer(plan, trace);
    cluster.wait("a start", |cluster| cluster.member(NEWCOMER).is_some());
    cluster.shrink_disk(NEWCOMER);
    cluster.wait("a full disk", |cluster| {
        (cluster.member(NEWCOMER)).is_some_and(SimMember::is_low_on_space)
    });
    for _ in 0..100 {
        cluster.rest_for(100);
        assert!(!cluster.has_alarm_of(NEWCOMER), "MAINTENANCE-3");
    }
    cluster.node(NEWCOMER).disk.set_capacity(u64::MAX);
    cluster.settle_and_end()
}

fn no_space(member: u64) -> Alarm {
    let kind = AlarmKind::NoSpace;
    Alarm { member, kind }
}

impl Cluster {
    /// Leaves room for three more segments.
    fn shrink_disk(&mut self, id: u64) {
        let free_bytes = 3 * u64::from(self.plan.sizes.segment_bytes);
        let node = self.node(id);
        node.may_lack_space = true;
        node.disk.set_capacity(node.disk.used_bytes() + free_bytes);
    }

    /// Whether a member has raised NOSPACE by itself.
    fn has_alarm_of(&self, member: u64) -> bool {
        let by = self.ledger.model.alarms.get(&no_space(member));
        by.is_some_and(|by| *by != AlarmBy::Client)
    }

    fn remove_with_late_alarm(&mut self, alarm: Alarm) {
        assert_eq!(alarm.kind, AlarmKind::NoSpace);
        let (id, change) = (alarm.member, MemberChange::Remove);
        self.execute(&Operation::Member { id, change });
        self.node(id).is_gone = true;
        let (raise, by) = (true, AlarmBy::Member);
        self.execute(&Operation::Alarm { alarm, raise, by });
    }

    /// Sends a command to the leader until it is applied.
    pub(super) fn execute(&mut self, operation: &Operation) -> Outcome {
        loop {
            let leader = self.await_leader();
            let request = self.propose_as(&Requester::Member, leader, operation);
            let request = request.expect("it leads");
            let until_ms = self.now_ms + 5_000;
            self.wait("a response", |cluster| {
                cluster.outcome_of(&request).is_some() || cluster.now_ms >= until_ms
            });
            if let Some(outcome) = self.outcome_of(&request) {
                return outcome;
            }
        }
    }
}
