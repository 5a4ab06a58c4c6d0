//! Tenants: their isolation, their limits, and their lives.

use bytes::Bytes;
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Proposal, Put, Range, Relation, RequestId,
    RequestLimits, Txn,
};
use quorate_store::tenant::{
    Change, Limit, MAX_ALARMS, MAX_AUTH_BYTES, MAX_KEY_BYTES, MAX_TENANTS, Refusal, Tenant,
};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, ClusterTime, Command, CostLimits, KeyRange, MemberChange, Outcome,
    Purged, ReplicatedState, Requester, Sliced, Store, StoreId, UnixMs, auth, mirror, tree,
};

use crate::allocator::measure_peak;
use crate::support::generate::Generator;
use crate::support::{Entry, FakeLog, Rng, contents, load, rows};

const LONG_VALUE: &str = "long enough to stay in the log";

#[derive(Default)]
struct Cluster {
    state: ReplicatedState,
    log: FakeLog,
}

impl Cluster {
    /// Tenant `n` has the name `tn`, the id `n`, and the store `n`.
    fn with_tenants(count: u64) -> Self {
        let mut cluster = Self::default();
        (1..=count).for_each(|id| cluster.create(id));
        cluster
    }

    fn create(&mut self, id: u64) {
        let tenant = Tenant::new(id, format!("t{id}"));
        self.change(Change::Create(tenant)).expect("a new tenant");
    }

    fn append(&mut self, store: u64, operation: &Operation) -> Entry {
        let (requester, id) = (Requester::Anonymous, RequestId::default());
        let proposal = Proposal::for_store(StoreId(store), &requester, id, UnixMs(1), operation);
        assert_eq!(proposal.store(), StoreId(store));
        let entry = proposal.stamp(ClusterTime(0));
        (self.log.append(&entry), entry)
    }

    fn apply(&mut self, store: u64, operation: &Operation) -> Outcome {
        let (position, entry) = self.append(store, operation);
        let command = Command::decode(&entry).expect("it was encoded");
        self.state.apply(command, position, &self.log).expect("values of the log")
    }

    /// The result of a command that only a tenant's rules may refuse.
    fn attempt(&mut self, store: u64, operation: &Operation) -> Result<(), Refusal> {
        match self.apply(store, operation).result {
            Ok(_) => Ok(()),
            Err(quorate_store::Refusal::Tenant(refusal)) => Err(refusal),
            Err(other) => panic!("{other}"),
        }
    }

    fn change(&mut self, change: Change) -> Result<(), Refusal> {
        self.attempt(0, &Operation::Tenant(change))
    }

    fn set(
        &mut self,
        id: u64,
        is_suspended: Option<bool>,
        limits: &[(Limit, u64)],
    ) -> Result<(), Refusal> {
        let (is_open, limits) = (None, limits.to_vec());
        self.change(Change::Set { id, is_open, is_suspended, limits })
    }

    fn store(&self, id: u64) -> &Store {
        self.state.get(StoreId(id)).expect("the store exists")
    }
}

fn put_with(key: &str, lease: i64) -> Put {
    Put {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Blob::new(Bytes::from(LONG_VALUE)),
        lease,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn put(key: &str) -> Operation {
    Operation::Put(put_with(key, 0))
}

fn between(start: &'static str, end: &'static str) -> KeyRange {
    KeyRange::from_parts(Bytes::from(start), Bytes::from(end))
}

fn delete(start: &'static str, end: &'static str) -> Operation {
    let (range, prev_kv) = (between(start, end), false);
    Operation::DeleteRange(DeleteRange { range, prev_kv })
}

fn grant(id: i64) -> Operation {
    Operation::LeaseGrant { id, ttl_s: 60 }
}

/// TENANT-1
#[test]
fn each_store_behaves_as_if_it_were_alone() {
    for seed in 1..=40 {
        let (mut rng, mut cluster) = (Rng(seed), Cluster::with_tenants(3));
        let mut alone = [(); 4].map(|()| Store::default());
        for _ in 0..300 {
            let id = rng.below(4);
            let revision = cluster.store(id).revision().to_wire();
            let operation = Generator { rng: &mut rng, revision }.operation();
            let is_valid = operation.check(RequestLimits { max_txn_ops: 128 }).is_ok();
            if !is_valid || matches!(operation, Operation::Member { .. }) {
                continue;
            }
            let (position, entry) = cluster.append(id, &operation);
            let command = Command::decode(&entry).unwrap();
            let tenant_command = Command { store: StoreId::DEFAULT, ..command.clone() };
            let expected =
                alone[id as usize].apply(tenant_command, position, &cluster.log).unwrap();
            let mut sliced = cluster.state.apply_slice(command, position, &cluster.log, &mut 1);
            let outcome = loop {
                sliced = match sliced.unwrap() {
                    Sliced::Done(outcome) => break outcome,
                    Sliced::Paused(paused) => cluster.state.resume(*paused, &cluster.log, &mut 1),
                };
            };
            assert_eq!(outcome, expected, "seed {seed}");
            cluster.state.purge(rng.below(4) as usize);
            if rng.one_in(30) {
                let loaded = load(&rows(&cluster.state, 3)).unwrap();
                assert_eq!(loaded.digest(), cluster.state.digest(), "seed {seed}");
                cluster.state = loaded;
            }
        }
        for (id, alone) in (0..).zip(&alone) {
            let [actual, expected] = [cluster.store(id), alone]
                .map(|store| contents(store, cluster.state.membership(), &cluster.log));
            assert_eq!(actual, expected, "seed {seed}, store {id}");
        }
    }
}

#[test]
fn the_digest_differs_by_the_store_of_a_write_and_by_settings() {
    let digest = |change: &dyn Fn(&mut Cluster)| {
        let mut cluster = Cluster::with_tenants(2);
        change(&mut cluster);
        cluster.state.digest()
    };
    let mut digests = vec![
        Store::default().digest(),
        digest(&|_| ()),
        digest(&|cluster| drop(cluster.apply(0, &put("a")))),
        digest(&|cluster| drop(cluster.apply(1, &put("a")))),
        digest(&|cluster| drop(cluster.apply(2, &put("a")))),
        digest(&|cluster| drop(cluster.set(1, None, &[(Limit::Keys, 1)]))),
        digest(&|cluster| drop(cluster.change(Change::Delete { id: 2 }))),
        Cluster::with_tenants(1).state.digest(),
    ];
    digests.sort_unstable();
    assert!(digests.is_sorted_by(|one, next| one < next), "{digests:x?}");
}

/// TENANT-2
#[test]
fn a_later_tenant_of_the_same_name_gets_no_command_of_the_earlier_one() {
    let mut cluster = Cluster::with_tenants(1);
    cluster.change(Change::Delete { id: 1 }).unwrap();
    cluster.state = load(&rows(&cluster.state, 1)).unwrap();
    cluster.create(1);
    assert_eq!(cluster.state.find_by_name("t1"), Some(StoreId(2)));
    assert_eq!(cluster.attempt(1, &put("a")), Err(Refusal::Closed));
    assert_eq!(cluster.store(2).key_count() + cluster.store(0).key_count(), 0);
}

#[test]
fn names_and_ids_are_valid_and_unique() {
    let mut cluster = Cluster::with_tenants(1);
    let mut create = |id, name: &str| cluster.change(Change::Create(Tenant::new(id, name)));
    for name in ["", "A", "a.b", "-a", "a-", "ä", &"a".repeat(64)] {
        assert_eq!(create(2, name), Err(Refusal::Invalid), "{name}");
    }
    assert_eq!(create(0, "a"), Err(Refusal::Invalid));
    assert_eq!(create(2, "t1"), Err(Refusal::NameExists("t1".into())));
    assert_eq!(create(1, "a"), Err(Refusal::IdExists(1)));
    assert_eq!(create(2, &"a".repeat(63)), Ok(()));
    assert_eq!(cluster.state.find_by_id(2), Some(StoreId(2)));
}

#[test]
fn the_number_of_tenants_is_limited_and_each_takes_little_memory() {
    let count = MAX_TENANTS as u64;
    let (mut cluster, peak_bytes) = measure_peak(|| {
        let mut cluster = Cluster::with_tenants(count);
        (1..=count).for_each(|id| drop(cluster.apply(id, &put("a"))));
        cluster
    });
    assert!(peak_bytes / MAX_TENANTS < 20_000, "{peak_bytes}");
    let another = Change::Create(Tenant::new(count + 1, "another"));
    assert_eq!(cluster.change(another), Err(Refusal::TooMany));
    for id in 1..=count {
        cluster.apply(id, &put("a"));
        cluster.apply(id, &Operation::Compact { revision: 3 });
    }
    while cluster.state.purge(10) {}
    assert!((1..=count).all(|id| cluster.store(id).is_purged()));
    let loaded = load(&rows(&cluster.state, 100)).unwrap();
    assert_eq!(loaded.digest(), cluster.state.digest());
}

#[test]
fn a_tenant_cannot_change_members_tenants_or_mirrors() {
    let mut cluster = Cluster::with_tenants(2);
    let (id, change) = (1, MemberChange::Remove);
    for operation in [
        Operation::Member { id, change },
        Operation::Tenant(Change::Delete { id: 2 }),
        Operation::Mirror(mirror::Change::Freeze),
    ] {
        assert!(!Command::changes_members(&cluster.append(1, &operation).1));
        assert_eq!(cluster.attempt(1, &operation), Err(Refusal::OperatorOnly));
    }
}

#[test]
fn a_full_quota_stops_its_own_store_and_a_full_disk_stops_all() {
    let mut cluster = Cluster::with_tenants(2);
    let (member, kind, raise) = (1, AlarmKind::NoSpace, true);
    for (store, by, expected) in [
        (1, AlarmBy::Member, [false, true, false]),
        (0, AlarmBy::Quota, [true, true, false]),
        (0, AlarmBy::Member, [true; 3]),
        (0, AlarmBy::Quota, [true, true, false]),
        (0, AlarmBy::Client, [true; 3]),
        (0, AlarmBy::Quota, [true; 3]),
    ] {
        let alarm = Alarm { member, kind };
        cluster.apply(store, &Operation::Alarm { alarm, raise, by });
        let refused = [0, 1, 2].map(|id| cluster.apply(id, &put("a")).result.is_err());
        assert_eq!(refused, expected, "{by:?}");
    }
}

#[test]
fn keys_and_leases_are_limited() {
    let mut cluster = Cluster::with_tenants(1);
    cluster.set(1, None, &[(Limit::Keys, 2), (Limit::Leases, 1)]).unwrap();
    let keys = Err(Refusal::Exceeded(Limit::Keys, 2));
    let puts = ["a", "b", "c"].map(|key| Op::Put(put_with(key, 0)));
    let txn = Operation::Txn(Box::new(Txn { success: puts.into(), ..Txn::default() }));
    for (operation, expected) in [
        (txn, keys.clone()),
        (put("a"), Ok(())),
        (put("b"), Ok(())),
        (put("c"), keys.clone()),
        (put("a"), Ok(())),
        // A deleted key does not count, although it is still in the history.
        (delete("a", ""), Ok(())),
        (put("c"), Ok(())),
        (put("a"), keys),
        (grant(1), Ok(())),
        (grant(2), Err(Refusal::Exceeded(Limit::Leases, 1))),
    ] {
        assert_eq!(cluster.attempt(1, &operation), expected, "{operation:?}");
    }
    cluster.set(1, None, &[(Limit::Keys, 0)]).unwrap();
    assert_eq!(cluster.attempt(1, &put("a")), Ok(()));
}

#[test]
fn the_keys_of_one_write_are_limited() {
    let mut cluster = Cluster::with_tenants(1);
    cluster.set(1, None, &[(Limit::KeysPerWrite, 100)]).unwrap();
    let exceeded = Err(Refusal::Exceeded(Limit::KeysPerWrite, 100));
    cluster.apply(1, &grant(7));
    for number in 0..1_000 {
        let key = format!("k{number:03}");
        let attached = cluster.attempt(1, &Operation::Put(put_with(&key, 7)));
        assert_eq!(attached.is_ok(), number < 100, "{key}");
        cluster.apply(1, &if number < 100 { Operation::Put(put_with(&key, 7)) } else { put(&key) });
    }
    assert_eq!(cluster.store(1).revision().get(), 1 + 1_100);
    let compare = Compare {
        range: between("k0", "k06"),
        relation: Relation::Equal,
        operand: Operand::Version(1),
    };
    let txn = Txn { compare: vec![compare; 2], ..Txn::default() };
    assert_eq!(cluster.attempt(1, &Operation::Txn(Box::new(txn))), exceeded);
    assert_eq!(cluster.attempt(1, &delete("k", "k101")), exceeded);
    assert_eq!(cluster.attempt(1, &delete("k", "k100")), Ok(()));
    assert_eq!(cluster.attempt(1, &delete("k", "k200")), Ok(()));
    assert_eq!(cluster.store(1).live_key_count(), 800);
}

#[test]
fn the_nodes_that_are_deleted_with_a_v2_directory_are_limited() {
    let mut cluster = Cluster::with_tenants(1);
    cluster.set(1, None, &[(Limit::KeysPerWrite, 10)]).unwrap();
    let request = |path: &str, op| {
        let path = tree::Path::parse(path.to_owned().into()).unwrap();
        Operation::Tree(tree::Request { path, op })
    };
    let write = |ttl_s| tree::Write { value: Blob::new(Bytes::new()), ttl_s, refresh: false };
    let make_dir = |path: &str, ttl_s| {
        let (dir, write) = (true, write(ttl_s));
        request(path, tree::Op::Set { dir, write })
    };
    let exceeded = Err(Refusal::Exceeded(Limit::KeysPerWrite, 10));
    cluster.attempt(1, &make_dir("/ttl", Some(60))).unwrap();
    for number in 0..1_000 {
        let path = format!("/ttl/{number}");
        let operations = [put(&path), make_dir(&path, None)];
        let result = cluster.attempt(1, &operations[number % 2]);
        assert_eq!(result.is_ok(), number < 10, "{path}");
        let permanent = make_dir(&format!("/permanent/{number}"), None);
        cluster.attempt(1, &permanent).unwrap();
    }
    assert_eq!(cluster.attempt(1, &put("/ttl/0")), Ok(()));
    let (write, dir, recursive) = (write(Some(60)), true, true);
    for op in [tree::Op::Update { write }, tree::Op::Delete { dir, recursive }] {
        let permanent = request("/permanent", op.clone());
        assert_eq!(cluster.attempt(1, &permanent), exceeded);
        assert_eq!(cluster.attempt(1, &request("/ttl", op)), Ok(()));
    }
}

#[test]
fn only_the_operator_changes_a_suspended_tenant_and_its_leases_stand_still() {
    let mut cluster = Cluster::with_tenants(1);
    let ends = Operation::LeaseEnds { leases: vec![(7, ClusterTime(5))] };
    cluster.apply(1, &grant(7));
    cluster.apply(1, &ends);
    cluster.set(1, Some(true), &[]).unwrap();
    let name = "role".to_owned();
    for (operation, expected) in [
        (put("a"), Ok(())),
        (Operation::Auth(auth::Change::AddRole { name }), Ok(())),
        (Operation::Mirror(mirror::Change::Leases(Vec::new())), Ok(())),
        (grant(8), Err(Refusal::LeasesStopped)),
        (Operation::LeaseRevoke { id: 7 }, Err(Refusal::LeasesStopped)),
        (Operation::LeaseRenew { id: 7 }, Err(Refusal::Closed)),
        (ends, Err(Refusal::Closed)),
        (Operation::Expire, Err(Refusal::Closed)),
    ] {
        let checked =
            cluster.store(1).admit(&Requester::Member, &operation, CostLimits::WIDE).map(drop);
        assert_eq!(checked, expected.map_err(Into::into), "{operation:?}");
        assert_eq!(cluster.attempt(1, &operation), Err(Refusal::Closed));
    }
    assert_eq!(cluster.store(1).running_leases().count(), 0);
    cluster.set(1, Some(false), &[]).unwrap();
    let leases: Vec<_> = cluster.store(1).running_leases().map(|lease| lease.ends).collect();
    assert_eq!(leases, [None], "it has its full TTL again");
}

#[test]
fn a_deleted_store_completes_its_walk_and_is_then_freed_in_steps() {
    let mut cluster = Cluster::with_tenants(2);
    (0..40_000).for_each(|number| drop(cluster.apply(1, &put(&number.to_string()))));
    let (digest, mut cursor) = (cluster.state.digest(), cluster.state.begin_walk());
    cluster.change(Change::Delete { id: 1 }).unwrap();
    cluster.create(3);
    assert!(!cluster.state.bytes_by_segment().is_empty(), "the walk refers to them");
    let mut walked = Vec::new();
    let mut take = |row: &[u8]| walked.push(Bytes::copy_from_slice(row));
    while cluster.state.walk(&mut cursor, 500, &mut take) {}
    assert_eq!(load(&walked).unwrap().digest(), digest);

    assert_eq!(cluster.state.purge_unless(10, |_, _| false), Purged::Garbage);
    // Nothing finds a store that is partly freed.
    assert!(cluster.state.get_walked(StoreId(1)).is_none());
    assert!(cluster.state.bytes_by_segment().is_empty());
    cluster.apply(2, &put("a"));
    cluster.apply(2, &Operation::Compact { revision: 2 });
    assert!(cluster.state.purge(10) && cluster.store(2).is_purged());
    let steps = std::iter::repeat_with(|| cluster.state.purge(10)).take_while(|more| *more);
    assert!(steps.count() > 40_000 / (80 + 128));
}

#[test]
fn a_read_in_one_store_does_not_block_the_purge_of_others() {
    let mut cluster = Cluster::with_tenants(2);
    for id in 0..3 {
        cluster.apply(id, &put("a"));
        cluster.apply(id, &Operation::Compact { revision: 2 });
    }
    assert_eq!(cluster.state.purge_unless(10, |id, _| id.0 < 2), Purged::Blocked);
    assert_eq!([0, 1, 2].map(|id| cluster.store(id).is_purged()), [false, false, true]);
    for is_deleted in [false, true] {
        if is_deleted {
            cluster.change(Change::Delete { id: 1 }).unwrap();
        }
        let purged = cluster.state.purge_unless(10, |id, _| id.0 == 1);
        assert_eq!(purged, Purged::BlockedInTenants);
        assert!(cluster.state.get_walked(StoreId(1)).is_some());
    }
    assert_eq!(cluster.state.purge_unless(1_000, |_, _| false), Purged::All);
}

#[test]
fn rows_of_tenants_that_no_state_has_are_refused() {
    let valid = rows(&Cluster::with_tenants(2).state, 1);
    let [head, last, one, one_head, two, two_head] = &valid[..] else {
        panic!("{valid:?}");
    };
    let removed_member = &Bytes::from([8, 1, 0, 0, 0, 0, 0, 0, 0].as_slice());
    for rows in [
        vec![one, one_head],
        vec![head, one, one_head],
        vec![head, last, one],
        vec![head, last, two, two_head, one, one_head],
        vec![head, last, one, one_head, one, one_head],
        vec![head, last, one, one_head, removed_member],
        vec![head, last, one, one_head, last],
    ] {
        let rows: Vec<_> = rows.into_iter().cloned().collect();
        assert!(load(&rows).is_err(), "{rows:?}");
    }
}

#[test]
fn a_role_that_v2_creates_again_counts_for_the_users_that_still_have_it() {
    let mut cluster = Cluster::with_tenants(1);
    let name = || "role".to_owned();
    let mut change = |change| cluster.attempt(1, &Operation::Auth(change));
    change(auth::Change::AddRole { name: name() }).unwrap();
    for user in (0..100).map(|number| format!("user{number}")) {
        let (password, role) = (None, name());
        let name = user.clone();
        change(auth::Change::AddUser { name, password }).unwrap();
        change(auth::Change::GrantRole { user, role }).unwrap();
    }
    let mut write = |write| change(auth::Change::Tree(write));
    write(auth::tree::Write::DeleteRole { name: name() }).unwrap();
    let permissions =
        auth::tree::Patterns { read: vec!["/k".repeat(MAX_AUTH_BYTES / 10)], write: Vec::new() };
    let name = name();
    let created = write(auth::tree::Write::CreateRole { name, permissions });
    assert_eq!(created, Err(Refusal::TooManyUsers));
}

#[test]
fn the_values_that_a_committed_write_reads_are_limited() {
    let mut cluster = Cluster::with_tenants(1);
    cluster.apply(1, &put("a"));
    let large = Put { value: Blob::new(vec![0; 1 << 20].into()), ..put_with("b", 0) };
    cluster.apply(1, &Operation::Put(large));
    let first = Range { limit: 1, ..Range::all(between("a", "c")) };
    let (mut last, mut filtered) = (first.clone(), first.clone());
    (last.sort.descending, filtered.min_mod) = (true, 3);
    let ranges = |range| Txn { success: vec![Op::Range(range); 1_000], ..Txn::default() };
    let compare = Compare {
        range: between("a", "c"),
        relation: Relation::Equal,
        operand: Operand::Value(Bytes::new()),
    };
    let compares = Txn { compare: vec![compare; 1_000], ..Txn::default() };
    let mut attempt = |txn| cluster.attempt(1, &Operation::Txn(Box::new(txn)));
    assert_eq!(attempt(ranges(first.clone())), Ok(()));
    let (mut uncovered, range) = (ranges(first), between("a", "b"));
    let prev_kv = false;
    (uncovered.success).insert(0, Op::DeleteRange(DeleteRange { range, prev_kv }));
    for txn in [ranges(last), ranges(filtered), uncovered, compares] {
        assert_eq!(attempt(txn), Err(Refusal::ReadsTooMuch));
    }
}

#[test]
fn only_a_tenant_refuses_long_keys() {
    let mut cluster = Cluster::with_tenants(1);
    for (store, bytes, expected) in [
        (1, MAX_KEY_BYTES, Ok(())),
        (1, MAX_KEY_BYTES + 1, Err(Refusal::KeyTooLong)),
        (1, 300 * MAX_KEY_BYTES, Err(Refusal::KeyTooLong)),
        (0, 300 * MAX_KEY_BYTES, Ok(())),
    ] {
        assert_eq!(cluster.attempt(store, &put(&"k".repeat(bytes))), expected);
    }
}

#[test]
fn a_range_counts_with_the_keys_of_its_revision() {
    let mut cluster = Cluster::with_tenants(1);
    (0..1_000).for_each(|number| _ = cluster.apply(1, &put(&format!("k{number}"))));
    let deleted = cluster.apply(1, &delete("k", "l")).revision.to_wire();
    cluster.set(1, None, &[(Limit::KeysPerWrite, 10)]).unwrap();
    let exceeded = Err(Refusal::Exceeded(Limit::KeysPerWrite, 10));
    for (revision, expected) in [(0, Ok(())), (11, Ok(())), (deleted - 1, exceeded)] {
        let range = Range::all(between("k", "l"));
        let txn = Txn { success: vec![Op::Range(Range { revision, ..range })], ..Txn::default() };
        assert_eq!(cluster.attempt(1, &Operation::Txn(txn.into())), expected);
    }
}

#[test]
fn reads_skip_deleted_keys_and_the_work_of_a_future_revision_is_measured() {
    let mut cluster = Cluster::with_tenants(1);
    (0..10_000).for_each(|number| _ = cluster.apply(1, &put(&format!("k{number}"))));
    let deleted = cluster.apply(1, &delete("k", "l")).revision.to_wire();
    let at = |revision| Range { revision, ..Range::all(between("k", "l")) };
    let store = cluster.store(1);
    let read = |revision| store.range_within(&at(revision), &cluster.log, 1, 0).unwrap();
    assert!(read(deleted).is_some() && read(deleted - 1).is_none());
    let txn = Txn { success: vec![Op::Range(at(deleted + 1)); 1_000], ..Txn::default() };
    assert!(store.admit_read(&txn, CostLimits::TENANT).unwrap().is_too_much_work);
}

/// COST-1
#[test]
fn an_old_revision_behind_many_new_keys_is_refused_only_before_it_is_logged() {
    let mut cluster = Cluster::with_tenants(1);
    (0..10_000).for_each(|number| _ = cluster.apply(1, &put(&format!("k{number}"))));
    let range = Range { revision: 2, ..Range::all(between("k", "l")) };
    let txn = Txn { success: vec![Op::Range(range)], ..Txn::default() };
    let operation = Operation::Txn(txn.into());
    let limits = CostLimits { steps: 100, ..CostLimits::TENANT };
    assert!(cluster.store(1).cost(&operation, limits).is_too_much_work);
    assert_eq!(cluster.attempt(1, &operation), Ok(()));
}

#[test]
fn only_ranges_with_a_common_key_overlap() {
    for (ranges, expected) in [
        (&[("a", ""), ("a", ""), ("c", "a")][..], 0),
        (&[("a", "b"), ("b", "c"), ("c", "\0")], 1),
        (&[("a", "z"), ("b", "c"), ("c", "d")], 2),
        (&[("a", "\0"), ("y", "z"), ("b", "\0")], 3),
    ] {
        let ops = ranges.iter().map(|bounds| Op::Range(Range::all(between(bounds.0, bounds.1))));
        let txn = Txn { failure: ops.collect(), ..Txn::default() };
        let (store, operation) = (quorate_store::Store::default(), Operation::Txn(txn.into()));
        let fits = |overlap: &u64| {
            let limits = CostLimits { overlap: *overlap, ..CostLimits::TENANT };
            !store.cost(&operation, limits).is_too_much_work
        };
        assert_eq!((0..9).find(fits), Some(expected), "{ranges:?}");
    }
}

#[test]
fn users_and_alarms_are_limited() {
    let mut cluster = Cluster::with_tenants(1);
    let name = |letter: &str| letter.repeat(MAX_AUTH_BYTES / 3);
    let add = |letter| Operation::Auth(auth::Change::AddRole { name: name(letter) });
    let add_user = |letter: &str| {
        let (name, password) = (letter.to_owned(), Some(name(letter)));
        Operation::Auth(auth::Change::AddUser { name, password })
    };
    let delete = |letter| Operation::Auth(auth::Change::DeleteRole { name: name(letter) });
    for (operation, expected) in [
        (add("a"), Ok(())),
        (add("b"), Ok(())),
        (add("c"), Err(Refusal::TooManyUsers)),
        (add_user("d"), Err(Refusal::TooManyUsers)),
        (delete("a"), Ok(())),
        (add("c"), Ok(())),
    ] {
        assert_eq!(cluster.attempt(1, &operation), expected);
    }
    let mut alarm = |member: usize, raise| {
        let (member, kind, by) = (member as u64, AlarmKind::NoSpace, AlarmBy::Client);
        let alarm = Alarm { member, kind };
        cluster.attempt(1, &Operation::Alarm { alarm, raise, by })
    };
    (0..MAX_ALARMS).for_each(|member| alarm(member, true).unwrap());
    assert_eq!(alarm(MAX_ALARMS, true), Err(Refusal::TooManyAlarms));
    assert_eq!(alarm(0, false), Ok(()));
    assert_eq!(alarm(MAX_ALARMS, true), Ok(()));
}
