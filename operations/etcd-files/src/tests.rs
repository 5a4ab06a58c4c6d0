//! Imports of valid and invalid files.

mod data_dir;

use std::fs::File;
use std::path::Path;

use prost::Message;
use quorate_log::{Config as JournalConfig, Disk, Identity, Journal, MemoryDisk};
use quorate_member::{OpenError, Opened, StateMachine};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{KeyRange, Revision, Store};
use tempfile::TempDir;

use super::bolt::{self, Database, KeyValues};
use super::buckets::{self, LeaseRow};
use super::{HashCheck, Import, ImportError, Imported, Options, open};
use quorate_member::DiskValues;

const GOLDEN: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/etcd-3.4.23.snapshot");

/// A temporary directory for a file of etcd, and the data directory that is made from it.
struct Case {
    parent: TempDir,
    disk: MemoryDisk,
}

impl Case {
    fn new() -> Self {
        Self { parent: tempfile::tempdir().unwrap(), disk: MemoryDisk::default() }
    }

    fn journal(&self) -> Journal<MemoryDisk> {
        let config = JournalConfig::default();
        let identity = Identity::create(&self.disk, config, [7; 16], 1, 2).unwrap();
        Journal::open(self.disk.clone(), identity.directory, config, None).unwrap().0
    }

    /// A file with these buckets, in the order of their names.
    fn file(&self, buckets: &[(&[u8], KeyValues)]) -> Database {
        let path = self.parent.path().join("file");
        std::fs::write(&path, bolt::tests::written(buckets)).unwrap();
        open(&path, HashCheck::IfPresent).unwrap()
    }

    fn import(&self, database: &Database, options: Options) -> Result<Imported, ImportError> {
        Import::read(database, None, &mut self.journal(), false)?.write(Vec::new(), options)
    }

    /// Opens the data directory as a member does.
    fn opened(&self) -> Result<(StateMachine, DiskValues<MemoryDisk>), OpenError> {
        let directory = Identity::load(&self.disk).unwrap().unwrap().directory;
        let disk = self.disk.clone();
        let values = DiskValues(self.disk.clone());
        let config = JournalConfig::default();
        let opened = Opened::read(disk, directory, config, 0, &values, &mut |_| {})?;
        Ok((opened.state_machine, values))
    }
}

/// The keys at a revision: `KEY=VALUE CREATE/MODIFIED/VERSION LEASE`.
fn keys_at(store: &Store, values: &DiskValues<MemoryDisk>, revision: u64) -> Vec<String> {
    let all = KeyRange { start: vec![0].into(), end: quorate_store::KeyEnd::Open };
    let rows = store.scan(&all, Revision::new(revision));
    let show = |row: quorate_store::Row<'_>| {
        let kv = Store::key_value(row.key, row.version, values).unwrap();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        format!(
            "{}={} {}/{}/{} {:x}",
            text(&kv.key),
            text(&kv.value),
            kv.create,
            kv.modified,
            kv.version,
            kv.lease
        )
    };
    rows.map(show).collect()
}

fn put(revision: u64, sub: u32, kv: KeyValue) -> (Vec<u8>, Vec<u8>) {
    let key = buckets::revision_key(Revision::new(revision), sub, false);
    (key, kv.encode_to_vec())
}

fn kv(key: &str, value: &str, (create, modified, version): (i64, i64, i64)) -> KeyValue {
    KeyValue {
        key: key.to_owned().into(),
        value: value.to_owned().into(),
        create_revision: create,
        mod_revision: modified,
        version,
        lease: 0,
    }
}

fn tombstone(revision: u64, key: &str) -> (Vec<u8>, Vec<u8>) {
    let row = buckets::revision_key(Revision::new(revision), 0, true);
    (row, kv(key, "", (0, 0, 0)).encode_to_vec())
}

fn auth_items(auth: &quorate_store::Auth) -> [KeyValues; 3] {
    use crate::users::{head_items, role_items, user_items};
    [head_items(auth), role_items(auth).collect(), user_items(auth).collect()]
}

/// SNAPSHOT-2
#[test]
fn a_snapshot_of_etcd_keeps_revisions_history_and_leases() {
    let case = Case::new();
    let database = open(Path::new(GOLDEN), HashCheck::Required).unwrap();
    let imported = case.import(&database, Options::default()).unwrap();
    assert_eq!(imported.notes, Vec::<String>::new());
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    assert_eq!((store.revision().get(), store.compacted()), (6, 3));
    assert_eq!(keys_at(store, &values, 3), ["a=1 2/2/1 0", "b=2 3/3/1 0"]);
    assert_eq!(keys_at(store, &values, 4), ["a=3 2/4/2 0", "b=2 3/3/1 0"]);
    let (lease, details) = store.leases().first_key_value().expect("a lease");
    let leased = format!("c=x 6/6/1 {lease:x}");
    assert_eq!(keys_at(store, &values, 6), ["a=3 2/4/2 0", &leased]);
    assert_eq!((details.ttl_s, details.keys.len(), store.leases().len()), (3_600, 1, 1));
}

#[test]
fn history_that_etcd_has_never_compacted_is_a_risk() {
    for (key, revision, is_risk) in
        [("a", 1_000, false), ("a", 1_001, true), ("/registry/a", 1_001, false)]
    {
        let case = Case::new();
        let rows = vec![put(revision as u64, 0, kv(key, "", (2, revision, 2)))];
        let database = case.file(&[(buckets::KEY, rows)]);
        let risks = Import::read(&database, None, &mut case.journal(), false).unwrap().risks();
        assert_eq!(risks == [crate::ImportRisk::NeverCompacted], is_risk, "{key} {revision}");
    }
}

#[test]
fn a_long_history_of_one_key_survives_import_and_export() {
    const LAST: i64 = 52_000;
    let version = |revision| kv("a", &format!("{revision:0130}"), (2, revision, revision - 1));
    let rows = (2..=LAST).map(|revision| put(revision as u64, 0, version(revision)));
    let case = Case::new();
    let database = case.file(&[(buckets::KEY, rows.collect())]);
    case.import(&database, Options::default()).unwrap();
    let (state_machine, values) = case.opened().unwrap();
    let path = case.parent.path().join("exported");
    crate::export(&state_machine, &values, &path, File::create(&path).unwrap()).unwrap();
    let exported = open(&path, HashCheck::Required).unwrap();
    let mut expected = (2..=LAST).map(version);
    let mut history = crate::History::new(&exported).unwrap();
    history.versions(&mut |found, _| assert_eq!(Some(found), expected.next())).unwrap();
    assert_eq!(expected.next(), None);
}

#[test]
fn a_directory_without_its_checkpoint_is_not_treated_as_empty() {
    let case = Case::new();
    let database = open(Path::new(GOLDEN), HashCheck::Required).unwrap();
    case.import(&database, Options::default()).unwrap();
    for name in case.disk.list().unwrap() {
        if name.ends_with(".checkpoint") {
            case.disk.remove(&name).unwrap();
        }
    }
    let error = case.opened().map(|_| ()).expect_err("it is not opened").to_string();
    assert!(error.contains("no valid checkpoint covers"), "{error}");
}

#[test]
fn unfinished_compactions_raised_revisions_and_missing_leases_are_imported() {
    let case = Case::new();
    let leased = KeyValue { lease: 5, ..kv("l", "x", (4, 4, 1)) };
    let large = "v".repeat(5_000);
    let keys = vec![
        put(2, 0, kv("k", &large, (2, 2, 1))),
        put(2, 1, kv("m", "1", (2, 2, 1))),
        put(3, 0, kv("k", "2", (2, 3, 2))),
        put(4, 0, leased),
        tombstone(5, "m"),
        // As etcdutl's --bump-revision leaves it.
        (buckets::revision_key(Revision::new(90), 0, false), Vec::new()),
    ];
    let scheduled = buckets::revision_key(Revision::new(4), 0, false);
    let finished = buckets::revision_key(Revision::new(2), 0, false);
    let meta = vec![
        (buckets::FINISHED_COMPACTION.to_vec(), finished),
        (buckets::SCHEDULED_COMPACTION.to_vec(), scheduled),
    ];
    let database =
        case.file(&[(buckets::KEY, keys), (b"lasers", Vec::new()), (buckets::META, meta)]);
    let imported = case.import(&database, Options::default()).unwrap();
    let notes =
        ["skipped unknown bucket \"lasers\"", "detached 1 keys from leases that do not exist"];
    assert_eq!(imported.notes, notes);
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    assert_eq!((store.revision().get(), store.compacted()), (90, 4));
    let retained = ["k=2 2/3/2 0", "l=x 4/4/1 0"];
    assert_eq!(keys_at(store, &values, 4), [retained[0], retained[1], "m=1 2/2/1 0"]);
    assert_eq!(keys_at(store, &values, 5), retained);
}

#[test]
fn a_raised_revision_is_compacted() {
    let case = Case::new();
    let database = open(Path::new(GOLDEN), HashCheck::Required).unwrap();
    let mut options =
        Options { bump_revision: u64::MAX, mark_compacted: true, ..Options::default() };
    let error = case.import(&database, options).unwrap_err();
    assert!(matches!(error, ImportError::Revision(_)), "{error}");
    // A store at this revision would have no revision left for its second write.
    options.bump_revision = i64::MAX as u64 - 7;
    let error = case.import(&database, options).unwrap_err();
    assert!(matches!(error, ImportError::Revision(_)), "{error}");
    options.bump_revision = 1_000;
    case.import(&database, options).unwrap();
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    assert_eq!((store.revision().get(), store.compacted()), (1_006, 1_006));
    let now = keys_at(store, &values, 1_006);
    assert!(now[0].starts_with("a=3 2/4/2") && now.len() == 2, "{now:?}");
}

#[test]
fn users_are_imported_unless_excluded() {
    use quorate_store::auth::{Access, User};
    use quorate_store::{Auth, KeyRange};
    let read = Access { read: true, write: false };
    let range = KeyRange::from_parts("a".into(), "b".into());
    let roles = [("r1".to_owned(), [(range, read)].into())];
    let user = |password: Option<&str>| User::new(password.map(str::to_owned), ["r1".to_owned()]);
    let users = [("al".to_owned(), user(Some("hash"))), ("cn".to_owned(), user(None))];
    let auth = Auth::imported(true, 7, roles, users);
    let [head, roles, users] = auth_items(&auth);
    let keys = vec![put(2, 0, kv("k", "1", (2, 2, 1)))];
    let buckets = [
        (buckets::AUTH, head),
        (buckets::AUTH_ROLES, roles),
        (buckets::AUTH_USERS, users),
        (buckets::KEY, keys),
    ];
    let case = Case::new();
    let database = case.file(&buckets);
    let notes = case.import(&database, Options::default()).unwrap().notes;
    assert_eq!(notes, [""; 0]);
    let (state_machine, _) = case.opened().unwrap();
    assert_eq!(state_machine.store().auth(), &auth);

    let case = Case::new();
    let database = case.file(&buckets);
    let options = Options { without_auth: true, ..Options::default() };
    let notes = case.import(&database, options).unwrap().notes;
    assert!(notes[0].contains("2 users and 1 roles"), "{notes:?}");
    let (state_machine, _) = case.opened().unwrap();
    assert_eq!(state_machine.store().auth(), &Auth::default());
}

#[test]
fn a_snapshot_keeps_guests_until_etcd_changes_the_users() {
    let auth = quorate_store::Auth::imported(true, 7, [], []).with_guests();
    for (revision, has_guests) in [(7_u64, true), (8, false)] {
        let [mut head, ..] = auth_items(&auth);
        head[1].1 = revision.to_be_bytes().to_vec();
        let keys = vec![put(2, 0, kv("k", "1", (2, 2, 1)))];
        let case = Case::new();
        let database = case.file(&[(buckets::AUTH, head), (buckets::KEY, keys)]);
        case.import(&database, Options::default()).unwrap();
        let (state_machine, _) = case.opened().unwrap();
        assert_eq!(state_machine.store().auth().has_guests(), has_guests);
    }
}

#[test]
fn errors_name_the_bucket_and_the_item() {
    let good = || put(2, 0, kv("k", "1", (2, 2, 1)));
    let lease = |id: i64| {
        let row = LeaseRow { id, ttl_s: 10, ..LeaseRow::default() };
        (5_i64.to_be_bytes().to_vec(), row.encode_to_vec())
    };
    let keys = |items: KeyValues| (buckets::KEY, items);
    for (buckets, expected) in [
        (vec![(buckets::META, Vec::new())], "bucket key: missing"),
        (vec![keys(vec![(b"abc".to_vec(), Vec::new())])], "a key is not a revision: [97, 98, 99]"),
        (
            vec![keys(vec![good(), tombstone(2, "k")])],
            "bucket key: revision 2.0: duplicate revision",
        ),
        (
            vec![keys(vec![put(2, 0, kv("k", "1", (3, 2, 1)))])],
            "revision 2.0: the key's revisions do not match",
        ),
        (
            vec![keys(vec![put(2, 0, kv("k", "1", (2, 2, 9)))])],
            "revision 2.0: the key's version does not match",
        ),
        (vec![keys(vec![put(2, 0, kv("k", "1", (-1, 2, 1)))])], "revision 2.0: negative number"),
        (
            vec![keys(vec![(good().0, b"\xff\xff".to_vec())])],
            "bucket key: revision 2.0: failed to decode",
        ),
        (
            vec![keys(vec![good()]), (buckets::LEASE, vec![lease(6)])],
            "bucket lease: ID mismatch for lease 6",
        ),
        (
            vec![(buckets::ALARM, vec![(b"\x10\x09".to_vec(), Vec::new())]), keys(vec![good()])],
            "bucket alarm: unknown alarm type",
        ),
        (
            vec![
                keys(vec![good()]),
                (buckets::META, vec![(buckets::FINISHED_COMPACTION.to_vec(), vec![1])]),
            ],
            "bucket meta: invalid compaction revision",
        ),
        (
            vec![
                keys(vec![good()]),
                (buckets::QUORATE, vec![(buckets::QUORATE_HEAD.to_vec(), vec![9])]),
            ],
            "bucket quorate: format version 9 is newer",
        ),
        (
            vec![
                keys(vec![good()]),
                (buckets::QUORATE, vec![(buckets::row_key(0).to_vec(), vec![5])]),
            ],
            "cannot open the new data directory",
        ),
        (
            vec![
                keys(vec![good()]),
                (buckets::QUORATE, vec![(buckets::row_key(0).to_vec(), vec![9])]),
            ],
            "bucket quorate: unexpected row type",
        ),
    ] {
        let case = Case::new();
        let database = case.file(&buckets);
        let error = match case.import(&database, Options::default()) {
            Ok(_) => {
                format!("cannot open the new data directory: {}", case.opened().err().unwrap())
            }
            Err(error) => error.to_string(),
        };
        assert!(error.contains(expected), "{error} instead of {expected}");
        assert!(crate::open_restorable(&case.parent.path().join("file")).is_err(), "{expected}");
    }
}

#[test]
fn status_and_restore_refuse_a_value_that_exceeds_a_log_entry() {
    let value = "x".repeat(JournalConfig::default().longest_entry());
    let case = Case::new();
    let database = case.file(&[(buckets::KEY, vec![put(2, 0, kv("k", &value, (2, 2, 1)))])]);
    let restore = case.import(&database, Options::default()).unwrap_err().to_string();
    assert!(restore.contains("exceeds the limit"), "{restore}");
    let status = crate::open_restorable(&case.parent.path().join("file")).map(drop).unwrap_err();
    assert!(status.to_string().ends_with(&restore), "{status}");
}

#[test]
fn a_small_file_cannot_fill_the_memory_with_copies_of_a_role() {
    use quorate_store::Auth;
    use quorate_store::auth::{Access, Role, User};

    let range = KeyRange::point(vec![1; 1 << 20].into());
    let read = true;
    let write = true;
    let role = ("r".to_owned(), Role::from([(range, Access { read, write })]));
    let user = |number| (format!("u{number:04}"), User::new(None, ["r".to_owned()]));
    let [_, roles, _] = auth_items(&Auth::imported(false, 1, [role], []));
    let [_, _, users] = auth_items(&Auth::imported(false, 1, [], (0..5_000).map(user)));
    let case = Case::new();
    let database = case.file(&[(buckets::AUTH_ROLES, roles), (buckets::AUTH_USERS, users)]);
    let history = crate::History::new(&database).unwrap();
    assert_eq!(history.auth().users().len(), 5_000);
    assert!(history.auth().memory_bytes() < 3 << 20);
}

#[test]
fn the_remaining_time_of_a_lease_is_hidden_from_etcd() {
    let time = quorate_store::ClusterTime(1_000);
    // Id 1, a TTL of 30 s, and 5 s left in etcd's field.
    let of_etcd = LeaseRow::decode(&[8, 1, 16, 30, 24, 5][..]).unwrap();
    let written = LeaseRow::of(&of_etcd.lease(time), time);
    assert_eq!(written.encode_to_vec(), [8, 1, 16, 30, 0xc0, 0x3e, 5]);
    assert_eq!(written.lease(time).ends.map(|ends| ends.0), Some(6_000));
}
