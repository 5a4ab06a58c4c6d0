use std::process::Command;

use quorate_backup::KeyFile;
use quorate_log::Identity;
use quorate_member::{DiskValues, Opened};
use quorate_rescue::REVISION_BUMP;
use quorate_store::MemberInfo;
use tempfile::TempDir;

use super::*;

/// A copy of the sample backup, which ends with revision 30.
fn sample_location(directory: &Path) -> Location {
    let sample =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../operations/backup-io/testdata/format-4");
    let copied = Command::new("cp").arg("-R").arg(sample.join(".")).arg(directory).status();
    assert!(copied.unwrap().success());
    Location {
        url: directory.display().to_string(),
        key_file: Some(KeyFile::new(sample.join("key"))),
    }
}

/// Restores one of two founders. Returns its cluster id and revision.
fn found(location: &Location, backup: &Backup, cluster_id: u64, member_id: u64) -> (u64, u64) {
    let member = |id| MemberInfo {
        id,
        peer_urls: vec![format!("http://member-{id}:2380")],
        ..MemberInfo::default()
    };
    let plan = Plan {
        cluster_id,
        member_id,
        members: vec![member(1), member(2)],
        joining: false,
        has_agreed_names: true,
    };
    let directory = TempDir::new().unwrap();
    restore_founder(location, backup.end.clone(), &plan, directory.path()).unwrap();
    let disk = FsDisk::open(directory.path()).unwrap();
    let identity = Identity::load(&disk).unwrap().unwrap();
    let config = JournalConfig::default();
    let values = DiskValues(disk.clone());
    let opened = Opened::read(disk, identity.directory, config, 0, &values, &mut |_| {}).unwrap();
    let store = opened.state_machine.store();
    assert_eq!(store.oldest(), store.revision(), "it is marked compacted");
    let version = store.version_at(b"k", store.revision()).unwrap();
    let value = version.read(b"k", &values).unwrap();
    assert_eq!(value, &b"too long to be inline 30"[..]);
    (identity.cluster, store.revision().get())
}

/// Founders that see different locations at their restores still agree (FOLDER-5).
#[test]
fn founders_agree_and_start_above_a_cluster_that_has_uploaded_nothing() {
    let directory = TempDir::new().unwrap();
    let location = sample_location(directory.path());
    let end = survey(&location).unwrap().unwrap();
    let (first_id, first_revision) = std::thread::scope(|scope| {
        let other = scope.spawn(|| found(&location, &end, 7, 2));
        let first_cluster = found(&location, &end, 7, 1);
        assert_eq!(first_cluster, other.join().unwrap());
        first_cluster
    });
    assert!(first_revision >= 30 + REVISION_BUMP);

    let next = survey(&location).unwrap().unwrap();
    assert_eq!((next.end.timeline, next.end.index), (end.end.timeline, end.end.index));
    let (second_id, second_revision) = found(&location, &next, 8, 1);
    assert!(second_revision >= first_revision + REVISION_BUMP);
    assert_ne!(first_id, second_id);
}

#[test]
fn a_missing_directory_is_not_an_empty_location() {
    let directory = TempDir::new().unwrap();
    let url = directory.path().join("backup").display().to_string();
    let key_file = None;
    let location = Location { url, key_file };
    survey(&location).unwrap_err();
    std::fs::create_dir(&location.url).unwrap();
    assert_eq!(survey(&location).unwrap(), None);
}

/// FENCING-1
#[test]
fn several_founders_need_a_recent_time_of_the_request() {
    let now = UnixMs(1_800_000_000_000);
    let recent = UnixMs(now.0 - 60_000);
    assert_eq!(shared_time(None, 1, now), Ok(now));
    assert_eq!(shared_time(Some(recent), 3, now), Ok(recent));
    for requested_at in [None, Some(UnixMs(now.0 - MAX_REQUEST_AGE_MS - 1))] {
        let error = shared_time(requested_at, 3, now).unwrap_err();
        assert!(error.contains("--restore-requested-at=2027-01-15T08:00:00"), "{error}");
    }
}
