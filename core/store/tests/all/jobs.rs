//! Jobs: each transition and refusal, their limits, and random actions against the model.

use bytes::Bytes;
use quorate_model::{Model, Times};
use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
use quorate_store::job::{
    Action, JobId, JobStep, Kind, MAX_FINISHED_JOBS, MAX_JOBS, MAX_TEXT_BYTES, Outcome, Plan,
    Progress, Refusal, TTL_MS,
};
use quorate_store::tenant::{self, Change, Limit, Phase, Tenant};
use quorate_store::{
    ClusterTime, Command, MemberChange, MemberInfo, ReplicatedState, Requester, Revision, Store,
    StoreId, UnixMs, mirror,
};

use crate::support::{FakeLog, Rng, load, rows};

type Verdict = Result<(), quorate_store::Refusal>;

/// The ids of the first and the second job.
const ONE: u64 = 101;
const TWO: u64 = 102;

/// Tenant `n` has the name `tn`, and the id and instance `n`.
fn tenant(id: u64) -> Tenant {
    Tenant::new(id, format!("t{id}"))
}

fn start(kind: Kind, tenant: Tenant) -> Action {
    let command = String::new();
    Action::Start(Box::new(Plan { kind, tenant, command }))
}

fn commit(revision: u64) -> Action {
    Action::Commit { revision: Revision::new(revision), bump_revision: 0 }
}

fn prepare(revision: u64, tenant: Tenant) -> Action {
    let (revision, tenant) = (Revision::new(revision), Box::new(tenant));
    Action::Prepare { revision, tenant }
}

fn renew() -> Action {
    Action::Renew(Progress::default())
}

fn set(id: u64, is_suspended: Option<bool>, limits: &[(Limit, u64)]) -> Change {
    Change::Set { id, is_open: None, is_suspended, limits: limits.to_vec() }
}

fn put() -> Operation {
    Operation::Put(Put {
        key: Bytes::from("old"),
        value: Blob::new(Bytes::from("v")),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

fn begin(complete_at: u64) -> Operation {
    Operation::Mirror(mirror::Change::Begin {
        source: 1,
        complete_at: Revision::new(complete_at),
        attempt: 0,
    })
}

/// Copies one key, whose name is its revision, and a lease with that id.
fn copy_key(revision: u64) -> Operation {
    let (after, revision) = (Revision::new(revision - 1), Revision::new(revision));
    Operation::Mirror(mirror::Change::Write(mirror::Batch {
        after,
        revision,
        compacted: -1,
        leases: vec![(revision.to_wire(), 60)],
        writes: vec![mirror::Write {
            revision,
            sub: 0,
            key: revision.to_string().into(),
            create: revision,
            version: 1,
            lease: 0,
            value: Blob::new(Bytes::from("v")),
        }],
    }))
}

fn copy_v2(revision: u64) -> Operation {
    Operation::Mirror(mirror::Change::WriteV2(mirror::V2Batch {
        after: Revision::new(revision - 1),
        revision: Revision::new(revision),
        writes: Vec::new(),
    }))
}

fn refused(refusal: impl Into<quorate_store::Refusal>) -> Verdict {
    Err(refusal.into())
}

#[derive(Default)]
struct Cluster {
    state: ReplicatedState,
    log: FakeLog,
    time: u64,
    /// If set, each command is compared with it.
    model: Option<Model>,
}

impl Cluster {
    /// With tenant 1, which has the store 1 and one key at revision 2.
    fn new() -> Self {
        let mut cluster = Self::default();
        cluster.change(Change::Create(tenant(1))).expect("a tenant");
        cluster.operate(1, &put()).expect("a put");
        cluster
    }

    fn apply(&mut self, store: StoreId, requester: &Requester, operation: &Operation) -> Verdict {
        let (id, wall) = (RequestId::default(), UnixMs(self.time));
        let entry = Proposal::for_store(store, requester, id, wall, operation);
        let entry = entry.stamp(ClusterTime(self.time));
        let command = Command::decode(&entry).expect("it was encoded");
        let (position, digest) = (self.log.append(&entry), self.state.digest());
        let outcome = self.state.apply(command.clone(), position, &self.log);
        let outcome = outcome.expect("values of the log");
        if let Some(model) = &mut self.model {
            assert_eq!(outcome, model.apply(&command, Times::default()), "{command:?}");
        }
        let is_unchanged = self.state.digest() == digest;
        assert!(outcome.result.is_ok() || is_unchanged, "STORE-5");
        outcome.result.map(drop)
    }

    fn operate(&mut self, store: u64, operation: &Operation) -> Verdict {
        self.apply(StoreId(store), &Requester::Member, operation)
    }

    fn change(&mut self, change: Change) -> Verdict {
        self.operate(0, &Operation::Tenant(change))
    }

    fn act(&mut self, job: u64, action: Action) -> Verdict {
        let id = JobId(job);
        self.change(Change::Job { id, action })
    }

    /// Sends a command as the worker of a job, to the store that this has or had.
    fn work(&mut self, job: u64, operation: &Operation) -> Verdict {
        let store = self.state.job(JobId(job)).expect("a job").store;
        self.apply(store, &Requester::Job(JobId(job)), operation)
    }

    /// Starts a job, and copies two keys and leases, up to revision 3.
    fn fill(&mut self, job: u64, kind: Kind, tenant: Tenant) {
        self.act(job, start(kind, tenant)).expect("a new job");
        for operation in [begin(3), copy_key(2), copy_key(3)] {
            self.work(job, &operation).expect("a copy");
        }
    }

    fn step(&self, job: u64) -> JobStep {
        self.state.job(JobId(job)).expect("a job").step
    }

    fn store_of(&self, tenant: u64) -> &Store {
        let store = self.state.find_by_id(tenant).expect("a tenant");
        self.state.get(store).expect("its store")
    }

    fn tenant(&self, id: u64) -> &Tenant {
        self.store_of(id).tenant().expect("a tenant")
    }

    fn reload(&mut self) {
        let loaded = load(&rows(&self.state, 100)).expect("valid rows");
        assert_eq!(loaded.digest(), self.state.digest());
        assert!(loaded.jobs().eq(self.state.jobs()));
        self.state = loaded;
    }
}

/// PHASE-1
#[test]
fn restore_swaps_the_store_keeps_the_settings_and_compacts_earlier_revisions() {
    let mut cluster = Cluster::new();
    cluster.fill(ONE, Kind::Restore, tenant(1));
    (0..2_000).for_each(|_| cluster.operate(1, &put()).unwrap());
    let settings = set(1, Some(true), &[(Limit::Keys, 5)]);
    cluster.change(settings).unwrap();
    let (instance, before) = (ONE, cluster.store_of(1).revision());
    let expected = Tenant { instance, ..cluster.tenant(1).clone() };
    assert!(cluster.store_of(1).live_version(b"old").is_some());

    cluster.act(ONE, commit(3)).unwrap();
    assert_eq!(cluster.operate(1, &put()), refused(tenant::Refusal::Closed));
    while cluster.state.purge(100) {}
    cluster.reload();
    let store = cluster.store_of(1);
    assert_eq!(store.tenant(), Some(&expected));
    assert!(store.oldest() > before.next() && store.oldest() == store.revision());
    assert!(store.live_version(b"old").is_none() && store.live_key_count() == 2);
    assert!(store.last_mirror().is_none());
}

#[test]
fn commit_refuses_a_copy_that_is_incomplete_empty_or_beyond_the_limits() {
    let mut cluster = Cluster::new();
    let unverified = refused(Refusal::Unverified(JobId(ONE)));
    cluster.act(ONE, start(Kind::Restore, tenant(1))).unwrap();
    assert_eq!(cluster.act(ONE, commit(1)), unverified);
    cluster.work(ONE, &begin(1)).unwrap();
    assert_eq!(cluster.act(ONE, commit(1)), refused(Refusal::Empty(1)));
    cluster.work(ONE, &begin(3)).unwrap();
    cluster.work(ONE, &copy_key(2)).unwrap();
    assert_eq!(cluster.act(ONE, commit(2)), unverified);
    cluster.work(ONE, &copy_key(3)).unwrap();
    assert_eq!(cluster.act(ONE, commit(2)), unverified);
    for limit in [Limit::Keys, Limit::Leases] {
        cluster.change(set(1, None, &[(limit, 1)])).unwrap();
        let exceeds = refused(Refusal::Exceeds(limit, 2));
        assert_eq!(cluster.act(ONE, commit(3)), exceeds);
        cluster.change(set(1, None, &[(limit, 2)])).unwrap();
    }
    let overflow = Action::Commit { revision: Revision::new(3), bump_revision: u64::MAX };
    let invalid = refused(Refusal::Invalid("revision"));
    assert_eq!(cluster.act(ONE, overflow), invalid);
    assert_eq!(cluster.act(ONE, commit(3)), Ok(()));
}

/// PHASE-3
#[test]
fn clone_is_no_tenant_until_its_commit_but_reserves_name_and_id() {
    let mut cluster = Cluster::new();
    let mut clone = tenant(2);
    (clone.is_open, clone.instance) = (true, 0);
    cluster.fill(ONE, Kind::Clone, clone.clone());
    cluster.reload();
    assert_eq!(cluster.state.find_by_name("t2"), None);
    assert_eq!(cluster.state.find_by_id(2), None);
    let busy = refused(Refusal::Busy("t2".into(), JobId(ONE)));
    for rival in [Tenant::new(2, "other"), Tenant::new(3, "t2")] {
        assert_eq!(cluster.change(Change::Create(rival.clone())), busy);
        assert_eq!(cluster.act(TWO, start(Kind::MoveIn, rival)), busy);
    }
    let exists = refused(tenant::Refusal::NameExists("t1".into()));
    assert_eq!(cluster.act(TWO, start(Kind::Clone, tenant(1))), exists);

    let bump = Action::Commit { revision: Revision::new(3), bump_revision: 7 };
    cluster.act(ONE, bump).unwrap();
    clone.instance = ONE;
    assert_eq!(cluster.tenant(2), &clone);
    let store = cluster.store_of(2);
    assert_eq!([store.revision(), store.oldest()], [Revision::new(10); 2]);
    assert_eq!(store.running_leases().count(), 2);
}

/// PHASE-3
#[test]
fn job_needs_an_idle_tenant_with_its_instance_that_is_no_mirror() {
    for kind in [Kind::Restore, Kind::MoveOut] {
        let mut cluster = Cluster::new();
        let not_found = refused(tenant::Refusal::NotFound(2));
        assert_eq!(cluster.act(ONE, start(kind, tenant(2))), not_found);
        let earlier = Tenant { instance: 9, ..tenant(1) };
        let changed = refused(Refusal::OtherInstance("t1".into()));
        assert_eq!(cluster.act(ONE, start(kind, earlier)), changed);
        cluster.change(Change::Create(tenant(2))).unwrap();
        cluster.operate(2, &begin(1)).unwrap();
        let is_mirror = refused(Refusal::IsMirror);
        assert_eq!(cluster.act(ONE, start(kind, tenant(2))), is_mirror);
        let invalid = refused(Refusal::Invalid("id"));
        assert_eq!(cluster.act(0, start(kind, tenant(1))), invalid);

        cluster.act(ONE, start(kind, tenant(1))).unwrap();
        assert_eq!(cluster.act(ONE, start(Kind::Clone, tenant(3))), invalid);
        let busy = refused(Refusal::Busy("t1".into(), JobId(ONE)));
        assert_eq!(cluster.act(TWO, start(Kind::Restore, tenant(1))), busy);
        assert_eq!(cluster.change(Change::Delete { id: 1 }), busy);
        cluster.act(ONE, Action::Cancel).unwrap();
        assert_eq!(cluster.act(TWO, start(Kind::Restore, tenant(1))), Ok(()));
    }
}

/// PHASE-2
#[test]
fn only_the_copy_of_its_running_job_changes_a_filling_store() {
    let mut cluster = Cluster::new();
    cluster.fill(ONE, Kind::Restore, tenant(1));
    let fenced = |job| refused(Refusal::Fenced(JobId(job)));
    let closed = refused(tenant::Refusal::Closed);
    for operation in [put(), Operation::Mirror(mirror::Change::Freeze)] {
        assert_eq!(cluster.work(ONE, &operation), fenced(ONE));
    }
    for (requester, expected) in [
        (Requester::Job(JobId(TWO)), fenced(TWO)),
        (Requester::Member, closed.clone()),
        (Requester::Anonymous, closed),
    ] {
        assert_eq!(cluster.apply(StoreId(2), &requester, &copy_key(4)), expected);
    }
    cluster.act(ONE, commit(3)).unwrap();
    assert_eq!(cluster.work(ONE, &begin(1)), fenced(ONE));
}

#[test]
fn job_expires_only_at_the_deadline_of_its_last_renewal() {
    let mut cluster = Cluster::new();
    cluster.fill(ONE, Kind::Restore, tenant(1));
    cluster.fill(TWO, Kind::MoveIn, tenant(2));
    // The job is alive until its expiry is applied.
    cluster.time = 10 * TTL_MS;
    cluster.act(ONE, renew()).unwrap();
    let deadline = ClusterTime(11 * TTL_MS);
    assert_eq!(cluster.state.job_deadlines(), [(JobId(ONE), deadline)].into());
    let expired = JobStep::Finished(Outcome::Expired);
    for (time, step) in [(deadline.0 - 1, JobStep::Copying), (deadline.0, expired)] {
        cluster.time = time;
        cluster.act(ONE, Action::Expire).unwrap();
        cluster.act(TWO, Action::Expire).unwrap();
        assert_eq!([cluster.step(ONE), cluster.step(TWO)], [step, JobStep::Copying]);
    }
    assert!(cluster.state.get(StoreId(2)).is_none());
    assert!(cluster.store_of(1).live_version(b"old").is_some());
    let ended = Refusal::Ended(JobId(ONE), Outcome::Expired);
    assert_eq!(cluster.state.job_store(JobId(ONE)), Err(ended));
}

/// PHASE-2
#[test]
fn held_tenant_accepts_no_change_and_returns_to_its_own_suspension() {
    for is_suspended in [false, true] {
        let mut cluster = Cluster::new();
        let (id, leases) = (7, vec![(7, ClusterTime(5))]);
        for operation in [Operation::LeaseGrant { id, ttl_s: 60 }, Operation::LeaseEnds { leases }]
        {
            cluster.operate(1, &operation).unwrap();
        }
        cluster.change(set(1, Some(is_suspended), &[])).unwrap();
        let before = cluster.tenant(1).clone();
        cluster.act(ONE, start(Kind::MoveOut, tenant(1))).unwrap();
        assert_eq!(cluster.operate(1, &put()), refused(tenant::Refusal::Closed));
        let busy = refused(Refusal::Busy("t1".into(), JobId(ONE)));
        assert_eq!(cluster.change(set(1, Some(false), &[])), busy);
        assert_eq!(cluster.store_of(1).running_leases().count(), 0);
        let unverified = refused(Refusal::Unverified(JobId(ONE)));
        assert_eq!(cluster.act(ONE, commit(1)), unverified);

        cluster.time = TTL_MS;
        cluster.act(ONE, Action::Expire).unwrap();
        assert_eq!(cluster.tenant(1), &before);
        let ends: Vec<_> = cluster.store_of(1).lease_times().map(|lease| lease.ends).collect();
        assert_eq!(ends, [None], "it has its full TTL again");
    }
}

#[test]
fn suspension_of_a_held_tenant_cancels_its_move() {
    let mut cluster = Cluster::new();
    cluster.act(ONE, start(Kind::MoveOut, tenant(1))).unwrap();
    cluster.change(set(1, Some(true), &[])).unwrap();
    assert_eq!(cluster.step(ONE), JobStep::Delivering(Outcome::Cancelled));
    assert!(cluster.tenant(1).is_suspended);
    // Repeating the setting does not disturb the move of a suspended tenant.
    cluster.act(TWO, start(Kind::MoveOut, tenant(1))).unwrap();
    let busy = refused(Refusal::Busy("t1".into(), JobId(TWO)));
    assert_eq!(cluster.change(set(1, Some(true), &[])), busy);
}

#[test]
fn recovery_suspends_a_held_tenant_because_its_commit_may_be_lost() {
    let mut cluster = Cluster {
        state: ReplicatedState::with_members([MemberInfo { id: 1, ..MemberInfo::default() }]),
        ..Cluster::default()
    };
    for id in [1, 2] {
        cluster.change(Change::Create(tenant(id))).unwrap();
    }
    cluster.act(ONE, start(Kind::MoveOut, tenant(1))).unwrap();
    let change = MemberChange::Alone;
    cluster.operate(0, &Operation::Member { id: 1, change }).unwrap();
    cluster.time = TTL_MS;
    cluster.act(ONE, Action::Expire).unwrap();
    assert_eq!([1, 2].map(|id| cluster.tenant(id).is_served()), [false, true]);
}

/// TENANT-3, PHASE-4
#[test]
fn moved_tenant_never_returns_and_its_verdict_outlives_it() {
    let mut cluster = Cluster::new();
    cluster.act(ONE, start(Kind::MoveOut, tenant(1))).unwrap();
    cluster.act(ONE, commit(2)).unwrap();
    assert_eq!(cluster.tenant(1).phase, Phase::Moved(JobId(ONE)));
    let moved = refused(tenant::Refusal::Moved("t1".into()));
    assert_eq!(cluster.change(set(1, Some(false), &[])), moved);
    for kind in [Kind::Restore, Kind::MoveOut] {
        assert_eq!(cluster.act(TWO, start(kind, tenant(1))), moved);
    }
    assert_eq!(cluster.operate(1, &begin(1)), refused(tenant::Refusal::Closed));
    cluster.change(Change::Delete { id: 1 }).unwrap();
    cluster.reload();
    assert_eq!(cluster.step(ONE), JobStep::Delivering(Outcome::Done));
}

/// PHASE-4
#[test]
fn prepared_copy_is_frozen_and_serves_with_the_settings_of_its_source() {
    let mut cluster = Cluster::new();
    cluster.fill(ONE, Kind::MoveIn, tenant(2));
    let mut source = tenant(2);
    (source.is_open, source.is_suspended) = (true, true);
    source.limits.set([(Limit::Keys, 1)]);
    let unverified = refused(Refusal::Unverified(JobId(ONE)));
    assert_eq!(cluster.act(ONE, prepare(2, source.clone())), unverified);
    let other = refused(Refusal::OtherInstance("t2".into()));
    assert_eq!(cluster.act(ONE, prepare(3, tenant(3))), other);
    cluster.act(ONE, prepare(3, source.clone())).unwrap();
    cluster.reload();
    let fenced = refused(Refusal::Fenced(JobId(ONE)));
    assert_eq!(cluster.work(ONE, &copy_key(4)), fenced);
    let busy = refused(Refusal::Busy("t2".into(), JobId(ONE)));
    assert_eq!(cluster.act(TWO, start(Kind::MoveIn, tenant(2))), busy);

    cluster.act(ONE, Action::Serve).unwrap();
    source.instance = ONE;
    assert_eq!(cluster.tenant(2), &source);
    let store = cluster.store_of(2);
    assert_eq!((store.revision().get(), store.compacted()), (3, -1));
}

#[test]
fn later_move_takes_over_a_copy_that_can_follow_and_fences_its_worker() {
    for (instance, has_v2_nodes, revision) in [(2, false, 3), (9, false, 1), (2, true, 1)] {
        let mut cluster = Cluster::new();
        cluster.fill(ONE, Kind::MoveIn, tenant(2));
        if has_v2_nodes {
            cluster.work(ONE, &copy_v2(4)).unwrap();
        }
        let source = Tenant { instance, ..tenant(2) };
        cluster.act(TWO, start(Kind::MoveIn, source)).unwrap();
        cluster.reload();
        assert_eq!(cluster.step(ONE), JobStep::Finished(Outcome::Superseded));
        assert!(cluster.work(ONE, &begin(3)).is_err());
        assert_eq!(cluster.work(TWO, &begin(3)), Ok(()));
        let store = cluster.state.job_store(JobId(TWO)).unwrap();
        assert_eq!(cluster.state.get(store).unwrap().revision().get(), revision);
        assert_eq!(cluster.state.tenant_count(), 2);
    }
}

/// PHASE-4. Each row has the actions after the start, and then the result of every action: the
/// next step, `=` if it is accepted and the step stays, or `-` if it is refused.
#[test]
fn each_step_accepts_only_its_own_actions() {
    use Kind::{MoveIn, MoveOut, Restore};
    let names = "start renew prepare commit cancel expire serve abort acknowledge";
    for (kind, earlier, expected) in [
        (Restore, "", "= = - done cancelled expired - - -"),
        (Restore, "commit", "= - - = - = - - -"),
        (Restore, "cancel", "= - - - = = - - -"),
        (Restore, "expire", "= - - - = = - - -"),
        (MoveIn, "", "= = prepared - cancelled = - aborted -"),
        (MoveIn, "prepare", "= = = - - = done aborted -"),
        (MoveIn, "prepare abort", "= = - - cancelled = - = -"),
        (MoveIn, "prepare serve", "= - - - - = = - -"),
        (MoveIn, "cancel", "= - - - = = - = -"),
        (MoveOut, "", "= = - done? cancelled? expired? - - -"),
        (MoveOut, "commit", "= - - = - = - - done"),
        (MoveOut, "cancel", "= - - - = = - - cancelled"),
        (MoveOut, "expire", "= - - - = = - - expired"),
        (MoveOut, "commit acknowledge", "= - - = - = - - ="),
        (MoveOut, "expire acknowledge", "= - - - = = - - ="),
    ] {
        let subject = tenant(if kind == MoveIn { 2 } else { 1 });
        let action = |name| match name {
            "start" => start(kind, subject.clone()),
            "renew" => renew(),
            "prepare" => prepare(3, subject.clone()),
            "commit" => commit(if kind == MoveOut { 2 } else { 3 }),
            "cancel" => Action::Cancel,
            "expire" => Action::Expire,
            "serve" => Action::Serve,
            "abort" => Action::Abort,
            _ => Action::Acknowledge,
        };
        let results = names.split(' ').map(|name| {
            let mut cluster = Cluster::new();
            if kind == MoveOut {
                cluster.act(ONE, action("start")).unwrap();
            } else {
                cluster.fill(ONE, kind, subject.clone());
            }
            cluster.time = TTL_MS;
            for name in earlier.split_whitespace() {
                cluster.act(ONE, action(name)).unwrap();
            }
            let before = cluster.step(ONE);
            let result = cluster.act(ONE, action(name));
            cluster.reload();
            match cluster.step(ONE) {
                _ if result.is_err() => "-".to_owned(),
                step if step == before => "=".to_owned(),
                JobStep::Delivering(outcome) => format!("{outcome:?}?").to_lowercase(),
                JobStep::Finished(outcome) => format!("{outcome:?}").to_lowercase(),
                step => format!("{step:?}").to_lowercase(),
            }
        });
        let results: Vec<_> = results.collect();
        assert_eq!(results.join(" "), expected, "{kind:?} after {earlier:?}");
    }
    let unknown = Cluster::new().act(ONE, Action::Cancel);
    assert_eq!(unknown, refused(Refusal::NotFound(JobId(ONE))));
}

#[test]
fn unfinished_jobs_are_limited() {
    let mut cluster = Cluster::new();
    // Undelivered verdicts count, too.
    cluster.act(1, start(Kind::MoveOut, tenant(1))).unwrap();
    cluster.act(1, Action::Cancel).unwrap();
    let max = MAX_JOBS as u64;
    for id in 2..=5 * max {
        let expected = if id <= max { Ok(()) } else { refused(Refusal::TooMany) };
        assert_eq!(cluster.act(id, start(Kind::MoveIn, tenant(id))), expected);
    }
    let take_over = cluster.act(6 * max, start(Kind::MoveIn, tenant(2)));
    assert_eq!(take_over, Ok(()));
    cluster.act(1, Action::Acknowledge).unwrap();
    assert_eq!(cluster.act(7 * max, start(Kind::Restore, tenant(1))), Ok(()));
    cluster.reload();
}

/// PHASE-4
#[test]
fn only_the_last_finished_jobs_are_kept() {
    let mut cluster = Cluster::new();
    cluster.act(u64::MAX, start(Kind::MoveOut, tenant(1))).unwrap();
    cluster.act(u64::MAX, Action::Cancel).unwrap();
    let max = MAX_FINISHED_JOBS as u64;
    for id in (1..=10 * max).rev() {
        cluster.act(id, start(Kind::Restore, tenant(1))).unwrap();
        cluster.act(id, Action::Cancel).unwrap();
        if id == max / 2 {
            cluster.reload();
        }
    }
    let ids = cluster.state.jobs().map(|job| job.id.0);
    assert!(ids.eq([u64::MAX].into_iter().chain((1..=max).rev())));
}

#[test]
fn texts_of_a_job_are_limited() {
    for bytes in [MAX_TEXT_BYTES, MAX_TEXT_BYTES + 1, 1_000 * MAX_TEXT_BYTES] {
        let (mut cluster, text) = (Cluster::new(), "x".repeat(bytes));
        let plan = Plan { kind: Kind::Clone, tenant: tenant(2), command: text.clone() };
        let progress = Progress { activity: text, ..Progress::default() };
        cluster.act(TWO, start(Kind::Restore, tenant(1))).unwrap();
        let results = [
            cluster.act(ONE, Action::Start(Box::new(plan))).is_ok(),
            cluster.act(TWO, Action::Renew(progress)).is_ok(),
        ];
        assert_eq!(results, [bytes == MAX_TEXT_BYTES; 2]);
    }
}

#[test]
fn rows_whose_jobs_and_phases_disagree_are_refused() {
    const JOB_ROW: u8 = 16;
    let mut cluster = Cluster::new();
    let idle = rows(&cluster.state, 100);
    cluster.act(ONE, start(Kind::MoveOut, tenant(1))).unwrap();
    let held = rows(&cluster.state, 100);
    let position = held.iter().position(|row| row[0] == JOB_ROW).unwrap();
    let with_job = |rows: &[Bytes], position| {
        let mut rows = rows.to_vec();
        rows.insert(position, held[position.min(2)].clone());
        rows
    };
    assert_eq!(position, 2, "after the head and the last store");
    let without_job = [&held[..position], &held[position + 1..]].concat();
    assert!(load(&with_job(&without_job, position)).is_ok());
    for rows in [
        with_job(&idle, position),
        with_job(&held, position),
        with_job(&without_job, without_job.len()),
        without_job,
    ] {
        assert!(load(&rows).is_err(), "{rows:?}");
    }
}

/// Sends one random command about three tenants and the last few jobs.
fn send_random_command(cluster: &mut Cluster, rng: &mut Rng, next_job: &mut u64) {
    let mut subject = tenant(1 + rng.below(3));
    subject.instance = match cluster.state.find_by_id(subject.id) {
        Some(_) if !rng.one_in(5) => cluster.tenant(subject.id).instance,
        Some(_) | None => rng.below(2),
    };
    let job = *next_job - 1 - rng.below(3);
    let known = cluster.state.job(JobId(job)).cloned();
    let store = known.as_ref().and_then(|job| cluster.state.get(job.store));
    let revision = store.map_or(1, |store| store.revision().get()) + u64::from(rng.one_in(10));
    let planned = known.as_ref().map_or(tenant(1), |job| job.plan.tenant.clone());
    let kinds = [Kind::Restore, Kind::Clone, Kind::MoveIn, Kind::MoveOut];
    let start = start(kinds[rng.below(4) as usize], subject.clone());
    cluster.time += rng.below(TTL_MS / 4);
    let _ = match rng.below(24) {
        0 => cluster.change(Change::Create(subject)),
        1 => cluster.change(Change::Delete { id: subject.id }),
        2 => {
            let limits = [(Limit::Keys, rng.below(3))];
            cluster.change(set(subject.id, Some(rng.one_in(2)), &limits))
        }
        3 => {
            let store = cluster.state.find_by_id(subject.id);
            cluster.operate(store.map_or(0, |store| store.0), &put())
        }
        4..=7 => cluster.act(*next_job, start).map(|()| *next_job += 1),
        8 if known.is_some() => cluster.act(job, start),
        9..=11 if known.is_some() => cluster.work(job, &begin(1 + rng.below(2))),
        12 | 13 if known.is_some() => cluster.work(job, &copy_key(revision + 1)),
        14 if known.is_some() => cluster.work(job, &copy_v2(revision + 1)),
        15 | 16 => cluster.act(job, prepare(revision, planned)),
        17 | 18 => cluster.act(job, commit(revision)),
        19 => cluster.act(job, Action::Serve),
        _ => {
            use Action::{Abort, Acknowledge, Cancel, Expire};
            let actions = [renew(), Cancel, Expire, Abort, Acknowledge];
            cluster.act(job, actions[rng.below(5) as usize].clone())
        }
    };
}

#[test]
fn random_actions_have_the_effects_that_the_model_predicts() {
    let mut steps = std::collections::BTreeSet::new();
    for seed in 1..=200 {
        let mut cluster = Cluster { model: Some(Model::default()), ..Cluster::default() };
        let (mut rng, mut next_job) = (Rng(seed), ONE);
        for _ in 0..200 {
            send_random_command(&mut cluster, &mut rng, &mut next_job);
            if rng.one_in(20) {
                cluster.reload();
            }
            let (default, model) = (&cluster.state, cluster.model.as_ref().unwrap());
            assert_eq!(default.jobs().count(), model.jobs.len(), "seed {seed}");
            for job in default.jobs() {
                assert_eq!(job, &model.jobs[&job.id], "seed {seed}");
            }
            let stores = default.stores(StoreId::DEFAULT);
            let stores = stores.map(|(id, store)| (id, store.tenant(), store.revision().get()));
            let models = model.stores();
            let models = models.map(|(id, model)| (id, model.tenant.as_ref(), model.revision));
            assert!(stores.eq(models), "seed {seed}");
        }
        steps.extend(cluster.state.jobs().map(|job| format!("{:?}", job.step)));
    }
    assert_eq!(steps.len(), 11, "{steps:?}");
}
