//! Imports of data directories of a killed etcd, recorded by `testdata/etcd/record.sh`. All writes
//! but the first are only in their logs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use quorate_store::auth::{Access, Role};
use quorate_store::tree::{FileOrDir, View};

use super::*;
use crate::database::{Metadata, for_each};
use crate::{DataDir, DataDirError, ImportRisk};

fn recorded(name: &str) -> PathBuf {
    let testdata = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/etcd");
    Path::new(testdata).join(name)
}

fn imported(case: &Case, name: &str, v2_prefix: Option<&str>) -> Imported {
    let (database, directory) = DataDir::open(&recorded(name), None, v2_prefix).unwrap();
    let mut journal = case.journal();
    let import = Import::read(&database, Some(directory), &mut journal, false).unwrap();
    import.write(Vec::new(), Options::default()).unwrap()
}

#[test]
fn the_log_of_a_killed_etcd_is_replayed() {
    let case = Case::new();
    let notes = imported(&case, "v3", Some("")).notes;
    assert!(notes[0].contains("entries from etcd's log that were not in"), "{notes:?}");
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    assert_eq!((store.revision().get(), store.compacted()), (10, 4));
    let long = "x".repeat(40);
    let before = [format!("a={long} 2/3/2 0"), "b=2 4/4/1 0".to_owned()];
    assert_eq!(keys_at(store, &values, 4), before);
    // The lease 600 was revoked, and the user al may write p* only.
    let last = ["a=swapped 2/6/3 0", "c=3 6/6/1 0", "l=5 7/7/1 1f4", "p1=7 10/10/1 0"];
    assert_eq!(keys_at(store, &values, 10), last);
    let leases: Vec<_> = store.leases().iter().map(|(id, lease)| (*id, lease.ttl_s)).collect();
    assert_eq!(leases, [(500, 500)]);
    let auth = store.auth();
    assert!(auth.is_enabled());
    assert_eq!(auth.revision(), 7);
    let hash = auth.users().get("al").unwrap().password.as_deref().unwrap();
    assert!(bcrypt::verify("pass", hash).unwrap());
    // The directories of all members must be equal.
    let again = Case::new();
    imported(&again, "v3", Some(""));
    assert_eq!(again.opened().unwrap().0.state().digest(), store.digest());
}

#[test]
fn v2_keys_keep_their_indexes_directories_and_deadlines() {
    let case = Case::new();
    imported(&case, "v2", Some(""));
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    // etcd's X-Etcd-Index was 21.
    assert_eq!((store.revision().get(), store.compacted()), (21, 21));
    let long = "y".repeat(40);
    let expected = [
        "/a=2 4/9/2 0",
        &format!("/bytes={long} 14/14/1 0"),
        "/d/x=2 5/5/1 0",
        "/q/00000000000000000007=first 7/7/1 0",
        "/q/00000000000000000011=second 11/11/1 0",
        "/three=6 2/7/6 0",
    ];
    assert_eq!(keys_at(store, &values, 21), expected);
    let view = View::new(store, store.revision());
    let left_s = |path: &str| {
        let deadline = match view.get(path.as_bytes()).unwrap() {
            FileOrDir::File(version) => version.expiry().deadline(),
            FileOrDir::Dir(image) => image.deadline,
        };
        deadline.map(|deadline| deadline.at.0 / 1_000)
    };
    assert_eq!(left_s("/a"), None);
    assert!((4_980..5_000).contains(&left_s("/d/x").unwrap()));
    assert!((5_980..6_000).contains(&left_s("/e").unwrap()), "an empty directory");
    let read = Access { read: true, write: false };
    let guest = Role::from([(KeyRange::from_parts("/".into(), "0".into()), read)]);
    assert_eq!(store.auth().roles().get("guest"), Some(&guest));
    assert!(store.auth().is_enabled() && store.auth().users().contains_key("root"));
}

#[test]
fn v2_keys_are_moved_below_a_prefix_or_excluded() {
    let case = Case::new();
    imported(&case, "v2", Some("/from/v2"));
    let (state_machine, _) = case.opened().unwrap();
    let store = state_machine.store();
    assert!(store.live_version(b"/from/v2/a").is_some() && store.live_version(b"/a").is_none());
    let view = View::new(store, store.revision());
    let entries: Vec<_> =
        view.entries_below(b"").map(|(path, _)| path.escape_ascii().to_string()).collect();
    assert_eq!(entries, ["/from", "/from/v2", "/from/v2/d", "/from/v2/e", "/from/v2/q"]);

    let case = Case::new();
    imported(&case, "v2", None);
    let (state_machine, values) = case.opened().unwrap();
    let store = state_machine.store();
    assert_eq!((store.revision().get(), store.compacted()), (7, -1));
    assert_eq!(keys_at(store, &values, 7), ["/three=6 2/7/6 0"]);
}

#[test]
fn a_directory_without_a_log_or_with_a_running_etcd_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let refused = || DataDir::open(dir.path(), None, None).map(|_| ()).unwrap_err();
    assert!(matches!(refused(), DataDirError::NoDatabase(_)));
    let snap = dir.path().join("member/snap");
    std::fs::create_dir_all(&snap).unwrap();
    std::fs::copy(recorded("v3/member/snap/db"), snap.join("db")).unwrap();
    assert!(matches!(refused(), DataDirError::NoLog(_)));
    let etcd = File::open(snap.join("db")).unwrap();
    rustix::fs::flock(&etcd, rustix::fs::FlockOperation::LockExclusive).unwrap();
    assert!(matches!(refused(), DataDirError::InUse(_)));
}

#[test]
fn v2_keys_beside_v3_history_are_a_risk() {
    for (v2_prefix, expected) in [(Some(""), vec![ImportRisk::V2Keys(21)]), (None, Vec::new())] {
        let (database, directory) = DataDir::open(&recorded("v2"), None, v2_prefix).unwrap();
        let mut journal = Case::new().journal();
        let import = Import::read(&database, Some(directory), &mut journal, false).unwrap();
        assert_eq!(import.risks(), expected);
    }
}

/// SNAPSHOT-3
#[test]
fn a_v2_ttl_is_a_lease_only_for_etcd() {
    let case = Case::new();
    imported(&case, "v2", Some(""));
    let (state_machine, values) = case.opened().unwrap();
    let path = case.parent.path().join("exported");
    crate::export(&state_machine, &values, &path, File::create(&path).unwrap()).unwrap();
    let database = open(&path, HashCheck::Required).unwrap();
    // Unlike etcd's snapshots, this one has rows of directories.
    crate::open_restorable(&path).unwrap();

    let mut as_etcd = Metadata::read(&database).unwrap();
    as_etcd.keep_ttl_leases();
    let mut leased = Vec::new();
    let read = as_etcd.versions(&database, &mut |row| {
        leased.extend(row.version.expiry().ends().map(|_| (row.key, row.version.expiry().lease())));
        Ok(())
    });
    read.unwrap();
    let [(key, lease)] = &leased[..] else { panic!("{leased:?}") };
    assert_eq!(key, "/d/x");
    assert!((4_980..=5_000).contains(&as_etcd.leases[lease].ttl_s));

    let restored = Case::new();
    restored.import(&database, Options::default()).unwrap();
    let (restored, _) = restored.opened().unwrap();
    let expiry =
        |state: &StateMachine| state.store().live_version(b"/d/x").unwrap().expiry().clone();
    assert_eq!(expiry(&restored), expiry(&state_machine));
    assert!(restored.store().leases().is_empty());
}

/// The recorded directory `name` without `.snap` files, as if etcd had purged the start of its log.
/// Its database has these versions, of which the first may be absent.
fn without_snap_files(name: &str, storage_version: Option<&str>, cluster_version: &str) -> TempDir {
    let source = recorded(name).join("member");
    let database = open(&source.join("snap/db"), HashCheck::Skipped).unwrap();
    let mut contents = Vec::new();
    for bucket in buckets::ALL {
        let mut items = BTreeMap::new();
        let read = for_each(&database, bucket, |key, value| {
            items.insert(key.to_vec(), value.to_vec());
            Ok(())
        });
        read.unwrap();
        if bucket == buckets::CLUSTER {
            items.insert(buckets::CLUSTER_VERSION.to_vec(), cluster_version.into());
        }
        if bucket == buckets::META
            && let Some(version) = storage_version
        {
            items.insert(buckets::STORAGE_VERSION.to_vec(), version.into());
        }
        contents.push((bucket, items.into_iter().collect()));
    }
    let dir = tempfile::tempdir().unwrap();
    let member = dir.path().join("member");
    std::fs::create_dir_all(member.join("snap")).unwrap();
    std::fs::create_dir_all(member.join("wal")).unwrap();
    std::fs::write(member.join("snap/db"), bolt::tests::written(&contents)).unwrap();
    let first = Metadata::read(&database).unwrap().applied + 1;
    assert!(first > 1, "the database has applied an entry");
    let log = source.join("wal/0000000000000000-0000000000000000.wal");
    std::fs::copy(log, member.join(format!("wal/0000000000000001-{first:016x}.wal"))).unwrap();
    dir
}

#[test]
fn etcd_3_8_needs_no_snap_file() {
    let expected = Case::new();
    imported(&expected, "v3", Some(""));
    let expected_digest = expected.opened().unwrap().0.state().digest();
    // The first is that of an unfinished upgrade.
    for version in ["3.7.0", "3.8.0", "3.10.0", "4.0.0"] {
        let dir = without_snap_files("v3", Some(version), version);
        let (database, directory) = DataDir::open(dir.path(), None, Some("")).unwrap();
        let cluster = directory.cluster(&database).unwrap().unwrap();
        let urls = Some(vec!["http://localhost:2380".to_owned()]);
        assert_eq!(cluster.members, BTreeMap::from([(cluster.member_id, urls)]));
        let case = Case::new();
        let mut journal = case.journal();
        let import = Import::read(&database, Some(directory), &mut journal, false).unwrap();
        import.write(Vec::new(), Options::default()).unwrap();
        assert_eq!(case.opened().unwrap().0.state().digest(), expected_digest);
    }
}

#[test]
fn an_older_etcd_without_its_snap_files_is_refused() {
    for (storage_version, cluster_version) in
        [(None, "3.4.0"), (None, "3.5.0"), (Some(""), "3.6.0"), (Some("3.6.0"), "3.5.0")]
    {
        let dir = without_snap_files("v2", storage_version, cluster_version);
        let error = DataDir::open(dir.path(), None, Some("")).map(drop).unwrap_err();
        assert!(matches!(error, DataDirError::NoV2Store(_)), "{error}");
        DataDir::open(dir.path(), None, None).unwrap();
    }
}
