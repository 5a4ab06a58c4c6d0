use quorate_log::EntryAt;
use quorate_store::command::{Blob, DeleteRange, Proposal, Put, RequestId};
use quorate_store::{ClusterTime, Command, KeyRange, Loader, LogPosition, Requester, UnixMs, tree};

use super::*;
use crate::admission::{Admission, Host, Queue, QueueLimits, Rejection, Step, Write};
use crate::member::DiskUse;
use crate::transfer::{Receiving, Sending};
use crate::{Committed, HoldPurpose, Walk};

const MINUTE: Duration = Duration::from_secs(60);

fn kubernetes() -> KindPolicy {
    KindPolicy { prefix: "/registry/".into(), vital: vec!["/registry/leases/".into()] }
}

fn maintenance(retention: Duration) -> Maintenance {
    let limits = StateLimits {
        quota_bytes: None,
        compacts_for_quota: false,
        history_bytes: u64::MAX,
        compaction: AutoCompaction::Periodic { retention, keeps_cheap_history: false },
    };
    Maintenance::new(1, limits, kubernetes(), Monotonic(0))
}

fn at(minutes: u64) -> Monotonic {
    Monotonic(60_000 * minutes)
}

/// The only member of a cluster, which compacts by age.
struct Periodic {
    state_machine: StateMachine,
    maintenance: Maintenance,
    retention: Duration,
    /// The minutes since its start, and the cluster time at that start.
    uptime: u64,
    start_time: ClusterTime,
    /// For each compaction, the minutes of cluster time, and the number of writes up to it.
    compactions: Vec<(u64, u64)>,
}

impl Periodic {
    fn new(retention: Duration) -> Self {
        Self {
            state_machine: StateMachine::genesis([]),
            maintenance: maintenance(retention),
            retention,
            uptime: 0,
            start_time: ClusterTime(0),
            compactions: Vec::new(),
        }
    }

    fn commit(&mut self, operation: &Operation) {
        let time = ClusterTime(self.start_time.0 + at(self.uptime).0);
        let entry = Committed {
            index: self.state_machine.applied().0 + 1,
            term: 1,
            data: Proposal::new(RequestId::default(), UnixMs(0), operation).stamp(time),
            location: Some(EntryAt { segment: 1, offset: 0 }),
        };
        let values = crate::DiskValues(quorate_log::MemoryDisk::default());
        self.state_machine.apply(&[entry], &values).unwrap();
        if let Operation::Compact { revision } = *operation {
            self.compactions.push((time.0 / at(1).0, revision as u64 - 1));
        }
    }

    /// Runs with one tick in each minute, and with one write if `writes`.
    fn run(&mut self, minutes: u64, writes: bool) {
        for _ in 0..minutes {
            self.uptime += 1;
            if writes {
                self.commit(&put("key", 1).unwrap());
            }
            let due = self.maintenance.scheduled_compaction(at(self.uptime), &self.state_machine);
            due.iter().for_each(|operation| self.commit(operation));
        }
    }

    /// Restarts from a checkpoint.
    fn restart(&mut self) {
        let mut walk = Walk::begin(&mut self.state_machine, HoldPurpose::Checkpoint);
        let mut loader = Loader::default();
        let mut load = |row: &[u8]| loader.row(row.to_vec().into()).unwrap();
        while self.state_machine.state().walk(&mut walk.cursor, 100, &mut load) {}
        self.state_machine = StateMachine::load((walk.index, 1), &walk.meta, loader).unwrap();
        self.maintenance = maintenance(self.retention);
        self.uptime = 0;
        self.start_time = self.state_machine.time();
    }
}

#[test]
fn periodic_compaction_runs_once_per_retention_period() {
    let mut member = Periodic::new(10 * MINUTE);
    member.run(35, true);
    assert_eq!(member.compactions, [(11, 1), (21, 11), (31, 21)]);
}

#[test]
fn periodic_compaction_runs_hourly_if_the_retention_is_longer() {
    let mut member = Periodic::new(180 * MINUTE);
    member.run(310, true);
    assert_eq!(member.compactions, [(181, 1), (241, 61), (301, 121)]);
}

#[test]
fn a_restart_does_not_reset_the_age_of_history() {
    let mut member = Periodic::new(60 * MINUTE);
    for _ in 0..5 {
        member.run(20, true);
        member.restart();
    }
    assert_eq!(member.compactions, [(61, 1), (81, 21)]);
}

#[test]
fn a_received_state_has_the_ages_of_the_sender() {
    let mut member = Periodic::new(60 * MINUTE);
    member.run(20, true);
    let sender = &mut member.state_machine;
    let mut sending = Sending::begin(sender, HoldPurpose::Transfer);
    let mut receiving = Receiving::begin(sending.head().into()).unwrap();
    let values = crate::DiskValues(quorate_log::MemoryDisk::default());
    let mut frame = Vec::new();
    while sending.frame(sender, &values, 100, usize::MAX, &mut frame).unwrap() {}
    frame.extend(sending.end().unwrap());
    receiving.take(frame.into(), &[]).unwrap();
    assert_eq!(receiving.finish().unwrap().ages, sender.ages);
}

#[test]
fn history_ages_without_writes_and_then_nothing_more_is_logged() {
    let mut member = Periodic::new(60 * MINUTE);
    member.run(1, true);
    for _ in 0..5 {
        member.run(20, false);
        member.restart();
    }
    assert_eq!(member.compactions, [(70, 1)]);
    let applied = member.state_machine.applied();
    member.run(1_000, false);
    assert_eq!(member.state_machine.applied(), applied);
}

#[test]
fn default_compaction_keeps_history_that_costs_little() {
    let state = logged((0..10_000).map(|_| 0));
    let store = state.store();
    let bytes = store.live_bytes();
    let memory_bytes = store.history_memory_bytes();
    let oldest = |keeps_cheap_history, quota_bytes, history_bytes| {
        let mut maintenance = maintenance(MINUTE);
        let compaction = AutoCompaction::Periodic { retention: MINUTE, keeps_cheap_history };
        (maintenance.limits.quota_bytes, maintenance.limits.history_bytes) =
            (quota_bytes, history_bytes);
        maintenance.limits.compaction = compaction;
        maintenance.oldest_cheap_revision(store)
    };
    assert_eq!(oldest(true, None, u64::MAX), store.oldest().get());
    assert!(oldest(true, Some(16 * bytes), u64::MAX).abs_diff(5_000) < 100);
    assert!(oldest(true, None, 4 * memory_bytes).abs_diff(7_500) < 100);
    assert_eq!(oldest(true, Some(1), 1), 9_001, "the last 1,000 revisions");
    assert_eq!(oldest(false, None, u64::MAX), u64::MAX, "an explicit retention");
}

#[test]
fn maintenance_1_member_neither_clears_a_clients_alarm_nor_undoes_its_clearing() {
    let mut maintenance = maintenance(MINUTE);
    let mut state = ReplicatedState::default();
    let alarm = maintenance.local_alarm;
    let full = Some(Shortage::Disk);
    let idle = Space::default();
    let raised = |raise| Some(Operation::Alarm { alarm, raise, by: AlarmBy::Member });
    assert_eq!(maintenance.alarm(at(0), state.store(), full, idle, true), raised(true));
    assert_eq!(maintenance.alarm(at(0), state.store(), full, idle, true), None, "it is proposed");
    assert_eq!(
        maintenance.alarm(at(1), state.store(), full, idle, true),
        raised(true),
        "it was lost"
    );
    apply(&mut state, raised(true));
    assert_eq!(maintenance.alarm(at(2), state.store(), full, idle, true), None);
    apply(&mut state, Some(Operation::Alarm { alarm, raise: false, by: AlarmBy::Client }));
    assert_eq!(maintenance.alarm(at(3), state.store(), full, idle, true), None);
    let refused = Space { refused_for_disk: true, ..idle };
    assert_eq!(maintenance.alarm(at(4), state.store(), full, refused, true), raised(true));
    apply(&mut state, raised(true));
    assert_eq!(
        maintenance.alarm(at(5), state.store(), None, Space::default(), true),
        raised(false)
    );
    apply(&mut state, Some(Operation::Alarm { alarm, raise: true, by: AlarmBy::Client }));
    assert_eq!(maintenance.alarm(at(6), state.store(), None, Space::default(), true), None);
}

fn no_space(member: u64, raise: bool, by: AlarmBy) -> Option<Operation> {
    let kind = AlarmKind::NoSpace;
    let alarm = Alarm { member, kind };
    Some(Operation::Alarm { alarm, raise, by })
}

// MAINTENANCE-2.
#[test]
fn leader_clears_only_automatic_alarms_of_silent_members_and_only_with_space() {
    let mut maintenance = maintenance(MINUTE);
    let mut state = with_voters(4);
    apply(&mut state, Some(Operation::LeaseGrant { id: 1, ttl_s: 9 }));
    for member in 1..=3 {
        apply(&mut state, no_space(member, true, AlarmBy::Member));
    }
    apply(&mut state, no_space(4, true, AlarmBy::Client));
    let mut cleared = |minute, quota_bytes| {
        maintenance.limits.quota_bytes = Some(quota_bytes);
        maintenance.clear_orphaned_alarms(at(minute), &state, |member| member != 2)
    };
    assert_eq!(cleared(0, 1_000), [], "a new leader has heard nobody yet");
    assert_eq!(cleared(1, 29), [], "the quota is almost full");
    let clear = no_space(3, false, AlarmBy::Member);
    assert_eq!(cleared(2, 1_000), clear.as_slice());
    assert_eq!(cleared(2, 1_000), [], "it is proposed");
}

// A member without a vote must not restrict the cluster (MAINTENANCE-3).
#[test]
fn the_alarm_of_a_former_voter_stays_only_while_the_leaders_quota_is_exceeded() {
    let mut maintenance = maintenance(MINUTE);
    let mut state = with_voters(1);
    apply(&mut state, put("key", 1_000));
    apply(&mut state, no_space(2, true, AlarmBy::Member));
    let bytes = state.store().live_bytes();
    maintenance.limits.quota_bytes = Some(bytes - 1);
    for minute in 0..2 {
        assert_eq!(maintenance.clear_orphaned_alarms(at(minute), &state, |_| true), []);
    }
    maintenance.limits.quota_bytes = Some(bytes);
    let commands = maintenance.clear_orphaned_alarms(at(2), &state, |_| true);
    assert_eq!(commands, no_space(2, false, AlarmBy::Member).as_slice());
}

fn with_voters(count: u64) -> ReplicatedState {
    let members = (1..=count).map(|id| quorate_store::MemberInfo { id, ..Default::default() });
    ReplicatedState::with_members(members)
}

// MAINTENANCE-2.
#[test]
fn member_with_a_full_disk_raises_its_alarm_again_when_others_write() {
    let mut maintenance = maintenance(MINUTE);
    let mut state = with_voters(2);
    let full = Some(Shortage::Disk);
    let idle = Space::default();
    let raise = no_space(1, true, AlarmBy::Member);
    assert_eq!(maintenance.alarm(at(0), state.store(), full, idle, true), raise);
    apply(&mut state, raise.clone());
    assert_eq!(maintenance.alarm(at(1), state.store(), full, idle, true), None);
    apply(&mut state, no_space(1, false, AlarmBy::Member));
    apply(&mut state, put("key", 5));
    assert_eq!(maintenance.alarm(at(2), state.store(), full, idle, true), raise);
}

/// A member with enough disk space, memory and room in its queue.
struct Member1 {
    limits: StateLimits,
    kinds: Arc<KindSizes>,
    elapsed: Duration,
}

impl Host for Member1 {
    fn member_id(&self) -> u64 {
        1
    }

    fn limits(&self) -> &StateLimits {
        &self.limits
    }

    fn is_low_on_space(&self) -> bool {
        false
    }

    fn is_memory_full(&self) -> bool {
        false
    }

    fn queue(&self) -> Queue {
        let limits = QueueLimits::new(1, 1, 0);
        Queue { limits, peers: 0, requests: 0, bytes: 0, bytes_in_line: 0, is_behind: false }
    }

    fn voter_state_bytes(&self) -> Option<u64> {
        None
    }

    fn kinds(&self) -> Arc<KindSizes> {
        self.kinds.clone()
    }

    fn elapsed(&self) -> Duration {
        self.elapsed
    }
}

fn write(operation: &Operation) -> Write<'_> {
    let cost_limits = quorate_store::CostLimits::DEFAULT;
    Write { requester: &Requester::Member, operation, cost_limits, timeout: MINUTE }
}

// MAINTENANCE-5, ADMISSION-3.
#[test]
fn a_member_that_cannot_purge_raises_no_alarm_and_admits_writes() {
    let mut maintenance = maintenance(MINUTE);
    let mut state = with_voters(1);
    maintenance.limits.quota_bytes = Some(100_000);
    let admit = |state: &ReplicatedState, limits: &StateLimits| {
        let mut admission = Admission::default();
        let operation = put("key", 5_000).unwrap();
        let mut steps = (0..4).map(|minutes| {
            let kinds = Arc::new(KindSizes::new(kubernetes()));
            let host = Member1 { limits: *limits, kinds, elapsed: minutes * MINUTE };
            admission.step(&write(&operation), state, &host)
        });
        steps.position(|step| matches!(step, Step::Admit))
    };
    for minute in 0..2_000 {
        assert!(admit(&state, &maintenance.limits).is_some());
        apply(&mut state, put("key", 5_000));
        if minute % 10 == 0 {
            let revision = state.store().revision().to_wire();
            apply(&mut state, Some(Operation::Compact { revision }));
        }
        assert_eq!(
            maintenance.alarm(at(minute), state.store(), None, Space::default(), true),
            None
        );
    }
    assert!(state.store().live_bytes() > 100 * 100_000);
    assert_eq!(admit(&state, &maintenance.limits), Some(0), "it waits in vain");
    (0..20).for_each(|_| apply(&mut state, put("key", 5_000)));
    assert_eq!(admit(&state, &maintenance.limits), None);
    let alarm = maintenance.alarm(at(2_000), state.store(), None, Space::default(), true);
    assert_eq!(alarm, no_space(1, true, AlarmBy::Member));
    let estimate = state.store().live_bytes_after_purge();
    while state.purge(100) {}
    assert_eq!(state.store().live_bytes(), estimate);
}

const QUOTA_BYTES: u64 = 16 << 20;

/// The only member of a cluster, whose writes pass its admission.
struct Kubernetes {
    state: ReplicatedState,
    ages: Ages,
    maintenance: Maintenance,
    now: Monotonic,
}

impl Kubernetes {
    fn new() -> Self {
        let limits = maintenance(MINUTE).limits;
        let limits =
            StateLimits { quota_bytes: Some(QUOTA_BYTES), compacts_for_quota: true, ..limits };
        let state = with_voters(1);
        let now = Monotonic(0);
        let maintenance = Maintenance::new(1, limits, kubernetes(), now);
        Self { state, ages: Ages::default(), maintenance, now }
    }

    /// Lets a few ticks pass.
    fn rest(&mut self, ms: u64) {
        for _ in 0..ms / 100 {
            self.now = after(self.now, 100);
            let time = ClusterTime(self.now.0);
            let store = self.state.store();
            self.ages.note(time, store.revision());
            if let Some(demand) = self.maintenance.check_quota(self.now, store, &self.ages, time) {
                apply(&mut self.state, Some(demand.compaction.operation()));
            }
        }
    }

    fn put(&mut self, key: &str, value_bytes: usize) -> Result<(), Refusal> {
        self.execute(put(key, value_bytes).unwrap())
    }

    fn execute(&mut self, operation: Operation) -> Result<(), Refusal> {
        let mut admission = Admission::default();
        for minutes in 0.. {
            let limits = self.maintenance.limits;
            let kinds = self.maintenance.kinds();
            let host = Member1 { limits, kinds, elapsed: minutes * MINUTE };
            match admission.step(&write(&operation), &self.state, &host) {
                Step::Admit => break,
                Step::Refuse(Rejection::Store(refusal)) => return Err(refusal),
                Step::Refuse(_) | Step::Wait(..) => assert!(minutes < 4),
            }
        }
        apply(&mut self.state, Some(operation));
        Ok(())
    }

    /// Writes a key at each tick, until that is refused.
    fn flood(&mut self, key: impl Fn(u64) -> String) -> Refusal {
        let refusal = (0..500).find_map(|number| {
            self.rest(100);
            self.put(&key(number), 100_000).err()
        });
        refusal.expect("it is bounded")
    }

    /// How much of the reserve is used, in percent.
    fn reserve_percent(&self) -> u64 {
        let bytes = self.state.store().live_bytes_after_purge();
        bytes.saturating_sub(QUOTA_BYTES) * 400 / QUOTA_BYTES
    }
}

#[test]
fn admission_8_a_full_quota_admits_the_renewal_of_a_v2_lock() {
    let set = |path: &'static str| {
        let write = tree::Write { value: Blob::new("a".into()), ttl_s: Some(30), refresh: false };
        let path = tree::Path::parse(path.into()).unwrap();
        Operation::Tree(tree::Request { path, op: tree::Op::Set { dir: false, write } })
    };
    let mut cluster = Kubernetes::new();
    cluster.execute(set("/leader")).unwrap();
    assert_eq!(cluster.flood(|number| format!("big/{number}")), Refusal::NoSpace);
    apply(&mut cluster.state, put("last", 100_000));
    for _ in ["without the alarm", "with it"] {
        assert_eq!(cluster.execute(set("/leader")), Ok(()));
        assert_eq!(cluster.execute(set("/other")), Err(Refusal::NoSpace));
        apply(&mut cluster.state, no_space(1, true, AlarmBy::Member));
    }
}

#[test]
fn history_that_must_be_kept_is_not_compacted_for_the_quota() {
    let mut cluster = Kubernetes::new();
    cluster.maintenance.limits.compaction = AutoCompaction::Never;
    assert_eq!(cluster.flood(|_| "key".to_owned()), Refusal::NoSpace);
    cluster.rest(62_000);
    assert_eq!(cluster.state.store().oldest(), Revision::ZERO);
}

// QUOTA-1, QUOTA-3.
#[test]
fn kinds_stop_one_by_one_and_leases_are_refused_last() {
    let mut cluster = Kubernetes::new();
    // More keys than one step of a scan visits.
    (0..25_000).for_each(|number| cluster.put(&format!("/registry/pods/{number}"), 1).unwrap());
    for (kind, percent) in [("example.com/widgets", 15..30), ("secrets", 40..60)] {
        let refusal = cluster.flood(|number| format!("/registry/{kind}/default/{number}"));
        assert_eq!(refusal, Refusal::KindFull(format!("/registry/{kind}/")));
        assert!(percent.contains(&cluster.reserve_percent()), "{}", cluster.reserve_percent());
        cluster.put("/registry/pods/new", 1).unwrap();
    }
    let widget = "/registry/example.com/widgets/default/0";
    assert!(matches!(cluster.put(widget, 100_513), Err(Refusal::KindFull(_))));
    cluster.put(widget, 100_512).unwrap();
    let lease = "/registry/leases/kube-system/scheduler";
    assert_eq!(cluster.flood(|number| format!("other/{number}")), Refusal::ReserveFull);
    assert!((72..=75).contains(&cluster.reserve_percent()));
    assert_eq!(cluster.flood(|_| "other/0".to_owned()), Refusal::ReserveFull);
    assert!((85..=87).contains(&cluster.reserve_percent()));
    assert_eq!(cluster.flood(|_| lease.to_owned()), Refusal::NoSpace);
    assert!((97..=100).contains(&cluster.reserve_percent()));
    cluster.rest(62_000);
    cluster.put(widget, 100_000).unwrap();
}

// QUOTA-3.
#[test]
fn a_kind_that_fills_the_quota_with_history_stops_only_itself() {
    let mut cluster = Kubernetes::new();
    let kind = "/registry/example.com/widgets/";
    let refusal = cluster.flood(|_| format!("{kind}default/one"));
    assert_eq!(refusal, Refusal::KindFull(kind.to_owned()));
    assert!((45..60).contains(&cluster.reserve_percent()), "{}", cluster.reserve_percent());
    cluster.put("/registry/pods/new", 1_000).unwrap();
    cluster.rest(62_000);
    cluster.put(&format!("{kind}default/one"), 100_000).unwrap();
}

// Pods take most of the quota, and Events fill the rest (QUOTA-3).
#[test]
fn the_kind_that_grows_is_stopped_and_named_and_not_the_largest() {
    let mut cluster = Kubernetes::new();
    (0..140).for_each(|number| cluster.put(&format!("/registry/pods/{number}"), 100_000).unwrap());
    cluster.rest(1_000);
    assert_eq!(cluster.maintenance.kinds().growing(), None);
    let kind = "/registry/events/";
    let refusal = cluster.flood(|number| format!("{kind}default/{number}"));
    assert_eq!(refusal, Refusal::KindFull(kind.to_owned()));
    assert_eq!(cluster.maintenance.kinds().growing().unwrap().0, kind);
    cluster.put("/registry/pods/new", 100_000).unwrap();
    // The flood gets a smaller share after each restart, and younger pods get no blame.
    for round in 0..3 {
        cluster.maintenance =
            Maintenance::new(1, cluster.maintenance.limits, kubernetes(), cluster.now);
        assert_eq!(cluster.put(&format!("{kind}default/early"), 1), Err(Refusal::ReserveFull));
        cluster.rest(200);
        assert_eq!(cluster.maintenance.kinds().growing(), None);
        let refusal = cluster.flood(|number| format!("{kind}default/{round}-{number}"));
        assert_eq!(refusal, Refusal::KindFull(kind.to_owned()));
    }
    assert!(cluster.reserve_percent() < 70, "{}", cluster.reserve_percent());
    cluster.put("/registry/pods/last", 100_000).unwrap();
}

#[test]
fn the_number_of_known_kinds_is_bounded() {
    let mut cluster = Kubernetes::new();
    (0..50_000).for_each(|number| cluster.put(&format!("/registry/{number:05}/a"), 220).unwrap());
    cluster.rest(1_000);
    cluster.put("/registry/04096/b", 1_000_000).unwrap();
    cluster.put("/registry/04095/b", 500_000).unwrap();
    cluster.rest(2_000);
    assert_eq!(cluster.maintenance.kinds().growing().unwrap().0, "/registry/04095/");
}

// QUOTA-2.
#[test]
fn old_history_gives_way_for_the_quota_but_only_if_that_makes_room() {
    let mut cluster = Kubernetes::new();
    for _ in 0..1_000 {
        cluster.rest(1_000);
        cluster.put("key", 100_000).unwrap();
        let store = cluster.state.store();
        assert!(store.compacted() <= 0 || store.revision().get() - store.oldest().get() > 140);
    }
    assert!(cluster.state.store().compacted() > 800);

    let mut cluster = Kubernetes::new();
    assert_eq!(cluster.flood(|_| "key".to_owned()), Refusal::NoSpace, "all history is recent");
    assert!(cluster.reserve_percent() > 95);

    let mut cluster = Kubernetes::new();
    assert_eq!(cluster.flood(|number| number.to_string()), Refusal::NoSpace);
    assert_eq!(cluster.reserve_percent(), 0, "as in etcd");
    // Other members have admitted more.
    ["a", "a", "b"].into_iter().for_each(|key| apply(&mut cluster.state, put(key, 100_000)));
    cluster.rest(120_000);
    assert!(cluster.state.store().compacted() <= 0);
}

const SEGMENT_BYTES: u64 = 100_000;

#[test]
fn quota_3_a_burst_between_two_scans_stops_only_its_own_kind() {
    let mut cluster = Kubernetes::new();
    let event = |number: u64| format!("/registry/events/ns/{number}");
    let before_scan = QUOTA_BYTES / 100 * 95 / 100_000;
    (0..before_scan).for_each(|number| cluster.put(&event(number), 100_000).unwrap());
    cluster.rest(200);
    let refusal = (before_scan..).find_map(|number| cluster.put(&event(number), 100_000).err());
    assert_eq!(refusal, Some(Refusal::KindFull("/registry/events/".into())));
    assert_eq!(cluster.put("/registry/pods/ns/a", 700), Ok(()));
}

/// A store that has written values of 100 bytes to these keys, into consecutive segments.
fn logged(keys: impl Iterator<Item = u64>) -> ReplicatedState {
    let mut state = ReplicatedState::default();
    for (number, key) in (0..).zip(keys) {
        let position = LogPosition { segment: 1 + number / 1_000, ..LogPosition::default() };
        apply_at(&mut state, put(&key.to_string(), 100), position);
    }
    state
}

/// The revision of the early compaction on a full disk of this number of segments.
fn compaction_for_disk(
    state: &ReplicatedState,
    segments: u64,
    is_low_on_space: bool,
) -> Option<u64> {
    let disk = DiskSize { free_bytes: 0, total_bytes: segments * SEGMENT_BYTES };
    let usage = DiskUse {
        segment_bytes: SEGMENT_BYTES,
        checkpoint_interval: SEGMENT_BYTES,
        is_low_on_space,
    };
    let mut maintenance = DiskMaintenance::default();
    let demand = (0..30).find_map(|tick| maintenance.demand(Monotonic(tick), state, disk, usage));
    demand.map(|demand| demand.compaction.revision.get())
}

#[test]
fn maintenance_6_history_is_compacted_only_as_far_as_the_disk_needs() {
    let mut state = logged((0..100_000).map(|_| 0));
    assert_eq!(compaction_for_disk(&state, 108, false), None);
    assert_eq!(compaction_for_disk(&state, 107, false), Some(2_002));
    assert_eq!(compaction_for_disk(&state, 19, false), Some(90_002));
    apply(&mut state, Some(Operation::Compact { revision: 9 }));
    assert_eq!(compaction_for_disk(&state, 18, true), None, "not purged");
}

#[test]
fn no_compaction_is_proposed_that_a_corrupt_alarm_would_refuse() {
    let mut state = ReplicatedState::default();
    let member = 1;
    let kind = AlarmKind::Corrupt;
    let by = AlarmBy::Client;
    for raise in [true, false] {
        let alarm = Alarm { member, kind };
        apply(&mut state, Some(Operation::Alarm { alarm, raise, by }));
        assert_eq!(Compactor::default().is_ready(at(0), state.store()), !raise);
    }
}

#[test]
fn the_compactor_meets_the_highest_demand_once_and_a_follower_first_waits_for_the_leader() {
    let mut state = logged((0..100).map(|_| 0));
    let demand = |revision, shortage, is_urgent| Demand {
        compaction: EarlyCompaction { revision: Revision::new(revision), shortage },
        is_urgent,
    };
    let quota = demand(20, Shortage::Quota, false);
    let history = demand(30, Shortage::History, false);
    let mut compactor = Compactor::default();
    let mut decide = |ms, leads, demands: &[Demand]| {
        compactor.decide(Monotonic(ms), state.store(), leads, demands)
    };
    assert_eq!(decide(0, true, &[quota, history]), Some(history.compaction));
    assert_eq!(decide(1_000, false, &[quota]), None);
    assert_eq!(decide(2_000, false, &[]), None, "the leader has compacted");
    assert_eq!(decide(4_000, false, &[quota]), None);
    assert_eq!(decide(7_000, false, &[quota]), Some(quota.compaction));
    let disk = demand(10, Shortage::Disk, true);
    assert_eq!(decide(8_000, false, &[disk]), Some(disk.compaction));
    assert!(!compactor.is_ready(Monotonic(8_100), state.store()));
    apply(&mut state, Some(disk.compaction.operation()));
    assert!(compactor.is_ready(Monotonic(8_100), state.store()));
}

#[test]
fn the_lower_limit_on_history_is_named_as_the_cause() {
    let state = logged((0..1_000).map(|_| 0));
    let cause = |state_bytes, history_bytes| {
        Some(memory::demand(state.store(), state_bytes, history_bytes)?.compaction.shortage)
    };
    assert_eq!(cause(u64::MAX, 61_000), None);
    assert_eq!(cause(u64::MAX, 45_000), Some(Shortage::History));
    assert_eq!(cause(40_000, 45_000), Some(Shortage::Memory));
}

#[test]
fn maintenance_6_history_stays_if_its_compaction_would_not_end_the_shortage() {
    // A third of each segment is history, so none becomes sparse.
    let mixed = logged((0..20_000).map(|number| number * u64::from(number % 3 > 0)));
    assert_eq!(compaction_for_disk(&mixed, 24, true), None);
    // Two segments of history are enough to resume writes, but not to avoid the alarm.
    let state = logged((0..20_000_u64).map(|number| number.saturating_sub(2_000)));
    assert_eq!(compaction_for_disk(&state, 24, false), None);
    assert_eq!(compaction_for_disk(&state, 24, true), Some(1_002));
    assert_eq!(compaction_for_disk(&state, 22, true), None);
}

const STATE_BYTES: u64 = 100_000;

/// Writes to each of these keys, and compacts as a leader does.
fn write_within_memory(
    state: &mut ReplicatedState,
    usage: &mut MemoryUse,
    keys: impl Iterator<Item = u64>,
) {
    for key in keys {
        apply(state, put(&key.to_string(), 1));
        usage.update(state, STATE_BYTES, false);
        if let Some(demand) = memory::demand(state.store(), STATE_BYTES, u64::MAX) {
            apply(state, Some(demand.compaction.operation()));
            while state.purge(100) {}
            assert!(state.store().history_memory_bytes() > STATE_BYTES / 16, "too little is left");
        }
    }
}

#[test]
fn maintenance_7_history_takes_the_memory_that_the_keys_leave() {
    let mut state = ReplicatedState::default();
    let mut usage = MemoryUse::default();
    for keys in [1, 100, 500] {
        write_within_memory(&mut state, &mut usage, (0..50_000).map(|number| number % keys));
        let bytes = state.store().live_memory_bytes() + state.store().history_memory_bytes();
        assert!((STATE_BYTES / 10 * 7..=STATE_BYTES).contains(&bytes), "{bytes}");
        assert!(!usage.is_full);
    }
}

#[test]
fn maintenance_7_the_memory_is_full_only_while_the_live_keys_do_not_fit() {
    let mut state = ReplicatedState::default();
    let mut usage = MemoryUse::default();
    write_within_memory(&mut state, &mut usage, 1_000..2_015);
    assert!(usage.is_full);
    // Without a purge.
    for (end, is_full) in [("1020", true), ("1150", false)] {
        let range = KeyRange::from_parts("1000".into(), end.into());
        let prev_kv = false;
        apply(&mut state, Some(Operation::DeleteRange(DeleteRange { range, prev_kv })));
        usage.update(&state, STATE_BYTES, false);
        assert_eq!(usage.is_full, is_full);
    }
}

#[test]
fn history_that_must_be_kept_fills_the_memory_until_a_client_compacts_it() {
    let mut state = ReplicatedState::default();
    let mut usage = MemoryUse::default();
    (0..5_000).for_each(|_| apply(&mut state, put("key", 1)));
    usage.update(&state, STATE_BYTES, true);
    assert!(usage.is_full);
    let revision = state.store().revision().to_wire();
    apply(&mut state, Some(Operation::Compact { revision }));
    while state.purge(100) {}
    usage.update(&state, STATE_BYTES, true);
    assert!(!usage.is_full);
}

fn put(key: &str, value_bytes: usize) -> Option<Operation> {
    Some(Operation::Put(Put {
        key: key.to_owned().into(),
        value: Blob::new(vec![0; value_bytes].into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }))
}

fn apply(state: &mut ReplicatedState, operation: Option<Operation>) {
    apply_at(state, operation, LogPosition::default());
}

fn apply_at(state: &mut ReplicatedState, operation: Option<Operation>, position: LogPosition) {
    let proposal = Proposal::new(RequestId::default(), UnixMs(0), &operation.expect("a command"));
    let command = Command::decode(&proposal.stamp(ClusterTime(0))).expect("valid");
    let values = crate::DiskValues(quorate_log::MemoryDisk::default());
    state.apply(command, position, &values).expect("no values");
}
