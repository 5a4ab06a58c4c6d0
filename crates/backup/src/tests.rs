use std::borrow::Cow;
use std::fs;

use bytes::Bytes;
use quorate_log::{Config, EntryAt, Identity, Journal, MemoryDisk};
use quorate_member::transfer::Sending;
use quorate_member::{Committed, DiskValues, Machine};
use quorate_store::command::{Blob, Draft, Put, RequestId};
use quorate_store::{Body, BytesError, ClusterTime, UnixMs, ValueAt, Values};
use tempfile::TempDir;

use super::RecoveryTarget::{Latest, Revision, Time};
use super::*;

mod clocks;
mod limits;

/// A member that writes backups. Revision `n` writes `value(n)` to the key `k`, at the time `10 * n`.
struct Source {
    directory: TempDir,
    repository: Repository,
    machine: Machine,
    log: Commands,
    uploaded: u64,
    /// What the wall clock shows at time 0.
    clock: u64,
}

/// Commands by their index, each in a segment of its own.
struct Commands(Vec<Bytes>);

impl Values for Commands {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        Ok(self.0[at.segment as usize][at.offset as usize..][..at.len as usize].into())
    }
}

fn value(revision: u64) -> String {
    format!("too long to be inline {revision}")
}

fn open(directory: &TempDir, key: Option<&str>) -> Repository {
    let path = directory.path().join("key");
    fs::write(&path, key.unwrap_or_default().repeat(32)).unwrap();
    let url = directory.path().display().to_string();
    Location {
        url,
        key_file: key.map(|_| KeyFile::new(path)),
    }
    .create()
    .unwrap()
}

fn journal() -> Journal<MemoryDisk> {
    let (disk, config) = (
        MemoryDisk::default(),
        Config {
            segment_bytes: 1 << 16,
        },
    );
    let identity = Identity::create(&disk, config, [1; 16], 1, 1).unwrap();
    Journal::open(disk, identity.directory, config, None)
        .unwrap()
        .0
}

impl Source {
    fn new() -> Self {
        let directory = TempDir::new().unwrap();
        Self {
            repository: open(&directory, Some("a")),
            directory,
            machine: Machine::genesis([]),
            log: Commands(vec![Bytes::new(); 2]),
            uploaded: 1,
            clock: 0,
        }
    }

    /// Has chunks up to the revisions 5, 10 … 30, and full copies of 5, 15 and 25 without history.
    fn filled() -> Self {
        let mut source = Self::new();
        for revision in (5..=30).step_by(5) {
            source.write_up_to(revision, 0);
            source.apply(
                &Body::Compact {
                    revision: revision as i64,
                },
                10 * revision,
            );
            source.upload();
            if revision % 10 == 5 {
                source.copy(0).finish(&|| {}).unwrap();
            }
        }
        source
    }

    fn now(&self) -> Point {
        Point::of(
            &self.machine,
            UnixMs(self.clock + 10 * self.machine.store().revision().get()),
        )
    }

    fn apply(&mut self, body: &Body, time: u64) {
        let wall = UnixMs(self.clock + time);
        let data = Draft::new(RequestId::default(), wall, body).stamp(ClusterTime(time));
        let (index, term) = (self.log.0.len() as u64, 1);
        let place = EntryAt {
            segment: index as u32,
            offset: 0,
        };
        self.log.0.push(data.clone());
        self.machine
            .apply(
                &[Committed {
                    index,
                    term,
                    data,
                    place,
                }],
                &self.log,
            )
            .unwrap();
    }

    fn write_up_to(&mut self, last: u64, lease: i64) {
        for revision in self.now().revision + 1..=last {
            let put = Put {
                key: "k".into(),
                value: Blob::new(value(revision).into()),
                lease,
                prev_kv: true,
                ignore_value: false,
                ignore_lease: false,
            };
            self.apply(&Body::Put(put), 10 * revision);
        }
    }

    fn upload(&mut self) {
        let (first, end, mut content) = (self.uploaded + 1, self.now(), Vec::new());
        for command in &self.log.0[first as usize..] {
            LogEntries::encode(1, command, &mut content);
        }
        let digest = Some(self.machine.store().digest());
        self.repository
            .put_log(&LogChunk { first, end }, content, digest)
            .unwrap();
        self.uploaded = end.index;
    }

    fn copy(&mut self, digest_error: u64) -> CopyUpload<'_> {
        let mut sending = Sending::begin(&mut self.machine);
        let digest = self.machine.store().digest() ^ digest_error;
        let mut upload = CopyUpload::new(&self.repository, self.now(), digest);
        let mut frames = Vec::new();
        while sending
            .frame(&self.machine, &self.log, (2, 100), &mut frames)
            .unwrap()
        {}
        for frame in [sending.head(), frames, sending.end()] {
            upload.add(&frame).unwrap();
        }
        upload
    }

    fn catalog(&self) -> Catalog {
        self.repository.catalog().unwrap()
    }

    fn restore(&self, target: RecoveryTarget) -> Result<Restored, BackupError> {
        restore_checked(&self.repository, target)
    }

    fn revision_at(&self, target: RecoveryTarget) -> Option<u64> {
        Some(self.restore(target).ok()?.head.revision.get())
    }

    fn truncate(&self, name: &str) {
        let path = self.directory.path().join(name);
        fs::write(&path, &fs::read(&path).unwrap()[..30]).unwrap();
    }

    fn count(&self, folder: &str) -> usize {
        fs::read_dir(self.directory.path().join(folder))
            .unwrap()
            .count()
    }
}

/// Also checks that the key has the value of the restored revision.
fn restore_checked(
    repository: &Repository,
    target: RecoveryTarget,
) -> Result<Restored, BackupError> {
    let mut journal = journal();
    let restored = restore(repository, &repository.catalog()?, target, &mut journal)?;
    journal.sync()?;
    let (revision, values) = (restored.head.revision, DiskValues(journal.disk().clone()));
    let version = restored.machine.store().file_at(b"k", revision).unwrap();
    assert_eq!(
        version.read(b"k", &values).unwrap(),
        value(revision.get()).as_bytes()
    );
    Ok(restored)
}

#[test]
fn backup_1_a_changed_object_is_refused() {
    for key in [None, Some("a")] {
        let directory = TempDir::new().unwrap();
        let (repository, path) = (open(&directory, key), directory.path().join("a"));
        repository.put("a", b"secret".to_vec()).unwrap();
        assert_eq!(repository.get("a").unwrap(), "secret");
        let stored = fs::read(&path).unwrap();
        assert_eq!(
            stored.windows(6).any(|bytes| bytes == b"secret"),
            key.is_none()
        );
        for other in [None, Some("a"), Some("b")] {
            let read = open(&directory, other).get("a");
            assert_eq!(matches!(read, Err(BackupError::Key(_))), other != key);
        }
        fs::rename(&path, directory.path().join("b")).unwrap();
        assert!(matches!(repository.get("b"), Err(BackupError::Corrupt(..))));
        for at in 0..stored.len() {
            let mut flipped = stored.clone();
            flipped[at] ^= 1;
            for changed in [&flipped[..], &stored[..at]] {
                fs::write(&path, changed).unwrap();
                assert!(matches!(repository.get("a"), Err(BackupError::Corrupt(..))));
            }
        }
    }
}

#[test]
fn backup_2_a_copy_that_fails_its_trial_is_deleted() {
    let mut source = Source::new();
    source.write_up_to(3, 0);
    let error = source.copy(1).finish(&|| {}).unwrap_err();
    assert!(error.to_string().contains("state differs"), "{error}");
    assert_eq!((source.count("full"), source.count("parts")), (0, 0));
}

#[test]
fn backup_3_every_revision_and_time_is_restored() {
    let mut source = Source::filled();
    // A new leader repeats entries that the former one was still uploading.
    source.uploaded -= 3;
    source.write_up_to(33, 0);
    source.upload();
    for revision in 5..=33 {
        let time = |offset: u64| Time(UnixMs(10 * revision + offset));
        for target in [Revision(revision), time(0), time(9)] {
            assert_eq!(source.revision_at(target), Some(revision), "{target}");
        }
    }
    assert_eq!(source.revision_at(Latest), Some(33));
    for target in [Revision(4), Revision(34), Time(UnixMs(49))] {
        assert!(matches!(
            source.restore(target),
            Err(BackupError::NotCovered(_))
        ));
    }
}

#[test]
fn a_gap_is_filled_from_the_history_in_the_next_copy() {
    let mut source = Source::filled();
    source.apply(&Body::LeaseGrant { id: 7, ttl_s: 9 }, 300);
    source.write_up_to(33, 7);
    source.apply(&Body::LeaseRevoke { id: 7 }, 340);
    source.uploaded = source.now().index;
    source.write_up_to(36, 0);
    source.upload();
    let targets = [Revision(32), Time(UnixMs(325)), Latest];
    assert_eq!(targets.map(|at| source.revision_at(at)), [None; 3]);
    source.copy(0).finish(&|| {}).unwrap();
    assert_eq!(
        targets.map(|at| source.revision_at(at)),
        [32, 32, 36].map(Some)
    );
    assert_eq!(source.restore(Revision(32)).unwrap().head.leases[0].id, 7);
    assert_eq!(source.catalog().periods().len(), 2);
}

#[test]
fn corrupt_objects_are_reported_and_avoided() {
    let source = Source::filled();
    let catalog = source.catalog();
    let verified = || verify(&source.repository, &mut journal()).unwrap();
    assert_eq!((verified().revision, verified().problems.len()), (30, 0));
    source.truncate(&catalog.copies[2].part_name(0));
    assert_eq!((verified().revision, verified().problems.len()), (30, 1));
    let last = catalog.log[5].name();
    source.truncate(&last);
    assert_eq!((verified().revision, verified().problems.len()), (0, 3));
    assert_eq!(catalog.before(&last).unwrap().revision, 25);
    assert_eq!(source.revision_at(Revision(25)), Some(25));
}

#[test]
fn backup_5_expiry_keeps_the_copy_before_the_period() {
    let source = Source::filled();
    // Parts of an abandoned copy, and of one in progress.
    for index in [20, 99] {
        let name = repository::name(repository::PARTS, &[index, 0, 0]);
        source.repository.put(&name, Vec::new()).unwrap();
    }
    let counts = || ["full", "parts", "log"].map(|folder| source.count(folder));
    source.repository.expire(ClusterTime(249)).unwrap();
    assert_eq!(counts(), [2, 3, 4]);
    assert_eq!(source.revision_at(Time(UnixMs(249))), Some(24));
    source.repository.expire(ClusterTime(u64::MAX)).unwrap();
    assert_eq!(counts(), [1, 2, 2]);
    assert_eq!(source.revision_at(Latest), Some(30));
}

#[test]
fn backup_4_the_owner_must_have_a_member_in_common() {
    let source = Source::new();
    let claim = |ids: &[u128]| {
        source
            .repository
            .claim(
                &Owner::new(7, ids.iter().copied()).unwrap(),
                ConditionalWrites::Supported,
            )
            .ok()
    };
    assert_eq!(claim(&[0, 1, 2]), Some(()));
    assert_eq!(claim(&[0, 3]), None);
    assert_eq!(claim(&[2, 3]), Some(()));
    assert_eq!((claim(&[1]), claim(&[3])), (None, Some(())));
}

#[test]
fn backup_4_a_forced_cluster_does_not_take_over_the_location() {
    let Source { repository, .. } = &Source::new();
    let claim = |cluster_id| {
        let owner = Owner::new(cluster_id, [1].into_iter()).unwrap();
        let claimed = repository.claim(&owner, ConditionalWrites::Supported);
        claimed.is_ok()
    };
    assert_eq!([7, 8, 7].map(claim), [true, false, true]);
    // An owner from an earlier build has no cluster id, and gets one.
    let hashes = repository.get("owner").unwrap()[32..].to_vec();
    repository.put("owner", hashes).unwrap();
    assert_eq!([8, 7].map(claim), [true, false]);
}

#[test]
fn the_newest_objects_include_the_end_of_a_log_that_lags() {
    let mut source = Source::filled();
    source.write_up_to(32, 0);
    let copy = source.copy(0).finish(&|| {}).unwrap();
    let newest = source.repository.newest().unwrap();
    assert_eq!(
        (newest.copies, newest.log.last().unwrap().end.revision),
        (vec![copy], 30)
    );
    source.repository.delete(copy.part_names()).unwrap();
    assert_eq!(source.repository.newest().unwrap().copies, []);
}

#[test]
fn a_conflict_holds_until_the_log_grows() {
    let source = Source::new();
    source.repository.note_conflict(7).unwrap();
    assert_eq!(
        [7, 8].map(|index| source.repository.check_conflict(index).is_ok()),
        [false, true]
    );
}

#[test]
fn a_url_has_a_known_scheme_and_no_credentials() {
    let is_valid = |url: &str| {
        Location {
            url: url.into(),
            key_file: None,
        }
        .check()
        .is_ok()
    };
    assert!(
        ["b", "file:///b", "s3://b", "gs://b/", "az://b/c/d"]
            .into_iter()
            .all(is_valid)
    );
    let invalid = [
        "file://b",
        "s3://",
        "s3:/b",
        "s3://u:p@b",
        "s3://b/c?region=r",
        "https://b",
    ];
    assert!(!invalid.into_iter().any(is_valid));
}

#[test]
fn a_backup_of_format_1_is_restored() {
    let url = concat!(env!("CARGO_MANIFEST_DIR"), "/testdata/format-1").to_owned();
    let key_file = Some(KeyFile::new(format!("{url}/key").into()));
    let repository = Location { url, key_file }.open().unwrap();
    assert_eq!(
        restore_checked(&repository, Latest)
            .unwrap()
            .head
            .revision
            .get(),
        30
    );
}

#[test]
fn expiry_keeps_the_end_of_a_log_that_is_behind_the_copy() {
    let mut source = Source::new();
    source.write_up_to(3, 0);
    source.upload();
    source.write_up_to(5, 0);
    source.copy(0).finish(&|| {}).unwrap();
    source.repository.expire(ClusterTime(0)).unwrap();
    assert_eq!(source.repository.newest().unwrap().log.len(), 1);
}

#[test]
fn backup_7_a_replaced_key_file_is_reported_and_not_used() {
    let source = Source::filled();
    let path = source.directory.path().join("key");
    let location = Location {
        url: source.directory.path().display().to_string(),
        key_file: Some(KeyFile::new(path.clone())),
    };
    location.check().unwrap();
    fs::write(&path, "b".repeat(32)).unwrap();
    let error = location.clone().check_key().unwrap_err();
    assert!(error.to_string().contains("has changed"), "{error}");
    restore_checked(&location.open().unwrap(), Latest).unwrap();
    fs::remove_file(&path).unwrap();
    location.check_key().unwrap_err();
    fs::write(&path, "a".repeat(32) + "\n").unwrap();
    location.check_key().unwrap();
}

#[test]
fn a_copy_with_another_key_does_not_count() {
    let source = Source::filled();
    let other = open(&source.directory, Some("b"));
    assert_eq!(other.newest().unwrap().copies, []);
}

#[test]
fn backup_4_one_of_several_racing_clusters_wins_without_conditional_writes() {
    for round in 0..20 {
        let (directory, start) = (TempDir::new().unwrap(), std::sync::Barrier::new(3));
        let url = directory.path().display().to_string();
        let wins = |id: u128| {
            let (url, key_file) = (url.clone(), None);
            let repository = Location { url, key_file }.create().unwrap();
            let owner = Owner::new(7, [3 * round + id].into_iter()).unwrap();
            start.wait();
            loop {
                match repository.claim(&owner, ConditionalWrites::Disabled) {
                    Ok(()) => return true,
                    Err(BackupError::OtherCluster) => return false,
                    Err(BackupError::Contested(_)) => {
                        std::thread::sleep(std::time::Duration::from_millis(10));
                    }
                    Err(error) => panic!("{error}"),
                }
            }
        };
        let results = std::thread::scope(|scope| {
            let threads = [1, 2, 3].map(|id| scope.spawn(move || wins(id)));
            threads.map(|thread| thread.join().unwrap())
        });
        assert_eq!(results.iter().filter(|wins| **wins).count(), 1);
    }
}
