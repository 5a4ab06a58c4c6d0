//! The bytes of commands and rows stay what docs/formats/command.md and state.md say.
//!
//! `testdata/golden_v1` holds bytes of format 1, one named line each, `golden_v2` to `golden_v6`
//! what came with the later formats.
//! A member of any later version must read them, so a line there is never changed; `UPDATE=1` adds
//! those that are missing.

mod users;

use std::collections::BTreeMap;
use std::fmt::Write as _;

use bytes::Bytes;
use quorate_store::auth::tree::{Patterns, Write};
use quorate_store::auth::{Access, Change, HashedLogin, Login};
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Proposal, Put, Range, Relation, RequestId,
    Sort, SortTarget, Txn, UndoMark, UndoTarget,
};
use quorate_store::{
    Alarm, AlarmBy, AlarmKind, ClusterTime, Command, KeyRange, MemberChange, Requester, Revision,
    Role, StorageId, TimelineId, UnixMs, mirror, tree,
};

use crate::support::{World, everything, load, rows};
use users::user_changes;

const ID: RequestId = RequestId { member: 1, incarnation: 2, counter: 3 };
const WALL: UnixMs = UnixMs(1_800_000_000_000);
const TIME: ClusterTime = ClusterTime(60_000);

#[test]
fn command_encoding_is_stable() {
    commands_are(Golden::open("golden_v1/commands"), operations());
    let (id, ends) = (-7, ClusterTime(90_000));
    let leases = vec![(7, TIME), (id, ends)];
    let mut newer = vec![
        ("renew a lease", Operation::LeaseRenew { id }),
        ("ends of leases", Operation::LeaseEnds { leases }),
    ];
    let changes = user_changes().into_iter();
    newer.extend(changes.map(|(name, change)| (name, Operation::Auth(change))));
    commands_are(Golden::open("golden_v2/commands"), newer);
    let mut newest = mirror_bodies();
    newest.push(("renew leases", Operation::LeaseRenewBatch { ids: vec![7, id] }));
    commands_are(Golden::open("golden_v3/commands"), newest);
    let (name, peer_urls) = ("q-0".to_owned(), vec!["https://a:2380".to_owned()]);
    let changes = [
        ("announce", MemberChange::Announce { peer_urls: peer_urls.clone() }),
        ("join", MemberChange::Join { is_replica: false, name, peer_urls }),
        ("resize", MemberChange::Resize { voters: 5 }),
    ];
    let changes = changes.map(|(name, change)| (name, Operation::Member { id: 9, change }));
    commands_are(Golden::open("golden_v4/commands"), changes.into());
    commands_are(
        Golden::open("golden_v6/commands"),
        vec![
            ("branch", branch(TimelineId(0xfeed_0000_0000_0001))),
            ("undo of a revision", undo(UndoTarget::Before(Revision::new(5)), true)),
            ("rollback", undo(UndoTarget::At(Revision::new(5)), false)),
            ("bulk write", undo(UndoTarget::Bulk, false)),
            ("compare and swap", compare_and_swap()),
        ],
    );
}

#[test]
fn commands_of_format_7_are_stable() {
    let token_hash = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
    let login = HashedLogin { user: "al".into(), token_hash, revision: 9 };
    let mut golden = Golden::open("golden_v7/commands");
    // This build consents only to its own format, but may get an older build's consent forwarded.
    let mut consent = Proposal::new(ID, WALL, &Operation::UpgradeFormat).stamp(TIME).to_vec();
    consent[0] = 7;
    let consent = Bytes::from(consent);
    let stored = golden.line("consent", &consent);
    assert_eq!(stored, consent);
    assert_eq!(Proposal::received(&stored).unwrap().format(), 7);
    commands_are(golden, vec![("log in with a hash", Operation::Auth(Change::HashedLogin(login)))]);
}

#[test]
fn a_logout_is_stable() {
    let token_hash = 0x0123_4567_89ab_cdef_0011_2233_4455_6677;
    let logout = Operation::Auth(Change::Logout { token_hash });
    commands_are(Golden::open("golden_v8/logout"), vec![("log out", logout)]);
}

/// The txn with which Kubernetes updates an object.
fn compare_and_swap() -> Operation {
    let range = KeyRange::point(text("key"));
    let compare =
        Compare { range: range.clone(), relation: Relation::Equal, operand: Operand::Mod(3) };
    Operation::Txn(Box::new(Txn {
        compare: vec![compare],
        success: vec![Op::Put(put("key", "a value that is too long to be inline"))],
        failure: vec![Op::Range(Range::all(range))],
        undo: None,
    }))
}

#[test]
fn the_first_key_of_a_command_is_found_without_decoding_it() {
    let requester = Requester::User { name: "al".into(), revision: 7 };
    for (operation, key) in [
        (compare_and_swap(), Some("key")),
        (Operation::Put(put("other", "value")), Some("other")),
        (Operation::DeleteRange(delete("a", "b")), Some("a")),
        (Operation::Txn(Box::default()), None),
        (Operation::Tick, None),
    ] {
        let entry = Proposal::requested_by(&requester, ID, WALL, &operation).stamp(TIME);
        assert_eq!(Command::first_key_of(&entry), key.map(str::as_bytes));
        for len in 0..entry.len() {
            let found = Command::first_key_of(&entry[..len]);
            assert!(found.is_none() || found == key.map(str::as_bytes));
        }
    }
}

fn branch(parent: TimelineId) -> Operation {
    let id = TimelineId(0xfeed_0000_0000_0007);
    let change = MemberChange::Branch { parent, id, revision: 5, client_writes: 3 };
    Operation::Member { id: 0, change }
}

#[test]
fn ancestry_row_is_stable() {
    let mut world = World::default();
    world.requester = Requester::Member;
    world.state.begin_entry(2, 2, b"first command");
    world.state.count_client_write();
    world.apply(&branch(world.state.ancestry().timeline.as_ref().unwrap().id));
    let mut golden = Golden::open("golden_v6/state");
    for (row, number) in rows(&world.state, 100).iter().zip(1_u32..) {
        assert_eq!(*row, golden.line(&format!("row {number}"), row));
    }
    golden.close();
}

fn commands_are(mut golden: Golden, operations: Vec<(&'static str, Operation)>) {
    for (name, mut operation) in operations {
        let entry = Proposal::new(ID, WALL, &operation).stamp(TIME);
        let stored = golden.line(name, &entry);
        let mut command = Command::decode(&stored).expect("bytes of a command");
        assert_eq!((command.id, command.wall, command.time), (ID, WALL, TIME));
        for_each_blob(&mut command.operation, &mut |blob| {
            let start = blob.at as usize;
            let there = &stored[start..start + blob.bytes.len()];
            assert_eq!(there, blob.bytes, "COMMAND-2: {name}");
            assert_eq!(crc_of(there), blob.crc, "COMMAND-2: {name}");
        });
        for operation in [&mut operation, &mut command.operation] {
            for_each_blob(operation, &mut |blob| blob.at = 0);
        }
        assert_eq!(command.operation, operation, "{name} is read back as it was");
        assert_eq!(entry, stored, "{name} is written as it was");
    }
    golden.close();
}

#[test]
fn requester_encoding_is_stable() {
    let mut golden = Golden::open("golden_v1/requesters");
    let (revision, name) = (7, "al".into());
    for (who, requester) in [
        ("a member", Requester::Member),
        ("a guest", Requester::Guest),
        ("a user", Requester::User { name, revision }),
    ] {
        let entry = Proposal::requested_by(&requester, ID, WALL, &Operation::Tick).stamp(TIME);
        let stored = golden.line(who, &entry);
        assert_eq!(entry, stored, "{who} is written as it was");
        let command = Command::decode(&stored).expect("bytes of format 1");
        assert_eq!(command.requester, requester);
    }
    golden.close();
}

#[test]
fn user_rows_are_stable() {
    let mut world = World::default();
    for (_, change) in user_changes() {
        world.requester = Requester::Member;
        world.apply(&Operation::Auth(change));
    }
    rows_are("golden_v2/users", &world);
}

#[test]
fn state_rows_are_stable() {
    rows_are("golden_v6/keys", &lived());
}

fn rows_are(name: &str, world: &World) {
    let mut golden = Golden::open(name);
    let written = rows(&world.state, 100);
    for (row, number) in written.iter().zip(1_u32..) {
        assert_eq!(*row, golden.line(&format!("row {number}"), row), "row {number}");
    }
    golden.close();
    let loaded = load(&written).expect("valid rows");
    assert_eq!(everything(&loaded, &world.log), everything(&world.state, &world.log));
    assert_eq!(loaded.store().auth(), world.store().auth());
    assert_eq!(loaded.digest(), world.state.digest());
}

/// CRC32C, bit by bit.
fn crc_of(bytes: &[u8]) -> u32 {
    let mut crc = u32::MAX;
    for byte in bytes {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg());
        }
    }
    !crc
}

/// A file of named lines of hex.
struct Golden {
    path: String,
    lines: BTreeMap<String, String>,
    added: String,
    unseen: usize,
}

impl Golden {
    fn open(name: &str) -> Self {
        let path = format!("{}/testdata/{name}", env!("CARGO_MANIFEST_DIR"));
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let lines = text.lines().map(|line| {
            let (name, hex) = line.split_once(": ").expect("a name and hex");
            (name.to_owned(), hex.to_owned())
        });
        let lines: BTreeMap<_, _> = lines.collect();
        Self { path, unseen: lines.len(), lines, added: String::new() }
    }

    /// The stored bytes of that name.
    fn line(&mut self, name: &str, now: &Bytes) -> Bytes {
        match self.lines.get(name) {
            Some(hex) => {
                self.unseen -= 1;
                let digits = hex.as_bytes().chunks(2);
                let byte = |pair: &[u8]| u8::from_str_radix(&String::from_utf8_lossy(pair), 16);
                digits.map(|pair| byte(pair).expect("hex")).collect()
            }
            None => {
                assert!(std::env::var_os("UPDATE").is_some(), "no bytes of {name}");
                let hex: String = now.iter().map(|byte| format!("{byte:02x}")).collect();
                let _ = writeln!(self.added, "{name}: {hex}");
                now.clone()
            }
        }
    }

    fn close(self) {
        assert_eq!(self.unseen, 0, "every line of {} is compared", self.path);
        if !self.added.is_empty() {
            let old = std::fs::read_to_string(&self.path).unwrap_or_default();
            std::fs::write(&self.path, old + &self.added).expect("a file that can be written");
        }
    }
}

fn for_each_blob(operation: &mut Operation, act: &mut dyn FnMut(&mut Blob)) {
    use tree::Op::{CompareAndDelete, CompareAndSwap, Create, Delete, Set, Update};
    match operation {
        Operation::Put(put) => act(&mut put.value),
        Operation::Txn(txn) => for_each_blob_of_txn(txn, act),
        Operation::Tree(request) => match &mut request.op {
            Set { write, .. }
            | Create { write, .. }
            | Update { write }
            | CompareAndSwap { write, .. } => act(&mut write.value),
            Delete { .. } | CompareAndDelete { .. } => {}
        },
        Operation::Mirror(mirror::Change::End { v2, .. }) => {
            v2.nodes.iter_mut().for_each(|node| act(&mut node.value));
        }
        Operation::Mirror(mirror::Change::WriteV2(batch)) => {
            let writes = batch.writes.iter_mut();
            writes.for_each(|write| act(&mut write.node.value));
        }
        Operation::Mirror(mirror::Change::Write(batch)) => {
            batch.writes.iter_mut().for_each(|write| act(&mut write.value));
        }
        _ => {}
    }
}

fn for_each_blob_of_txn(txn: &mut Txn, act: &mut dyn FnMut(&mut Blob)) {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Put(put) => act(&mut put.value),
            Op::Txn(inner) => for_each_blob_of_txn(inner, act),
            Op::Range(_) | Op::DeleteRange(_) => {}
        }
    }
}

fn text(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn put(key: &str, value: &str) -> Put {
    Put {
        key: text(key),
        value: Blob::new(text(value)),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn request(path: &str, op: tree::Op) -> Operation {
    let path = tree::Path::parse(text(path)).expect("a path");
    Operation::Tree(tree::Request { path, op })
}

fn write(value: &str, ttl_s: Option<u64>, refresh: bool) -> tree::Write {
    tree::Write { value: Blob::new(text(value)), ttl_s, refresh }
}

fn condition(value: Option<&str>, index: u64) -> tree::Condition {
    tree::Condition { value: value.map(text), index }
}

fn delete(start: &str, end: &str) -> DeleteRange {
    DeleteRange { range: KeyRange::from_parts(text(start), text(end)), prev_kv: true }
}

fn alarm(kind: AlarmKind, raise: bool, by: AlarmBy) -> Operation {
    let member = 0x8e9e_05c5_2164_694d;
    let alarm = Alarm { member, kind };
    Operation::Alarm { alarm, raise, by }
}

#[test]
fn alarm_row_is_stable() {
    let mut world = World::default();
    world.apply(&alarm(AlarmKind::Corrupt, true, AlarmBy::Member));
    let rows = rows(&world.state, 1);
    let row: &[u8] = &[6, 0x4d, 0x69, 0x64, 0x21, 0xc5, 0x05, 0x9e, 0x8e, 2, 1];
    assert_eq!(&rows[1][..], row);
    let loaded = load(&rows).expect("rows");
    assert_eq!(loaded.store().alarms(), world.store().alarms());
}

#[test]
fn row_of_a_lease_with_a_logged_end_is_stable() {
    let mut world = World::default();
    let (id, ttl_s) = (7, 60);
    world.apply(&Operation::LeaseGrant { id, ttl_s });
    let leases = vec![(id, ClusterTime(0x1234))];
    world.apply(&Operation::LeaseEnds { leases });
    let rows = rows(&world.state, 1);
    let row: &[u8] =
        &[2, 7, 0, 0, 0, 0, 0, 0, 0, 60, 0, 0, 0, 0, 0, 0, 0, 0x34, 0x12, 0, 0, 0, 0, 0, 0];
    assert_eq!(&rows[1][..], row);
    let loaded = load(&rows).expect("rows");
    assert_eq!(loaded.store().leases(), world.store().leases());
    assert_eq!(loaded.digest(), world.state.digest());
}

/// Every kind of command of format 1, with every kind of part.
fn operations() -> Vec<(&'static str, Operation)> {
    let mut all = vec![
        ("put", Operation::Put(put("key", "value"))),
        (
            "put with lease",
            Operation::Put(Put {
                lease: -2,
                prev_kv: true,
                ..put("key", "value of more bytes than the index takes")
            }),
        ),
        (
            "put that keeps",
            Operation::Put(Put { ignore_value: true, ignore_lease: true, ..put("key", "") }),
        ),
        ("delete of a key", Operation::DeleteRange(delete("key", ""))),
        ("delete of a range", Operation::DeleteRange(delete("a", "b"))),
        ("delete from a key on", Operation::DeleteRange(delete("a", "\0"))),
        ("empty txn", Operation::Txn(Box::default())),
        ("txn", Operation::Txn(Box::new(txn()))),
        ("compact", Operation::Compact { revision: 77 }),
        ("grant", Operation::LeaseGrant { id: 7, ttl_s: 60 }),
        ("revoke", Operation::LeaseRevoke { id: -7 }),
        ("expire", Operation::Expire),
        ("tick", Operation::Tick),
        ("raise an alarm", alarm(AlarmKind::NoSpace, true, AlarmBy::Member)),
        ("clear an alarm", alarm(AlarmKind::Corrupt, false, AlarmBy::Client)),
    ];
    all.extend(member_changes().map(|(name, change)| {
        let id = 0x8e9e_05c5_2164_694d;
        (name, Operation::Member { id, change })
    }));
    all.extend(tree_bodies());
    all
}

/// Every command to a mirror.
fn mirror_bodies() -> Vec<(&'static str, Operation)> {
    use mirror::{Batch, Change, V2Batch, V2Node, V2Tree, V2Write, Write};
    let revision = Revision::new(300);
    let write = Write {
        revision: Revision::new(299),
        sub: 1,
        key: text("key"),
        create: Revision::new(7),
        version: 200,
        lease: -7,
        value: Blob::new(text("value of more bytes than the index takes")),
    };
    let deletion = Write {
        revision,
        sub: 0,
        version: 0,
        lease: 0,
        value: Blob::new(Bytes::new()),
        ..write.clone()
    };
    let begin = Change::Begin { source: 0xcdf8_1818_e3a3_5c2b, complete_at: revision, attempt: 0 };
    let batch = Batch {
        after: Revision::new(2),
        revision,
        compacted: -1,
        leases: vec![(-7, 60)],
        writes: vec![write, deletion],
    };
    let nodes = vec![V2Node {
        path: tree::Path::parse(text("/a/b")).expect("a path"),
        is_dir: false,
        value: Blob::new(text("value")),
        ttl_s: Some(60),
    }];
    let v2_batch = V2Batch {
        after: Revision::new(2),
        revision,
        writes: vec![V2Write {
            revision: Revision::new(299),
            create: Revision::new(7),
            node: nodes[0].clone(),
        }],
    };
    let v2 = V2Tree { index: 400, nodes };
    let user = quorate_store::auth::User::new(Some("hash".into()), ["r".into()]);
    let auth =
        quorate_store::Auth::imported(true, 0, [("r".into(), [].into())], [("al".into(), user)]);
    let changes = [
        ("begin a mirror", begin),
        ("write to a mirror", Change::Write(batch)),
        ("leases of a mirror", Change::Leases(vec![(7, 60), (-7, 5)])),
        ("end a mirror", Change::End { revision, v2, attempt: 0 }),
        ("freeze a mirror", Change::Freeze),
        ("users of a mirror", Change::Users(auth.into())),
        ("write v2 nodes to a mirror", Change::WriteV2(v2_batch)),
        ("begin an attempt", Change::Begin { source: 7, complete_at: revision, attempt: 2 }),
        ("end an attempt", Change::End { revision, v2: V2Tree::default(), attempt: 2 }),
        ("resume expiry", Change::ResumeExpiry),
    ];
    let changes = changes.into_iter();
    changes.map(|(name, change)| (name, Operation::Mirror(change))).collect()
}

#[test]
fn mirror_row_is_stable() {
    let mut world = World::default();
    world.apply(&mirror_bodies()[0].1);
    let rows = rows(&world.state, 1);
    let row: &[u8] = &[
        12, 0x2b, 0x5c, 0xa3, 0xe3, 0x18, 0x18, 0xf8, 0xcd, 0x2c, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
        0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(&rows[1][..], row);
    let loaded = load(&rows).expect("rows");
    assert_eq!(loaded.store().mirror(), world.store().mirror());
}

fn member_changes() -> [(&'static str, MemberChange); 6] {
    let urls = |text: &str| vec![text.to_owned()];
    [
        (
            "add a member",
            MemberChange::Add {
                peer_urls: urls("http://localhost:2380"),
                role: Role::Joining,
                max_learners: 1,
            },
        ),
        ("remove a member", MemberChange::Remove),
        ("update a member", MemberChange::Update { peer_urls: urls("http://localhost:2380") }),
        ("promote a member", MemberChange::Promote),
        ("go on alone", MemberChange::Alone),
        (
            "publish",
            MemberChange::Publish {
                name: "default".to_owned(),
                client_urls: vec!["http://a:2379".to_owned(), "http://b:2379".to_owned()],
                storage: StorageId {
                    directory: 0x1234_5678_9abc_def0_0fed_cba9_8765_4321,
                    incarnation: 3,
                },
            },
        ),
    ]
}

fn tree_bodies() -> Vec<(&'static str, Operation)> {
    use tree::Op::{CompareAndDelete, CompareAndSwap, Create, Delete, Set, Update};
    let write_once = write("value", Some(5), false);
    vec![
        ("v2 set", request("/a/b", Set { dir: false, write: write_once.clone() })),
        (
            "v2 create in order",
            request("", Create { dir: true, in_order: true, write: write("", None, false) }),
        ),
        ("v2 refresh", request("/a", Update { write: write("", Some(u64::MAX), true) })),
        (
            "v2 compare and swap",
            request(
                "/a",
                CompareAndSwap { condition: condition(Some("old"), 9), write: write_once },
            ),
        ),
        ("v2 delete", request("/a", Delete { dir: true, recursive: false })),
        (
            "v2 compare and delete",
            request("/a", CompareAndDelete { condition: condition(None, 9) }),
        ),
    ]
}

fn undo(target: UndoTarget, is_for_v2: bool) -> Operation {
    let mark = UndoMark { target, shown: Revision::new(9), operation_id: 0, is_for_v2 };
    Operation::Txn(Box::new(Txn { undo: Some(mark), ..Txn::default() }))
}

fn txn() -> Txn {
    let key = || KeyRange::point(text("key"));
    let compare = |relation, operand| Compare { range: key(), relation, operand };
    let range = |target, descending| {
        Op::Range(Range {
            sort: Sort { target, descending },
            limit: 10,
            revision: 4,
            keys_only: true,
            min_mod: 1,
            max_mod: 2,
            min_create: 3,
            max_create: -4,
            ..Range::all(key())
        })
    };
    let count = Op::Range(Range {
        count_only: true,
        ..Range::all(KeyRange::from_parts(text("a"), text("b")))
    });
    let inner =
        Txn { failure: vec![Op::Put(put("nested", "value in a txn in a txn"))], ..Txn::default() };
    Txn {
        compare: vec![
            compare(Relation::Equal, Operand::Version(1)),
            compare(Relation::Greater, Operand::Create(2)),
            compare(Relation::Less, Operand::Mod(3)),
            compare(Relation::NotEqual, Operand::Value(text("value"))),
            compare(Relation::Equal, Operand::Lease(-4)),
        ],
        success: vec![
            range(SortTarget::Key, false),
            range(SortTarget::Version, true),
            range(SortTarget::Create, false),
            range(SortTarget::Mod, true),
            range(SortTarget::Value, false),
            count,
            Op::Put(put("key", "value in a txn")),
        ],
        failure: vec![Op::DeleteRange(delete("a", "b")), Op::Txn(Box::new(inner))],
        undo: None,
    }
}

/// A state with every kind of row and of part.
fn lived() -> World {
    let mut world = World::default();
    world.time = TIME;
    let set = |value, ttl_s| tree::Op::Set { dir: false, write: write(value, ttl_s, false) };
    let mkdir = |ttl_s| tree::Op::Set { dir: true, write: write("", ttl_s, false) };
    let mut done: Vec<Operation> = operations()
        .into_iter()
        .filter(|(name, _)| matches!(*name, "add a member" | "publish" | "grant"))
        .map(|(_, operation)| operation)
        .collect();
    let leaver = |change| Operation::Member { id: 5, change };
    let add = MemberChange::Add {
        peer_urls: vec!["http://b:2380".to_owned()],
        role: Role::Learner,
        max_learners: 1,
    };
    done.extend([leaver(add), leaver(MemberChange::Remove)]);
    done.extend([
        Operation::Put(put("gone", "before the compaction")),
        Operation::Put(put("a", "1")),
        Operation::DeleteRange(delete("gone", "")),
        Operation::Put(put("a", "value of more bytes than the index takes")),
        Operation::Compact { revision: 5 },
        Operation::Put(Put { lease: 7, ..put("leased", "") }),
        Operation::Put(put("gone", "again")),
        Operation::DeleteRange(delete("gone", "")),
        request("/d/f", set("v", Some(5))),
        request("/d/f", tree::Op::Update { write: write("", Some(6), true) }),
        request(
            "/d/f",
            tree::Op::CompareAndSwap {
                condition: condition(Some("v"), 0),
                write: write("w", None, false),
            },
        ),
        request("/d/f", tree::Op::CompareAndDelete { condition: condition(Some("w"), 0) }),
        request("/d/ttl", mkdir(Some(5))),
        request("/e", mkdir(None)),
        request("/e", tree::Op::Delete { dir: true, recursive: true }),
        request("/short", set("v", Some(1))),
        request("/long", set("v", Some(1000))),
    ]);
    for operation in &done {
        let outcome = world.apply(operation);
        assert!(outcome.result.is_ok(), "{operation:?}: {outcome:?}");
    }
    world.time.0 += 2000;
    world.apply(&Operation::Expire);
    world
}
