use std::borrow::Cow;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;

use bytes::Bytes;
use quorate_log::{Config, EntryAt, Identity, Journal, MemoryDisk};
use quorate_member::HoldPurpose;
use quorate_member::transfer::Sending;
use quorate_member::{Committed, DiskValues, StateMachine};
use quorate_store::command::{Blob, Proposal, Put, RequestId};
use quorate_store::{
    Ancestry, BytesError, ClusterTime, Operation, Store, Timeline, TimelineId, UnixMs, ValueAt,
    Values,
};

use super::RecoveryTarget::{Latest, Revision, Time};
use super::*;
use crate::log::{LogEntries, Trailer};
use crate::resume::Tail;

mod clocks;
mod delegation;
mod encodings;
mod end_markers;
mod gaps;
mod host;
mod limits;
mod location_use;
mod members;
mod older;
mod proof;
mod quick_check;
mod sizes;
mod timelines;
mod unreadable;

/// The timeline that a [`Source`] writes by itself.
const FIRST: TimelineId = TimelineId(0xc000_0000_0000_0001);

/// A member that writes backups. Revision `n` writes `value(n)` to the key `k`, at the time `10 *
/// n`.
struct Source {
    store: Rc<MemoryStore>,
    location: Repository,
    /// The timeline [`FIRST`] in `location`.
    repository: Repository,
    state_machine: StateMachine,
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

/// Objects, or the error that reading them causes.
#[derive(Default)]
struct MemoryStore(RefCell<BTreeMap<String, Result<Bytes, ReadError>>>);

type ReadError = fn(&str) -> BackupError;

impl ObjectStore for MemoryStore {
    fn execute(&self, request: Request) -> StoreResult {
        let mut objects = self.0.borrow_mut();
        match request {
            Request::Put(name, content) => drop(objects.insert(name, Ok(content.into()))),
            Request::ListFolders(parent) => {
                let depth = usize::from(!parent.is_empty());
                let inside = objects.keys().filter(|name| name.starts_with(&parent));
                let folders = inside.filter_map(|name| {
                    Some(name[..name.match_indices('/').nth(depth)?.0].to_owned())
                });
                let mut folders: Vec<_> = folders.collect();
                folders.dedup();
                return Ok(Response::Names(folders));
            }
            Request::Get(name) => {
                let object = objects.get(&name).cloned().transpose();
                return object.map(Response::Object).map_err(|error| error(&name));
            }
            Request::GetAtMost(name, max_bytes) => {
                let object =
                    objects.get(&name).cloned().transpose().map_err(|error| error(&name))?;
                let bytes = object.as_ref().map_or(0, Bytes::len) as u64;
                SizeLimit::of(&name).at_most(max_bytes).check_content(&name, bytes)?;
                return Ok(Response::Object(object));
            }
            Request::ListPage(folder, after) => {
                let names =
                    objects.range((Excluded(after), Unbounded)).map(|(name, _)| name.clone());
                let names = names.take_while(|name| name.starts_with(&folder));
                return Ok(Response::Names(names.take(PAGE_NAMES).collect()));
            }
            Request::List(folder, after) => {
                let names = objects.range(after..).map(|(name, _)| name.clone());
                let names = names.filter(|name| name.starts_with(&folder));
                return Ok(Response::Names(names.collect()));
            }
            Request::Delete(names) => objects.retain(|name, _| !names.contains(name)),
        }
        Ok(Response::Done)
    }
}

fn journal() -> Journal<MemoryDisk> {
    let disk = MemoryDisk::default();
    let config = Config::fixed(1 << 16);
    let identity = Identity::create(&disk, config, [1; 16], 1, 1).unwrap();
    Journal::open(disk, identity.directory, config, None).unwrap().0
}

impl Source {
    fn new() -> Self {
        let store = Rc::new(MemoryStore::default());
        let location = Repository(store.clone());
        Self {
            repository: location.timeline(FIRST),
            location,
            store,
            state_machine: StateMachine::genesis([]),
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
            source.apply(&Operation::Compact { revision: revision as i64 }, 10 * revision);
            source.upload();
            if revision % 10 == 5 {
                source.copy(0).finish(&|| {}).unwrap();
            }
        }
        source
    }

    fn now(&self) -> Point {
        Point::of(
            &self.state_machine,
            UnixMs(self.clock + 10 * self.state_machine.store().revision().get()),
        )
    }

    fn apply(&mut self, operation: &Operation, time: u64) {
        let wall = UnixMs(self.clock + time);
        let data = Proposal::new(RequestId::default(), wall, operation).stamp(ClusterTime(time));
        let index = self.log.0.len() as u64;
        let term = 1;
        let location = EntryAt { segment: index as u32, offset: 0 };
        self.log.0.push(data.clone());
        self.state_machine
            .apply(&[Committed { index, term, data, location: Some(location) }], &self.log)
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
            self.apply(&Operation::Put(put), 10 * revision);
        }
    }

    fn upload(&mut self) {
        let first = self.uploaded + 1;
        let end = self.now();
        let mut content = Vec::new();
        for command in &self.log.0[first as usize..] {
            LogEntries::encode(1, command, &mut content);
        }
        let Ancestry { client_writes, epochs, .. } = self.state_machine.ancestry();
        let digest = self.state_machine.state().digest();
        let trailer = Trailer { digest, client_writes: *client_writes, epoch: epochs.last() };
        let request = LogEntries::put(&LogChunk { writer: 0, first, end }, content, Some(trailer));
        self.repository.0.execute(request).unwrap();
        self.uploaded = end.index;
    }

    fn copy(&mut self, digest_error: u64) -> CopyUpload {
        let mut sending = Sending::begin(&mut self.state_machine, HoldPurpose::FullCopy);
        let digest = self.state_machine.state().digest() ^ digest_error;
        let mut upload = CopyUpload::new(self.repository.clone(), self.now(), digest, 1 << 16);
        let mut frames = Vec::new();
        while sending.frame(&self.state_machine, &self.log, 2, 100, &mut frames).unwrap() {}
        for frame in [sending.head(), frames, sending.end().unwrap()] {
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

    /// The revision that a reader of keys gets.
    fn keys_at(&self, target: RecoveryTarget) -> Result<u64, BackupError> {
        let restored = restore_keys(&self.repository, &self.catalog(), target, &mut journal())?;
        Ok(restored.head.revision.get())
    }

    fn truncate(&self, name: &str) {
        self.break_object(name, |name| BackupError::corrupt(name, "it is incomplete"));
    }

    fn break_object(&self, name: &str, error: ReadError) {
        self.store.0.borrow_mut().insert(prefix_of(FIRST) + name, Err(error));
    }

    fn count(&self, folder: &str) -> usize {
        let objects = self.store.0.borrow();
        let prefix = prefix_of(FIRST) + folder;
        objects.keys().filter(|name| name.starts_with(&prefix)).count()
    }

    fn expire(&self, oldest: u64) {
        let expiry = Expiry { oldest: Some(ClusterTime(oldest)), ..Expiry::default() };
        run_blocking(expiry.run(&mut self.location.clone(), FIRST)).unwrap();
    }

    fn newest(&self) -> Catalog {
        run_blocking(Tail::list(&mut self.repository.clone(), 0, false)).unwrap().catalog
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
    let revision = restored.head.revision;
    let values = DiskValues(journal.disk().clone());
    let version = restored.state_machine.store().version_at(b"k", revision).unwrap();
    assert_eq!(version.read(b"k", &values).unwrap(), value(revision.get()).as_bytes());
    Ok(restored)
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
fn backup_12_an_abandoned_copy_is_never_listed_and_a_listed_one_has_no_leftovers() {
    for is_abandoned_first in [true, false] {
        let mut source = Source::new();
        let job = BackupJob::default();
        source.write_up_to(3, 0);
        source.repository = job.attach(source.repository);
        let upload = source.copy(0);
        // The trial restore begins after the last part is written.
        let leftovers = RefCell::new(Vec::new());
        let finished = upload.finish(&|| {
            if is_abandoned_first {
                leftovers.borrow_mut().extend(job.abandon().parts);
            }
        });
        assert_eq!(finished.is_err(), is_abandoned_first);
        assert_eq!(source.count("full"), usize::from(!is_abandoned_first));
        assert_eq!(leftovers.borrow().len(), usize::from(is_abandoned_first));
        assert!(job.abandon().parts.is_empty());
    }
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
        // Nothing shows what has followed the last write.
        let last_offset = if revision < 33 { 9 } else { 0 };
        for target in [Revision(revision), time(0), time(last_offset)] {
            assert_eq!(source.revision_at(target), Some(revision), "{target}");
        }
    }
    assert_eq!(source.revision_at(Latest), Some(33));
    for target in [Revision(4), Revision(34)] {
        assert!(matches!(source.restore(target), Err(BackupError::NotCovered(_))));
    }
}

#[test]
fn a_gap_is_filled_from_the_history_in_the_next_copy() {
    let mut source = Source::filled();
    source.apply(&Operation::LeaseGrant { id: 7, ttl_s: 9 }, 300);
    source.write_up_to(33, 7);
    source.apply(&Operation::LeaseRevoke { id: 7 }, 340);
    source.uploaded = source.now().index;
    source.write_up_to(36, 0);
    source.upload();
    let targets = [Revision(32), Time(UnixMs(325)), Latest];
    assert_eq!(targets.map(|at| source.revision_at(at)), [None; 3]);
    source.copy(0).finish(&|| {}).unwrap();
    assert_eq!(targets.map(|at| source.revision_at(at)), [Some(32), None, Some(36)]);
    assert_eq!(source.keys_at(targets[1]).unwrap(), 32);
    assert!(source.restore(Revision(32)).unwrap().head.leases.contains(7));
    assert_eq!(source.catalog().periods().len(), 2);
}

#[test]
fn the_periods_with_their_histories_are_exactly_the_restorable_revisions() {
    for compacted in [30, 32, 36] {
        let mut source = Source::filled();
        source.write_up_to(34, 0);
        source.uploaded = source.now().index;
        source.write_up_to(36, 0);
        source.apply(&Operation::Compact { revision: compacted }, 360);
        source.upload();
        source.copy(0).finish(&|| {}).unwrap();
        let mut listed = Vec::new();
        for period in source.repository.periods(&source.catalog()) {
            listed.extend(period.history.unwrap());
            listed.extend(period.first.revision..=period.last.revision);
        }
        let restorable = (1..40).filter(|revision| source.restore(Revision(*revision)).is_ok());
        assert_eq!(listed, restorable.collect::<Vec<_>>(), "compacted at {compacted}");
    }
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
fn a_replay_shows_each_write_before_its_compaction_is_purged() {
    let source = Source::filled();
    let catalog = source.catalog();
    let replayed = |position| {
        let mut revisions = Vec::new();
        let mut visit = |store: &Store, values: &dyn Values| {
            let next = revisions.last().map_or(store.revision().get(), |last| last + 1);
            for revision in next..=store.revision().get() {
                let version = store.version_at(b"k", quorate_store::Revision::new(revision));
                let found = version.unwrap().read(b"k", values).unwrap();
                assert_eq!(found, value(revision).as_bytes());
                revisions.push(revision);
            }
            std::ops::ControlFlow::<()>::Continue(())
        };
        let is_complete =
            replay(&source.repository, &catalog, position, &mut journal(), &mut visit).is_ok();
        (revisions[0], revisions[revisions.len() - 1], is_complete)
    };
    assert_eq!([0, 1, 2].map(replayed), [(5, 15, true), (15, 25, true), (25, 30, true)]);
    source.truncate(&catalog.copies[1].part_name(0));
    assert_eq!(replayed(1), (5, 25, true));
    source.truncate(&catalog.log[5].name());
    assert_eq!(replayed(2), (25, 25, false));
}

#[test]
fn a_revision_is_restored_from_a_later_copy_if_its_own_is_corrupt() {
    let mut source = Source::new();
    source.write_up_to(3, 0);
    let copy = source.copy(0).finish(&|| {}).unwrap();
    source.truncate(&copy.part_name(0));
    source.apply(&Operation::Tick, 30);
    source.copy(0).finish(&|| {}).unwrap();
    assert_eq!(source.revision_at(Revision(3)), Some(3));
}

#[test]
fn backup_5_expiry_keeps_the_copy_before_the_period() {
    let source = Source::filled();
    // Parts of copies that are not listed: before the base, after it, and after the newest copy.
    for index in [10, 20, 99] {
        let name = object::name(object::PARTS, &[index, 0, 0]);
        source.repository.put(&name, Vec::new()).unwrap();
    }
    let counts = || FOLDERS.map(|folder| source.count(folder));
    source.expire(249);
    assert_eq!(counts(), [2, 4, 4]);
    assert_eq!(source.revision_at(Time(UnixMs(249))), Some(24));
    let oldest = Some(ClusterTime(u64::MAX));
    let inherited = Expiry { oldest, distrusts_newest: true, ..Expiry::default() };
    run_blocking(inherited.run(&mut source.location.clone(), FIRST)).unwrap();
    assert_eq!(counts(), [2, 4, 4], "the newest copy may be damaged");
    source.expire(u64::MAX);
    assert_eq!(counts(), [1, 2, 2]);
    assert_eq!(source.revision_at(Latest), Some(30));
}

#[test]
fn the_newest_objects_include_the_end_of_a_log_that_lags() {
    let mut source = Source::filled();
    source.write_up_to(32, 0);
    let copy = source.copy(0).finish(&|| {}).unwrap();
    let newest = source.newest();
    assert_eq!((newest.copies, newest.log.last().unwrap().end.revision), (vec![copy], 30));
    source.repository.delete(copy.part_names()).unwrap();
    assert_eq!(source.newest().copies, []);
}

#[test]
fn entries_on_which_two_chunks_disagree_are_not_replayed() {
    let mut source = Source::filled();
    let mut clone = Source::filled();
    clone.repository = source.repository.clone();
    source.write_up_to(31, 0);
    clone.write_up_to(31, 0);
    clone.clock = 1;
    source.write_up_to(33, 0);
    clone.write_up_to(32, 0);
    source.upload();
    clone.upload();
    assert_eq!([31, 32, 33].map(|at| source.revision_at(Revision(at))), [Some(31), None, None]);
}

#[test]
fn expiry_keeps_the_end_of_a_log_that_is_behind_the_copy() {
    let mut source = Source::new();
    source.write_up_to(3, 0);
    source.upload();
    source.write_up_to(5, 0);
    source.copy(0).finish(&|| {}).unwrap();
    source.expire(u64::MAX);
    assert_eq!(source.newest().log.len(), 1);
}

#[test]
fn a_copy_with_another_key_does_not_count() {
    let source = Source::filled();
    let copy = source.newest().copies[0];
    source.break_object(&copy.name(), |_| BackupError::Key("another key"));
    assert_eq!(source.newest().copies, []);
}
