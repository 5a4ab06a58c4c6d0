//! Which history of a location a restore takes.

use quorate_store::Origin;

use super::*;

/// Announces a history that replaces all others, as a restore does.
fn replace_all(location: &Repository, seed: u64) -> HistoryId {
    let id = HistoryId::derive([seed]);
    let predecessors = location.histories().unwrap().predecessors(Some(id));
    let first_revision = predecessors.highest_revision + 100;
    let origin = Origin { history: id.0, first_revision, replaced: predecessors.replaced };
    location.announce(7, origin).unwrap();
    id
}

/// Lists a full copy, of which only the name matters.
fn add_copy(location: &Repository, id: HistoryId, index: u64, time: u64) {
    let point = Point { index, revision: 1, time: UnixMs(time) };
    location.history(id).put(&FullCopy { point, parts: 1, bytes: 1 }.name(), Vec::new()).unwrap();
}

fn latest(location: &Repository) -> Result<Option<HistoryId>, BackupError> {
    Ok(location.histories()?.latest()?.map(|history| history.id))
}

/// The clocks of the histories run backward here, and decide nothing (FOLDER-2).
#[test]
fn the_latest_history_replaces_all_others_and_none_has_written_since() {
    let location = Source::filled().location;
    let second = replace_all(&location, 2);
    assert_eq!(latest(&location).unwrap(), Some(FIRST), "it has no full copy yet");
    add_copy(&location, second, 5, 20);
    assert_eq!(latest(&location).unwrap(), Some(second));
    add_copy(&location, FIRST, 99, 10);
    let error = latest(&location).unwrap_err().to_string();
    assert!(error.contains(&format!("{second}, up to")) && error.contains("1, up to"), "{error}");
    let third = replace_all(&location, 3);
    add_copy(&location, third, 1, 0);
    assert_eq!(latest(&location).unwrap(), Some(third));
}

#[test]
fn a_history_whose_record_was_deleted_is_still_listed_and_replaces_nothing() {
    let source = Source::filled();
    let second = replace_all(&source.location, 2);
    add_copy(&source.location, second, 5, 20);
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with("record"));
    assert!(matches!(latest(&source.location), Err(BackupError::NoLatestHistory(_))));
    let histories = source.location.histories().unwrap();
    assert_eq!(source.location.select(&histories, Some(second), Latest).unwrap().0, second);
}

#[test]
fn the_folders_of_other_programs_are_ignored() {
    let location = Source::filled().location;
    for name in ["lost+found/1/full/x", "2/full/x", "log/2027-01-04", "full/x", "restored/m1/x"] {
        location.put(name, Vec::new()).unwrap();
    }
    let ids: Vec<_> = location.histories().unwrap().iter().map(|history| history.id).collect();
    assert_eq!(ids, [FIRST]);
}

#[test]
fn a_thousand_restores_in_a_row_have_one_latest_history() {
    let location = Source::filled().location;
    let mut origin = Origin::default();
    let mut last = (FIRST, location.history(FIRST).catalog().unwrap().last_index());
    for seed in 0..1_000 {
        origin.replaced = vec![quorate_store::Replaced { history: last.0.0, last_index: last.1 }];
        last = (HistoryId::derive([seed]), 5);
        origin.history = last.0.0;
        location.announce(7, origin.clone()).unwrap();
        add_copy(&location, last.0, last.1, 0);
    }
    assert_eq!(latest(&location).unwrap(), Some(last.0));
}

#[test]
fn founders_restore_the_surveyed_index_despite_gaps_and_later_uploads() {
    assert_eq!(Source::new().location.survey().unwrap(), None);
    let mut source = Source::filled();
    let index = source.now().index;
    let before = source.location.survey().unwrap();
    source.write_up_to(32, 0);
    source.uploaded = source.now().index;
    source.write_up_to(34, 0);
    source.upload();
    let survey = source.location.survey().unwrap();
    assert_ne!(survey, before);
    assert_eq!(survey.unwrap().end.index, index);
    source.copy(0).finish(&|| {}).unwrap();
    let restore = |index| restore_index(&source.repository, index, &mut journal());
    assert_eq!(restore(index).unwrap().head.revision.get(), 30);
    let in_gap = restore(index + 1);
    assert!(matches!(in_gap, Err(BackupError::IndexNotCovered(_))));
}

#[test]
fn a_time_before_the_latest_history_selects_the_one_that_covers_it() {
    let source = Source::filled();
    let location = &source.location;
    let (first, last) = source.catalog().periods()[0];
    let start = last.time.0 + 1_000;
    let second = replace_all(location, 2);
    add_copy(location, second, 5, start);
    let histories = location.histories().unwrap();
    let select = |choice, time| {
        let selected = location.select(&histories, choice, RecoveryTarget::Time(UnixMs(time)));
        selected.map(|(id, _)| id)
    };
    let times = [first.time.0, last.time.0, start];
    assert_eq!(times.map(|time| select(None, time).unwrap()), [FIRST, FIRST, second]);
    assert!(matches!(select(None, start - 1), Err(BackupError::NoHistoryAt(_))));
    assert_eq!(select(Some(FIRST), start - 1).unwrap(), FIRST);
    assert!(matches!(select(Some(HistoryId(3)), start), Err(BackupError::NoHistory(_))));
}
