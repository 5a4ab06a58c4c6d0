//! Which timeline of a location a restore takes.

use quorate_store::Replaced;

use super::*;

/// Announces a timeline that replaces all others, as the restore of a snapshot does.
pub(super) fn replace_all(location: &Repository, seed: u64) -> TimelineId {
    let id = TimelineId::derive([seed]);
    let predecessors = location.timelines().unwrap().predecessors(Some(id));
    let timeline = Timeline {
        first_revision: predecessors.highest_revision + 100,
        inherited_writes: 1,
        replaced: predecessors.replaced,
        ..Timeline::new(id)
    };
    location.announce(7, timeline).unwrap();
    id
}

/// Lists a full copy, of which only the name matters.
pub(super) fn add_copy(location: &Repository, id: TimelineId, index: u64, time: u64) {
    let point = Point { index, revision: 1, time: UnixMs(time) };
    location.timeline(id).put(&FullCopy { point, parts: 1, bytes: 1 }.name(), Vec::new()).unwrap();
}

fn latest(location: &Repository) -> Result<Option<TimelineId>, BackupError> {
    Ok(location.timelines()?.latest(Latest)?.map(Folder::id))
}

/// The clocks of the timelines run backward here, and decide nothing (FOLDER-2).
#[test]
fn the_latest_timeline_replaces_all_others_and_no_client_has_written_since() {
    let mut source = Source::filled();
    let location = source.location.clone();
    let second = replace_all(&location, 2);
    let error = latest(&location).unwrap_err();
    assert!(matches!(error, BackupError::Unrestorable(id, Some(FIRST)) if id == second), "{error}");
    add_copy(&location, second, 5, 20);
    assert_eq!(latest(&location).unwrap(), Some(second));
    source.apply(&Operation::Tick, 300);
    source.upload();
    assert_eq!(latest(&location).unwrap(), Some(second), "no client has written");
    source.write_up_to(31, 0);
    source.upload();
    let error = latest(&location).unwrap_err().to_string();
    assert!(error.contains(&format!("{second}, up to")) && error.contains("1, up to"), "{error}");
    let third = replace_all(&location, 3);
    add_copy(&location, third, 1, 0);
    assert_eq!(latest(&location).unwrap(), Some(third));
}

#[test]
fn a_timeline_whose_record_was_deleted_is_still_listed_and_replaces_nothing() {
    let source = Source::filled();
    let second = replace_all(&source.location, 2);
    add_copy(&source.location, second, 5, 20);
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with("record"));
    assert!(matches!(latest(&source.location), Err(BackupError::NoLatestTimeline(_))));
    let timelines = source.location.timelines().unwrap();
    assert_eq!(source.location.select(&timelines, Some(second), Latest).unwrap().0, second);
}

#[test]
fn the_folders_of_other_programs_are_ignored() {
    let location = Source::filled().location;
    for name in ["lost+found/1/full/x", "2/full/x", "log/2027-01-04", "full/x", "restored/m1/x"] {
        location.put(name, Vec::new()).unwrap();
    }
    let ids: Vec<_> = location.timelines().unwrap().iter().map(Folder::id).collect();
    assert_eq!(ids, [FIRST]);
}

#[test]
fn a_thousand_restores_in_a_row_have_one_latest_timeline() {
    let location = Source::filled().location;
    let mut last = FIRST;
    for seed in 0..1_000 {
        let replaced = vec![Replaced { id: last, client_writes: 29 }];
        last = TimelineId::derive([seed]);
        location
            .announce(7, Timeline { inherited_writes: 29, replaced, ..Timeline::new(last) })
            .unwrap();
        add_copy(&location, last, 5, 0);
    }
    assert_eq!(latest(&location).unwrap(), Some(last));
}

/// The other members of a static cluster restore the same source after the first has announced it.
#[test]
fn an_unused_timeline_is_skipped_only_if_it_has_given_up_nothing() {
    for (inherited_writes, is_skipped) in [(29, true), (20, false)] {
        let location = Source::filled().location;
        let timeline = Timeline {
            inherited_writes,
            ancestors: Timeline::new(FIRST).ancestors_up_to(inherited_writes + 1),
            replaced: vec![Replaced { id: FIRST, client_writes: 29 }],
            ..Timeline::new(TimelineId::derive([2]))
        };
        location.announce(7, timeline).unwrap();
        assert_eq!(latest(&location).is_ok(), is_skipped);
        let selected = location.select(&location.timelines().unwrap(), None, Revision(21));
        assert_eq!(selected.unwrap().0, FIRST);
    }
}

#[test]
fn no_revision_is_taken_from_a_name_without_a_valid_object() {
    let source = Source::filled();
    let end = Point { index: 1 << 40, revision: 1 << 60, time: UnixMs(0) };
    source.truncate(&LogChunk { writer: 0, first: end.index, end }.name());
    source.truncate(&FullCopy { point: end, parts: 1, bytes: 1 }.name());
    assert_eq!(source.location.timelines().unwrap().highest_revision(), 30);
}

#[test]
fn no_object_in_another_folder_blocks_a_timeline_that_is_named() {
    let source = Source::filled();
    let name = prefix_of(TimelineId::derive([2])) + "record";
    source.store.0.borrow_mut().insert(name, Err(|name| BackupError::Newer(name.into())));
    assert!(matches!(source.location.timelines(), Err(BackupError::Newer(_))));
    let timelines = source.location.timelines_for(Some(FIRST)).unwrap();
    source.location.select(&timelines, Some(FIRST), Latest).unwrap();
}

#[test]
fn founders_restore_the_surveyed_index_despite_later_uploads_and_wait_at_a_gap() {
    assert_eq!(Source::new().location.survey().unwrap(), None);
    let mut source = Source::filled();
    let index = source.now().index;
    assert_eq!(source.location.survey().unwrap().unwrap().end.index, index);
    source.write_up_to(32, 0);
    source.uploaded = source.now().index;
    source.write_up_to(34, 0);
    source.upload();
    assert!(matches!(source.location.survey(), Err(BackupError::EndsEarly { .. })));
    source.copy(0).finish(&|| {}).unwrap();
    let restore = |index| restore_index(&source.repository, index, &mut journal());
    assert_eq!(restore(index).unwrap().head.revision.get(), 30);
    let in_gap = restore(index + 1);
    assert!(matches!(in_gap, Err(BackupError::IndexNotCovered(_))));
}

#[test]
fn a_time_before_the_latest_timeline_selects_the_one_that_covers_it() {
    let source = Source::filled();
    let location = &source.location;
    let (first, last) = source.catalog().periods()[0];
    let start = last.time.0 + 1_000;
    let second = replace_all(location, 2);
    add_copy(location, second, 5, start);
    let timelines = location.timelines().unwrap();
    let select = |choice, time| {
        let selected = location.select(&timelines, choice, RecoveryTarget::Time(UnixMs(time)));
        selected.map(|(id, _)| id)
    };
    let times = [first.time.0, last.time.0, start];
    assert_eq!(times.map(|time| select(None, time).unwrap()), [FIRST, FIRST, second]);
    assert!(matches!(select(None, start - 1), Err(BackupError::NoTimelineAt(_))));
    assert_eq!(select(Some(FIRST), start - 1).unwrap(), FIRST);
    assert!(matches!(select(Some(TimelineId(3)), start), Err(BackupError::NoTimeline(_))));
}

/// The ways in which a record can be unreadable.
fn damaged_records() -> [Result<Bytes, ReadError>; 3] {
    [
        Ok("junk".into()),
        Err(|name| BackupError::corrupt(name, "it is incomplete")),
        Err(|_| BackupError::Key("it has another key")),
    ]
}

/// The operator must choose the point (BACKUP-3).
#[test]
fn a_timeline_with_a_damaged_record_is_restored_only_to_a_named_point() {
    for record in damaged_records() {
        let source = Source::filled();
        source.store.0.borrow_mut().insert(prefix_of(FIRST) + "record", record);
        for error in [source.restore(Latest).unwrap_err(), source.location.survey().unwrap_err()] {
            let error = error.to_string();
            assert!(error.contains("record") && error.ends_with("--at=30"), "{error}");
        }
        assert_eq!(source.revision_at(Time(UnixMs(1_000))), None);
        assert_eq!(source.revision_at(Revision(30)), Some(30));
    }
}

/// Such a folder may have the newest data (FOLDER-2).
#[test]
fn a_folder_with_only_a_damaged_record_or_parts_blocks_a_restore_without_a_choice() {
    let records = damaged_records().map(|record| ("record".to_owned(), record));
    let part = (FullCopy::default().part_name(0), Ok(Bytes::new()));
    for (name, object) in records.into_iter().chain([part]) {
        let source = Source::filled();
        let location = &source.location;
        let other = TimelineId::derive([2]);
        source.store.0.borrow_mut().insert(prefix_of(other) + &name, object);
        let error = location.survey().unwrap_err().to_string();
        assert!(error.contains(&other.to_string()) || error.contains("another key"), "{error}");
        let timelines = location.timelines().unwrap();
        assert!(location.select(&timelines, None, Revision(20)).is_err(), "{name}");
        location.select(&timelines, Some(FIRST), Latest).unwrap();
        assert_eq!(timelines.with_unknown_revisions().map(Folder::id), Some(other));

        let successor = replace_all(location, 3);
        add_copy(location, successor, 5, 20);
        assert_eq!(latest(location).unwrap(), Some(successor));
    }
}

#[test]
fn the_first_parts_or_the_damaged_record_of_a_blank_cluster_block_nothing() {
    let mut source = Source::new();
    source.repository.put(&FullCopy::default().part_name(0), Vec::new()).unwrap();
    assert_eq!(source.location.survey().unwrap(), None);
    source.apply(&Operation::Tick, 10);
    source.upload();
    source.truncate("record");
    assert_eq!(source.location.survey().unwrap(), None);
    assert!(source.location.timelines().unwrap().open().is_empty());
}
