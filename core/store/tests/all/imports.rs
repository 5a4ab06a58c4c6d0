//! What a copy may bring into a tenant (IMPORT-1), and what it must be able to (IMPORT-2).

use std::ops::Range;

use bytes::Bytes;
use quorate_store::auth::{self, Access, Role, User};
use quorate_store::command::{Blob, Operation, Proposal, Put, RequestId};
use quorate_store::job::{Action, JobId, Kind, MIN_COPY_QUOTA_BYTES, Plan};
use quorate_store::mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
use quorate_store::tenant::import::{
    HEADROOM, HISTORY_LEASES, MAX_REVISION, MAX_VALUE_BYTES, Refusal,
};
use quorate_store::tenant::{self, Limit, MAX_AUTH_BYTES, MAX_KEY_BYTES, Tenant, TenantLimits};
use quorate_store::tree::Path;
use quorate_store::{
    Auth, ClusterTime, Command, CostLimits, KeyRange, ReplicatedState, Requester, Revision, Store,
    StoreId, UnixMs,
};

use crate::support::FakeLog;

const STORE: StoreId = StoreId(1);
const LEASE: i64 = 7;

/// A cluster with one tenant.
#[derive(Default)]
struct Target {
    state: ReplicatedState,
    log: FakeLog,
}

impl Target {
    fn new(limits: &[(Limit, u64)]) -> Self {
        let (mut target, mut tenant) = (Self::default(), Tenant::new(1, "a"));
        tenant.limits.set(limits.iter().copied());
        let create = Operation::Tenant(tenant::Change::Create(tenant));
        (target.apply(StoreId::DEFAULT, &Requester::Member, &create)).expect("the test is valid");
        target
    }

    fn mirror(limits: &[(Limit, u64)]) -> Self {
        let mut target = Self::new(limits);
        target.copy(begin()).expect("the test is valid");
        target
    }

    fn store(&self) -> &Store {
        self.state.get(STORE).expect("the test is valid")
    }

    fn apply(
        &mut self,
        store: StoreId,
        requester: &Requester,
        operation: &Operation,
    ) -> Result<(), tenant::Refusal> {
        let id = RequestId::default();
        let proposal = Proposal::for_store(store, requester, id, UnixMs(1), operation);
        let entry = proposal.stamp(ClusterTime(0));
        let (command, position) =
            (Command::decode(&entry).expect("the test is valid"), self.log.append(&entry));
        let outcome = self.state.apply(command, position, &self.log).expect("the test is valid");
        match outcome.result {
            Ok(_) => Ok(()),
            Err(quorate_store::Refusal::Tenant(refusal)) => Err(refusal),
            Err(other) => panic!("{other}"),
        }
    }

    fn request(&mut self, change: auth::Change) -> Result<(), tenant::Refusal> {
        self.apply(STORE, &Requester::Anonymous, &Operation::Auth(change))
    }

    fn copy(&mut self, change: Change) -> Result<(), Refusal> {
        let result = self.apply(STORE, &Requester::Member, &Operation::Mirror(change));
        result.map_err(|refusal| match refusal {
            tenant::Refusal::Import(refusal) => refusal,
            other => panic!("{other}"),
        })
    }

    /// The next revision, which writes these keys. Version 0 deletes them.
    fn batch(&self, keys: impl IntoIterator<Item = String>, version: u64, lease: i64) -> Batch {
        let (after, revision) = (self.store().revision(), self.store().revision().next());
        let writes = keys.into_iter().zip(0..).map(|(key, sub)| Write {
            revision,
            sub,
            key: key.into(),
            create: revision,
            version,
            lease,
            value: Blob::new(Bytes::new()),
        });
        Batch {
            after,
            revision,
            compacted: -1,
            leases: vec![(LEASE, 60)],
            writes: writes.collect(),
        }
    }

    fn write(&mut self, numbers: Range<u64>, version: u64, lease: i64) -> Result<(), Refusal> {
        self.copy(Change::Write(self.batch(keys(numbers), version, lease)))
    }

    /// Writes or deletes each node at a revision of its own.
    fn write_v2(&mut self, nodes: Vec<V2Node>, is_deletion: bool) -> Result<(), Refusal> {
        let after = self.store().revision();
        let mut revision = after;
        let writes = nodes.into_iter().map(|node| {
            revision = revision.next();
            let create = Revision::new(u64::from(!is_deletion));
            V2Write { revision, create, node }
        });
        let writes = writes.collect();
        self.copy(Change::WriteV2(V2Batch { after, revision, writes }))
    }

    fn end(&mut self, index: u64, nodes: Vec<V2Node>) -> Result<(), Refusal> {
        self.copy(Change::End {
            revision: self.store().revision(),
            v2: V2Tree { index, nodes },
            attempt: 1,
        })
    }
}

fn begin() -> Change {
    Change::Begin { source: 9, complete_at: Revision::FIRST, attempt: 1 }
}

fn keys(numbers: Range<u64>) -> impl Iterator<Item = String> {
    numbers.map(|number| format!("/d/{number:07}"))
}

fn dir(path: impl Into<String>, ttl_s: Option<u64>) -> V2Node {
    V2Node {
        path: Path::parse(path.into().into()).expect("a valid path"),
        is_dir: true,
        value: Blob::new(Bytes::new()),
        ttl_s,
    }
}

/// The most that a copy may have with the default limits.
fn bound(limit: Limit) -> u64 {
    HEADROOM * TenantLimits::default().get(limit)
}

fn exceeded(item: &str, limit: Limit, count: u64) -> Result<(), Refusal> {
    let item = item.to_owned();
    Err(Refusal::Exceeded { item, limit, count })
}

fn hash(cost: &str) -> String {
    format!("$2b${cost}${}", "e".repeat(53))
}

fn user(name: &str, hash: &str, roles: &[&str]) -> (String, User) {
    let roles = roles.iter().map(ToString::to_string);
    (name.to_owned(), User::new(Some(hash.to_owned()), roles))
}

fn role(name: &str, start: &str, end: &str) -> (String, Role) {
    let range = KeyRange::from_parts(start.to_owned().into(), end.to_owned().into());
    let (read, write) = (true, false);
    (name.into(), Role::from([(range, Access { read, write })]))
}

fn users(is_enabled: bool, roles: Vec<(String, Role)>, users: Vec<(String, User)>) -> Change {
    Change::Users(Auth::imported(is_enabled, 0, roles, users).into())
}

/// IMPORT-1
#[test]
fn an_expensive_hash_is_refused_in_a_copy_and_from_a_client() {
    let refusal = Refusal::ExpensiveHash("\"slow\"".into());
    for (hash, expected) in [
        (hash("12"), Ok(())),
        (String::new(), Ok(())),
        ("no hash 31 \u{e9}".into(), Ok(())),
        (hash("13"), Err(refusal.clone())),
        (hash("31"), Err(refusal.clone())),
        (hash("31").replace("2b", "2y"), Err(refusal)),
    ] {
        let copy = users(false, Vec::new(), vec![user("slow", &hash, &[])]);
        assert_eq!(Target::mirror(&[]).copy(copy), expected, "{hash}");

        let (mut target, name) = (Target::new(&[]), "slow".to_owned());
        let add = auth::Change::AddUser { name: name.clone(), password: Some(String::new()) };
        target.request(add).unwrap();
        let password = hash;
        let result = target.request(auth::Change::SetPassword { name, password });
        assert_eq!(result, expected.map_err(tenant::Refusal::Import));
    }
}

#[test]
fn copied_users_need_names_valid_ranges_and_a_root() {
    let root = || user("root", "", &["root"]);
    let empty_range = Refusal::EmptyRange("\"r\"".into());
    for (roles, members, expected) in [
        // v2 can grant the empty prefix, and keeps the names of deleted roles.
        (vec![role("r", "", "\0")], vec![root(), user("u", "", &["gone"])], Ok(())),
        (vec![], vec![root(), user("", "", &[])], Err(Refusal::EmptyName)),
        (vec![role("", "a", "")], vec![root()], Err(Refusal::EmptyName)),
        (vec![role("r", "b", "a")], vec![root()], Err(empty_range)),
        (vec![], vec![user("u", "", &["root"])], Err(Refusal::NoRoot)),
        (vec![], vec![user("root", "", &[])], Err(Refusal::NoRoot)),
    ] {
        let result = Target::mirror(&[]).copy(users(true, roles, members));
        assert_eq!(result, expected);
    }
}

#[test]
fn a_copied_role_counts_for_each_of_its_users() {
    let large_role = role("r", &"k".repeat(MAX_AUTH_BYTES / 10), "");
    let members = (0..200).map(|number| user(&format!("u{number}"), "", &["r"]));
    let result = Target::mirror(&[]).copy(users(false, vec![large_role], members.collect()));
    assert!(matches!(result, Err(Refusal::TooManyUsers(bytes)) if bytes > 20 * MAX_AUTH_BYTES));
}

/// IMPORT-2
#[test]
fn users_that_clients_have_grown_beyond_their_limit_can_be_copied() {
    let mut source = Target::new(&[]);
    let put_user = |name: &str, role: String| {
        auth::Change::Tree(auth::tree::Write::PutUser {
            name: name.into(),
            password: Some(hash("10")),
            roles: vec![role],
            grant: Vec::new(),
            revoke: Vec::new(),
        })
    };
    // The check of a v2 request does not count the hash.
    let long_name = "r".repeat(MAX_AUTH_BYTES - 100);
    source.request(put_user("u", long_name)).unwrap();
    let auth = source.store().head().auth;
    assert!(auth::size_bytes(auth.roles(), auth.users()) > MAX_AUTH_BYTES);
    assert_eq!(Target::mirror(&[]).copy(Change::Users(auth.into())), Ok(()));
}

#[test]
fn copied_keys_and_values_are_limited_in_length() {
    let mut target = Target::mirror(&[]);
    let long_key = |bytes| Refusal::LongKey(format!("\"{}...\"", "k".repeat(80)), bytes);
    for (key_bytes, version, expected) in [
        (MAX_KEY_BYTES, 1, Ok(())),
        (MAX_KEY_BYTES + 1, 1, Err(long_key(MAX_KEY_BYTES + 1))),
        (300 * MAX_KEY_BYTES, 0, Err(long_key(300 * MAX_KEY_BYTES))),
    ] {
        let batch = target.batch(["k".repeat(key_bytes)], version, 0);
        assert_eq!(target.copy(Change::Write(batch)), expected);
    }
    let long_value = Refusal::LongValue("\"k\\n\"".into());
    let bytes = Bytes::from(vec![0; MAX_VALUE_BYTES + 1]);
    for (value, expected) in
        [(bytes.slice(1..), Ok(())), (bytes, Err(tenant::Refusal::Import(long_value).into()))]
    {
        let mut batch = target.batch(["k\n".into()], 1, 0);
        batch.writes[0].value = Blob::new(value);
        let operation = Operation::Mirror(Change::Write(batch));
        let result =
            target.store().admit(&Requester::Member, &operation, CostLimits::WIDE).map(drop);
        assert_eq!(result, expected);
    }
}

#[test]
fn copied_leases_are_limited_in_ttl_and_number() {
    let mut target = Target::mirror(&[]);
    let too_long = Err(Refusal::LeaseTtl(-1));
    for (ttl_s, expected) in [(9_000_000_000, Ok(())), (i64::MAX, too_long)] {
        let mut batch = target.batch([], 1, 0);
        batch.leases = vec![(-1, ttl_s)];
        assert_eq!(target.copy(Change::Leases(batch.leases.clone())), expected);
        assert_eq!(target.copy(Change::Write(batch)), expected);
    }
    let count = bound(Limit::Leases) + 1;
    let leases = (1..=count.cast_signed()).map(|id| (id, 60)).collect();
    let expected = exceeded("the copy", Limit::Leases, count);
    assert_eq!(target.copy(Change::Leases(leases)), expected);
}

#[test]
fn a_copy_leaves_revisions_for_later_restores() {
    let (mut target, max) = (Target::mirror(&[]), Revision::MAX_ASSIGNED);
    let expected = Err(Refusal::Revision(max.get()));
    let mut batch = target.batch([], 1, 0);
    batch.revision = max;
    assert_eq!(target.copy(Change::Write(batch.clone())), expected);
    let v2_batch = V2Batch { after: Revision::FIRST, revision: max, writes: Vec::new() };
    assert_eq!(target.copy(Change::WriteV2(v2_batch)), expected);
    assert_eq!(target.end(max.get(), Vec::new()), expected);
    batch.revision = MAX_REVISION;
    assert_eq!(target.copy(Change::Write(batch)), Ok(()));
}

#[test]
fn a_copied_revision_is_limited_unless_the_operator_raises_the_limit() {
    let max = bound(Limit::KeysPerWrite);
    // IMPORT-2: the data may be older than a low limit.
    let mut target = Target::mirror(&[(Limit::KeysPerWrite, 10)]);
    let expected = exceeded("revision 2", Limit::KeysPerWrite, 5 * max);
    assert_eq!(target.write(0..5 * max, 1, 0), expected);
    assert_eq!(target.write(0..max, 1, 0), Ok(()));
    let mut target = Target::mirror(&[(Limit::KeysPerWrite, max + 1)]);
    assert_eq!(target.write(0..max + 1, 1, 0), Ok(()));
}

/// IMPORT-2
#[test]
fn a_repeated_copy_may_delete_all_keys_whose_deletions_were_compacted() {
    let (mut target, max) = (Target::mirror(&[]), bound(Limit::KeysPerWrite));
    target.write(0..max, 1, 0).unwrap();
    target.write(max..max + 1, 1, 0).unwrap();
    let expected = exceeded("revision 4", Limit::KeysPerWrite, max + 1);
    assert_eq!(target.write(0..max + 1, 0, 0), expected);
    for (first, expected) in [(max + 1, expected), (0, Ok(()))] {
        let mut batch = target.batch(keys(first..first + max + 1), 0, 0);
        batch.compacted = 100;
        assert_eq!(target.copy(Change::Write(batch)), expected);
    }
    assert_eq!(target.store().live_key_count(), 0);
}

#[test]
fn the_keys_of_a_copied_lease_are_limited_across_batches() {
    let (mut target, max) = (Target::mirror(&[]), bound(Limit::KeysPerWrite));
    target.write(0..max, 1, LEASE).unwrap();
    let expected = exceeded("lease 7", Limit::KeysPerWrite, max + 1);
    assert_eq!(target.write(max..max + 1, 1, LEASE), expected);
    // A key that is written again counts once, and one that leaves the lease makes room.
    assert_eq!(target.write(0..10, 2, LEASE), Ok(()));
    assert_eq!(target.write(0..1, 3, 0), Ok(()));
    assert_eq!(target.write(max..max + 1, 1, LEASE), Ok(()));
}

#[test]
fn the_number_of_copied_keys_is_limited() {
    let (target, count) = (Target::mirror(&[(Limit::KeysPerWrite, 0)]), bound(Limit::Keys) + 1);
    let mut batch = target.batch(keys(0..1), 1, 0);
    // Slices of one buffer, and no command, keep two million writes cheap.
    let names: Bytes = (0..count).flat_map(u64::to_be_bytes).collect();
    let first = batch.writes[0].clone();
    let writes = (0..count as usize).map(|number| Write {
        key: names.slice(8 * number..8 * number + 8),
        sub: number as u32,
        ..first.clone()
    });
    batch.writes = writes.collect();
    let operation = Operation::Mirror(Change::Write(batch));
    let result = target.store().admit(&Requester::Member, &operation, CostLimits::WIDE).map(drop);
    let expected = exceeded("the copy", Limit::Keys, count).map_err(tenant::Refusal::Import);
    assert_eq!(result, expected.map_err(Into::into));
}

#[test]
fn a_copied_v2_directory_expires_or_is_deleted_in_one_limited_command() {
    let (mut target, max) = (Target::mirror(&[]), bound(Limit::KeysPerWrite));
    target.write(0..max, 1, 0).unwrap();
    let item = "the v2 directory \"/d\", which has a TTL,";
    let expected = exceeded(item, Limit::KeysPerWrite, max + 2);
    let nodes = vec![dir("/d", Some(9)), dir("/d/e/f", None)];
    assert_eq!(target.write_v2(nodes, false), expected);
    target.write_v2(vec![dir("/d", Some(9))], false).unwrap();
    assert_eq!(target.write_v2(vec![dir("/d/e/f", None)], false), expected);
    assert_eq!(target.end(0, vec![dir("/d/e/f", None)]), expected);
    let expected = exceeded("revision 4", Limit::KeysPerWrite, max + 1);
    assert_eq!(target.write_v2(vec![dir("/d", None)], true), expected);
}

#[test]
fn the_ancestors_of_copied_v2_nodes_count() {
    let mut target = Target::mirror(&[]);
    let deep_dir = |number| dir(format!("/{number}{}", "/a".repeat(99)), None);
    let nodes: Vec<_> = (0..2_000).map(deep_dir).collect();
    let item = "the number of missing parents of v2 nodes";
    let expected = exceeded(item, Limit::KeysPerWrite, 2_000 * 99);
    assert_eq!(target.write_v2(nodes.clone(), false), expected);
    assert_eq!(target.end(0, nodes), expected);
}

#[test]
fn a_large_v2_tree_is_copied_in_one_command() {
    let nodes = keys(0..2 * bound(Limit::KeysPerWrite)).map(|key| dir(key, None));
    let nodes: Vec<_> = nodes.collect();
    assert_eq!(Target::mirror(&[]).write_v2(nodes.clone(), false), Ok(()));
    assert_eq!(Target::mirror(&[]).end(0, nodes), Ok(()));
}

#[test]
fn leases_that_come_with_batches_count() {
    let (mut target, max) = (Target::mirror(&[]), bound(Limit::Leases));
    target.write(0..1, 1, LEASE).unwrap();
    let leases = |count: u64| (1..=count.cast_signed()).map(|id| (-id, 60)).collect();
    let expected = exceeded("the copy", Limit::Leases, max + 1);
    assert_eq!(target.copy(Change::Leases(leases(max))), expected);
    let mut batch = target.batch([], 1, 0);
    batch.leases = leases(max + HISTORY_LEASES);
    let item = "the copy, apart from 1000000 leases for its history,";
    let expected = exceeded(item, Limit::Leases, max + 1);
    assert_eq!(target.copy(Change::Write(batch)), expected);
}

/// Otherwise clients could create a directory that no copy accepts (IMPORT-2).
#[test]
fn a_directory_whose_ttl_is_paused_is_limited_like_others() {
    let mut target = Target::mirror(&[(Limit::KeysPerWrite, 2)]);
    target.end(0, vec![dir("/d", Some(9))]).unwrap();
    assert_eq!(target.store().paused_ttls(), 1);
    let results = keys(0..3).map(|key| {
        let put = Put {
            key: key.into(),
            value: Blob::new(Bytes::new()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        };
        target.apply(STORE, &Requester::Anonymous, &Operation::Put(put))
    });
    let refusal = tenant::Refusal::Exceeded(Limit::KeysPerWrite, 2);
    assert!(results.eq([Ok(()), Ok(()), Err(refusal)]));
}

#[test]
fn the_default_store_accepts_what_a_tenant_refuses() {
    let mut target = Target::new(&[]);
    let batch = target.batch(["k".repeat(2 * MAX_KEY_BYTES)], 1, 0);
    let slow_user = users(false, Vec::new(), vec![user("slow", &hash("31"), &[])]);
    for change in [begin(), Change::Write(batch), slow_user] {
        let operation = Operation::Mirror(change);
        let result = target.apply(StoreId::DEFAULT, &Requester::Member, &operation);
        assert_eq!(result, Ok(()));
    }
}

/// IMPORT-1, IMPORT-2
#[test]
fn the_copy_of_a_job_is_checked_with_the_limits_of_its_tenant() {
    let (job, keys_per_write) = (JobId(5), 11_000);
    for (quota, copy_quota) in [(0, 0), (1, MIN_COPY_QUOTA_BYTES), (1 << 42, 1 << 43)] {
        let (mut target, mut tenant) = (Target::default(), Tenant::new(1, "a"));
        tenant.limits.set([(Limit::QuotaBytes, quota), (Limit::KeysPerWrite, keys_per_write)]);
        let (kind, command) = (Kind::Clone, String::new());
        let action = Action::Start(Box::new(Plan { kind, tenant, command }));
        let start = Operation::Tenant(tenant::Change::Job { id: job, action });
        target.apply(StoreId::DEFAULT, &Requester::Member, &start).unwrap();
        let limits = target.store().tenant().unwrap().limits;
        assert_eq!(limits.get(Limit::QuotaBytes), copy_quota);

        let max = HEADROOM * keys_per_write;
        let [too_large, largest] = [max + 1, max].map(|count| target.batch(keys(0..count), 1, 0));
        let mut copy =
            |change| target.apply(STORE, &Requester::Job(job), &Operation::Mirror(change));
        copy(begin()).unwrap();
        let refused = copy(Change::Write(too_large));
        assert!(matches!(refused, Err(tenant::Refusal::Import(_))));
        copy(Change::Write(largest)).unwrap();
    }
}
