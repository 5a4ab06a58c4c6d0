//! Parts of a location that the store refuses or fails to read (BACKUP-17, FOLDER-1, FOLDER-2).

use std::cell::Cell;
use std::time::Duration;

use super::members::{cluster, leader, one_write};
use super::timelines::{add_copy, replace_all};
use super::*;

const OTHER: TimelineId = TimelineId(0xf000_0000_0000_0001);
const ERRORS: [ReadError; 2] = [archived, timed_out];

fn archived(_: &str) -> BackupError {
    BackupError::Refused("archived".into())
}

fn timed_out(_: &str) -> BackupError {
    BackupError::Store("timed out".into())
}

/// Fails one request, which it finds by its position.
struct FailsOnce {
    store: Rc<MemoryStore>,
    requests_before: Cell<Option<usize>>,
    error: ReadError,
}

impl ObjectStore for FailsOnce {
    fn execute(&self, request: Request) -> StoreResult {
        let remaining = self.requests_before.get();
        self.requests_before.set(remaining.and_then(|count| count.checked_sub(1)));
        if remaining == Some(0) { Err((self.error)("")) } else { self.store.execute(request) }
    }
}

/// Calls `check` with a location in which the first request fails, then the second, and so on.
fn fail_each_request(source: &Source, error: ReadError, check: impl Fn(&Repository)) {
    for position in 0.. {
        let requests_before = Cell::new(Some(position));
        let store = Rc::new(FailsOnce { store: source.store.clone(), requests_before, error });
        check(&Repository(store.clone()));
        if store.requests_before.get().is_some() {
            return assert!(position > 2, "the check has sent too few requests");
        }
    }
}

fn make_unreadable(source: &Source, prefix: &str, error: ReadError) {
    for (name, object) in source.store.0.borrow_mut().iter_mut() {
        if name.starts_with(prefix) {
            *object = Err(error);
        }
    }
}

fn add_unreadable_folder(source: &Source, error: ReadError) {
    source.store.0.borrow_mut().insert(prefix_of(OTHER) + "record", Err(error));
}

#[test]
fn an_archived_timeline_that_is_replaced_stops_no_restore_and_stays_replaced() {
    let source = Source::filled();
    let location = &source.location;
    let successor = replace_all(location, 2);
    add_copy(location, successor, 5, 20);
    let predecessors = location.timelines().unwrap().predecessors(None);
    make_unreadable(&source, &prefix_of(FIRST), archived);

    let timelines = location.timelines().unwrap();
    assert_eq!(location.select(&timelines, None, Latest).unwrap().0, successor);
    assert_eq!(location.survey().unwrap().unwrap().end.predecessors, predecessors);
    assert_eq!(timelines.describe_invalid(), None);
    assert!(!timelines.has_unread_timeline());
    assert!(matches!(location.timelines_for(Some(FIRST)), Err(BackupError::Refused(_))));
}

#[test]
fn an_unreadable_folder_that_nothing_replaces_needs_a_choice() {
    for error in ERRORS {
        let source = Source::filled();
        let location = &source.location;
        add_unreadable_folder(&source, error);
        assert!(matches!(location.survey(), Err(BackupError::Unreadable(OTHER, _))));
        let timelines = location.timelines_for(Some(FIRST)).unwrap();
        let latest = location.select(&timelines, None, Latest);
        assert!(matches!(latest, Err(BackupError::Unreadable(OTHER, _))));
        assert_eq!(location.select(&timelines, Some(FIRST), Latest).unwrap().0, FIRST);
        assert!(timelines.has_unread_timeline());
    }
}

#[test]
fn no_transient_failure_changes_what_an_unattended_restore_takes() {
    let mut source = Source::filled();
    let successor = replace_all(&source.location, 2);
    add_copy(&source.location, successor, 5, 20);
    let expected = source.location.survey().unwrap();
    fail_each_request(&source, timed_out, |location| {
        assert!(location.survey().ok().is_none_or(|survey| survey == expected));
    });
    // The replaced cluster is still in use.
    source.write_up_to(31, 0);
    source.upload();
    fail_each_request(&source, timed_out, |location| assert!(location.survey().is_err()));
}

#[test]
fn only_a_request_to_its_own_folder_fails_the_scan_for_a_timeline() {
    let source = Source::filled();
    let alone = Cell::new(0);
    let beside_another = Cell::new(0);
    for failures in [&alone, &beside_another] {
        for error in ERRORS {
            fail_each_request(&source, error, |location| {
                match location.timelines_for(Some(FIRST)) {
                    Ok(timelines) => assert_eq!(timelines.get(FIRST).unwrap().end(), source.end()),
                    Err(_) => failures.set(failures.get() + 1),
                }
            });
        }
        add_copy(&source.location, OTHER, 5, 20);
    }
    assert_eq!(alone, beside_another);

    let requests_before = Cell::new(Some(0));
    let store = FailsOnce { store: source.store.clone(), requests_before, error: archived };
    let unlisted = Repository(Rc::new(store)).timelines_for(Some(FIRST)).unwrap();
    assert!(unlisted.has_unread_timeline() && unlisted.may_have(OTHER));
}

#[test]
fn a_leader_continues_beside_an_unreadable_folder_but_does_not_begin_there() {
    for (error, is_reported) in [(archived as ReadError, true), (timed_out, false)] {
        let source = one_write();
        add_unreadable_folder(&source, error);
        let mut process = leader();
        let refusal = process.round(&source, &mut cluster(1));
        assert!(refusal.contains("may contain backups of another cluster"), "{refusal}");
        assert_eq!(source.store.0.borrow().len(), 1);
        assert!(source.location.timelines().unwrap().has_writes().is_err());

        source.store.0.borrow_mut().clear();
        assert_eq!(process.round(&source, &mut cluster(1)), "");
        add_unreadable_folder(&source, error);
        assert_eq!(process.round(&source, &mut cluster(1)), "");
        assert_eq!(process.writer.progress().invalid_object.is_some(), is_reported);
    }
}

/// An unreadable copy must not stop the expiry, or shorten the retention (BACKUP-5, BACKUP-6).
#[test]
fn archived_copies_expire_with_a_margin_of_one_interval() {
    // The copies have the times 50, 150 and 250, and the first two are archived.
    for (oldest, interval_ms, copies) in [(249, 100, 3), (250, 100, 1), (249, 1, 3)] {
        let source = Source::filled();
        for copy in &source.catalog().copies[..2] {
            make_unreadable(&source, &(prefix_of(FIRST) + &copy.part_name(0)), archived);
        }
        let mut expiry = Expiry {
            oldest: Some(ClusterTime(oldest)),
            copy_interval: Duration::from_millis(interval_ms),
            ..Expiry::default()
        };
        for distrusts_newest in [true, false] {
            expiry.distrusts_newest = distrusts_newest;
            run_blocking(expiry.run(&mut source.location.clone(), FIRST)).unwrap();
            let is_archived_base = distrusts_newest && copies == 1;
            assert_eq!(source.count("full"), if is_archived_base { 2 } else { copies });
        }
    }
}

impl Source {
    fn end(&self) -> Option<Point> {
        self.catalog().periods().pop().map(|(_, end)| end)
    }
}
