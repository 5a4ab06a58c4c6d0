//! Which timeline a restore takes in each layout. The stored samples test the contents.

use std::collections::BTreeSet;
use std::rc::Rc;

use bytes::Bytes;
use quorate_backup::RecoveryTarget;
use quorate_store::Timeline;
use quorate_store::codec::Write as _;

use super::*;

const CLUSTER: u64 = 7;
const FIRST: TimelineId = TimelineId(0xc000_0000_0000_0001);
const OLD: TimelineId = TimelineId(0xd111_1111_1111_1111);
const NEW: TimelineId = TimelineId(0xe222_2222_2222_2222);

/// The contents of objects, and whether each has an older format.
#[derive(Clone, Default)]
struct Objects(BTreeMap<String, (bool, Vec<u8>)>);

struct Reader {
    objects: Objects,
    reads_older: bool,
}

impl ObjectStore for Reader {
    fn execute(&self, request: Request) -> StoreResult {
        let names = self.objects.0.keys();
        match request {
            Request::Get(name) | Request::GetAtMost(name, _) => match self.objects.0.get(&name) {
                None => Ok(Response::Object(None)),
                Some((is_older, content)) if *is_older == self.reads_older => {
                    Ok(Response::Object(Some(Bytes::copy_from_slice(content))))
                }
                Some((true, _)) => Err(BackupError::Older(name)),
                Some((false, _)) => Err(BackupError::corrupt(&name, "it has format 4")),
            },
            Request::List(folder, after) | Request::ListPage(folder, after) => {
                let names = names.filter(|name| name.starts_with(&folder) && **name > after);
                Ok(Response::Names(names.cloned().collect()))
            }
            Request::ListFolders(folder) => {
                let prefix = if folder.is_empty() { folder } else { folder + "/" };
                let children = names.filter_map(|name| name.strip_prefix(&prefix)?.split_once('/'));
                let children: BTreeSet<_> =
                    children.map(|(child, _)| prefix.clone() + child).collect();
                Ok(Response::Names(children.into_iter().collect()))
            }
            Request::Put(..) | Request::Delete(_) => Ok(Response::Done),
        }
    }
}

impl Objects {
    fn add_copy(&mut self, prefix: &str, index: u64, is_older: bool) {
        self.0.insert(format!("{prefix}full/{index:020}-{index}-1-1-1"), (is_older, vec![0; 8]));
    }

    fn add_numbered(&mut self, prefix: &str, index: u64) {
        self.add_copy(prefix, index, true);
        let owner = [&b"cluster"[..], &[0; 17], &CLUSTER.to_le_bytes()].concat();
        self.0.insert(format!("{prefix}owner"), (true, owner));
    }

    /// An old chunk with one command.
    fn add_chunk(&mut self, prefix: &str, index: u64, command: &[u8]) {
        let mut content = Vec::new();
        content.varint(1);
        content.bytes(command);
        content.bool(true);
        content.u64(0);
        self.0.insert(format!("{prefix}log/{index:020}-{index}-1-{index}"), (true, content));
    }

    /// The folder of 66da0ce8, which has replaced the first numbered backup at `replaced_index`.
    fn add_old(&mut self, replaced_index: u64) {
        self.add_copy(&prefix_of(OLD), 1_000, true);
        let mut record = Vec::new();
        for number in [CLUSTER + 1, OLD.0, 500] {
            record.u64(number);
        }
        let replaced = Replaced { id: TimelineId(1), client_writes: replaced_index };
        quorate_store::codec::Wire::encode(&vec![replaced], &mut record);
        record.extend([0; 16]);
        self.0.insert(prefix_of(OLD) + RECORD, (true, record));
    }

    fn add_current(&mut self, cluster_id: u64, index: u64) {
        self.add_copy(&prefix_of(NEW), index, false);
        let record = Record::new(cluster_id, Timeline::new(NEW), 1, 1);
        self.0.insert(prefix_of(NEW) + RECORD, (false, record.to_bytes()));
    }

    fn location(&self) -> Repository {
        let current = Repository(Rc::new(Reader { objects: self.clone(), reads_older: false }));
        let older = Repository(Rc::new(Reader { objects: self.clone(), reads_older: true }));
        Repository(Rc::new(ConvertingStore::new(current, older)))
    }

    fn open_timelines(&self) -> Vec<TimelineId> {
        let timelines = self.location().timelines().unwrap();
        timelines.open().iter().map(|folder| folder.id()).collect()
    }
}

#[test]
fn the_highest_number_replaces_the_others() {
    let mut objects = Objects::default();
    objects.add_numbered("", 10);
    assert_eq!(objects.open_timelines(), [FIRST]);
    objects.add_numbered("restored/2/", 1_000);
    objects.add_numbered("restored/3/", 1_000);
    assert_eq!(objects.open_timelines(), [TimelineId(FIRST.0 + 2)]);
}

#[test]
fn other_files_in_the_old_folders_are_no_backup() {
    let mut objects = Objects::default();
    objects.add_current(CLUSTER, 10);
    objects.add_numbered("restored/20270109/", 20);
    for name in ["restored/2/identity", "log/1-2-3", "full/dump.sql"] {
        objects.0.insert(name.to_owned(), (false, Vec::new()));
    }
    assert_eq!(objects.location().timelines().unwrap().iter().count(), 1);
}

/// An error in one folder fails no scan (BACKUP-17).
#[test]
fn an_old_folder_that_cannot_be_listed_hides_no_other_one_and_stays_open() {
    struct Denying(Repository, &'static str);
    impl ObjectStore for Denying {
        fn execute(&self, request: Request) -> StoreResult {
            if format!("{request:?}").contains(self.1) {
                return Err(BackupError::Refused("denied".into()));
            }
            self.0.0.execute(request)
        }
    }
    let mut objects = Objects::default();
    objects.add_current(CLUSTER + 2, 10);
    objects.add_numbered("restored/2/", 20);
    objects.add_old(0);
    for (denied, id) in [("restored", FIRST.0 + 1), ("restored/2", FIRST.0 + 1), ("d111", OLD.0)] {
        let [current, older] = [false, true].map(|reads_older| {
            let reader = Repository(Rc::new(Reader { objects: objects.clone(), reads_older }));
            Repository(Rc::new(Denying(reader, denied)))
        });
        let location = Repository(Rc::new(ConvertingStore::new(current, older)));
        let timelines = location.timelines().unwrap();
        assert!(timelines.get(NEW).unwrap().end().is_some(), "{denied}");
        let latest = timelines.latest(RecoveryTarget::Latest);
        assert!(matches!(latest, Err(BackupError::Unreadable(found, _)) if found.0 == id));
    }
}

#[test]
fn an_old_record_replaces_a_backup_only_up_to_its_index() {
    let mut objects = Objects::default();
    objects.add_numbered("", 10);
    objects.add_chunk("", 11, &[]);
    objects.add_old(11);
    assert_eq!(objects.open_timelines(), [OLD]);
    objects.add_chunk("", 12, &[]);
    assert_eq!(objects.open_timelines(), [FIRST, OLD]);
}

#[test]
fn an_old_folder_is_found_without_its_record() {
    let mut objects = Objects::default();
    objects.add_copy(&prefix_of(OLD), 10, true);
    objects.add_chunk(&prefix_of(OLD), 11, &[]);
    let location = objects.location();
    let timelines = location.timelines().unwrap();
    let (id, catalog) = location.select(&timelines, None, RecoveryTarget::Latest).unwrap();
    assert_eq!((id, catalog.last_index()), (OLD, 11));
}

/// The cluster ID and the log index must both match (CONVERT-8).
#[test]
fn only_its_own_cluster_replaces_an_old_backup_by_continuing_it() {
    for (cluster_id, index, expected) in [
        (CLUSTER, 12, &[NEW][..]),
        (CLUSTER + 1, 12, &[FIRST, NEW]),
        // The old build has run again since the conversion.
        (CLUSTER, 10, &[FIRST, NEW]),
    ] {
        let mut objects = Objects::default();
        objects.add_numbered("", 10);
        objects.add_chunk("", 11, &[]);
        objects.add_current(cluster_id, index);
        assert_eq!(objects.open_timelines(), expected, "{cluster_id}, {index}");
    }
}

/// The times decide if the indexes cannot (CONVERT-8).
#[test]
fn an_old_backup_that_was_continued_after_a_rollback_is_not_replaced() {
    let mut objects = Objects::default();
    objects.add_numbered("", 10);
    objects.add_current(CLUSTER, 500);
    objects.0.insert(format!("full/{:020}-11-2-1-1", 11), (true, vec![0; 8]));
    assert_eq!(objects.open_timelines(), [FIRST, NEW]);
}

#[test]
fn a_revision_from_before_the_conversion_is_taken_from_the_old_backup() {
    let mut objects = Objects::default();
    objects.add_numbered("", 10);
    objects.add_chunk("", 11, &[]);
    objects.add_current(CLUSTER, 20);
    let location = objects.location();
    let timelines = location.timelines().unwrap();
    // The history in the first new copy may have revision 15.
    for (revision, expected) in [(11, FIRST), (15, NEW), (20, NEW)] {
        let (id, _) =
            location.select(&timelines, None, RecoveryTarget::Revision(revision)).unwrap();
        assert_eq!(id, expected, "{revision}");
    }
}

/// Only new timelines accept writes (CONVERT-7).
#[test]
fn an_old_backup_is_read_only() {
    let mut objects = Objects::default();
    objects.add_old(0);
    let location = objects.location();
    assert!(location.announce(CLUSTER + 1, Timeline::new(OLD)).is_err());
    assert!(location.0.execute(Request::Delete(vec![prefix_of(OLD) + RECORD])).is_err());
    location.announce(CLUSTER, Timeline::new(NEW)).unwrap();
}

#[test]
fn a_command_of_a_tenant_fails_only_the_reader_of_its_chunk() {
    let mut objects = Objects::default();
    objects.add_numbered("", 10);
    objects.add_chunk("", 11, &[5; 50]);
    let location = objects.location();
    assert_eq!(location.timelines().unwrap().iter().count(), 1);
    let folder = location.timeline(FIRST);
    let error = folder.entries_of(&folder.catalog().unwrap().log[0]).unwrap_err();
    assert!(matches!(&error, BackupError::Unconvertible(reason) if reason.contains("tenants")));
}
