//! Which history of a location a restore takes.

use quorate_store::{Origin, Replaced};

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
    let location = Source::filled().repository;
    let second = replace_all(&location, 2);
    assert_eq!(latest(&location).unwrap(), Some(HistoryId::ROOT), "it has no full copy yet");
    add_copy(&location, second, 5, 20);
    assert_eq!(latest(&location).unwrap(), Some(second));
    add_copy(&location, HistoryId::ROOT, 99, 10);
    let error = latest(&location).unwrap_err().to_string();
    assert!(error.contains(&format!("{second}, up to")) && error.contains("1, up to"), "{error}");
    let third = replace_all(&location, 3);
    add_copy(&location, third, 1, 0);
    assert_eq!(latest(&location).unwrap(), Some(third));
}

#[test]
fn a_history_whose_record_was_deleted_is_still_listed_and_replaces_nothing() {
    let source = Source::filled();
    let second = replace_all(&source.repository, 2);
    add_copy(&source.repository, second, 5, 20);
    source.store.0.borrow_mut().retain(|name, _| !name.ends_with("record"));
    assert!(matches!(latest(&source.repository), Err(BackupError::NoLatestHistory(_))));
    let histories = source.repository.histories().unwrap();
    assert_eq!(source.repository.select(&histories, Some(second), Latest).unwrap().0, second);
}

#[test]
fn the_numbered_histories_of_earlier_versions_are_found() {
    let location = Source::filled().repository;
    add_copy(&location, HistoryId(12), 5, 20);
    location.put("lost+found/1/full/x", Vec::new()).unwrap();
    location.put("2/full/x", Vec::new()).unwrap();
    assert!(location.get("restored/12/full/00000000000000000005-1-20-1-1").is_ok());
    let ids: Vec<_> = location.histories().unwrap().iter().map(|history| history.id.0).collect();
    assert_eq!(ids, [1, 12]);
    assert_eq!(location.histories().unwrap().latest().unwrap().unwrap().id, HistoryId(12));
}

/// FOLDER-1: a rescue with `--ignore-backup` cannot look up the number of its cluster's history.
#[test]
fn a_successor_names_a_numbered_history_by_its_directories() {
    let location = Source::filled().repository;
    let old = Owner { cluster_id: 5, directories: vec![7, 8], origin: None };
    location.put("owner", old.encode()).unwrap();
    let histories = location.histories().unwrap();
    let root = histories.get(HistoryId::ROOT).unwrap();
    for (directory, is_successor) in [(8, true), (9, false)] {
        let alias = Owner { directories: vec![directory], ..old.clone() }.aliases()[0];
        let replaced = vec![Replaced { history: alias.0, last_index: root.last_index() }];
        let origin = Origin { history: HistoryId::derive([1]).0, first_revision: 99, replaced };
        assert_eq!(root.is_closed_by(&origin), is_successor);
        let new = Owner { cluster_id: 6, directories: vec![10], origin: Some(origin) };
        assert_eq!(location.of_cluster(&new).is_ok(), is_successor);
    }
}

#[test]
fn a_thousand_restores_in_a_row_have_one_latest_history() {
    let location = Source::filled().repository;
    let mut origin = Origin::default();
    let mut last = (HistoryId::ROOT, location.catalog().unwrap().last_index());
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
    assert_eq!(Source::new().repository.survey().unwrap(), None);
    let mut source = Source::filled();
    let index = source.now().index;
    let before = source.repository.survey().unwrap();
    source.write_up_to(32, 0);
    source.uploaded = source.now().index;
    source.write_up_to(34, 0);
    source.upload();
    let survey = source.repository.survey().unwrap();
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
    let location = &source.repository;
    let (first, last) = source.catalog().periods()[0];
    let start = last.time.0 + 1_000;
    let second = replace_all(location, 2);
    add_copy(location, second, 5, start);
    let histories = location.histories().unwrap();
    let select = |choice, time| {
        let selected = location.select(&histories, choice, RecoveryTarget::Time(UnixMs(time)));
        selected.map(|(id, _)| id)
    };
    let root = HistoryId::ROOT;
    let times = [first.time.0, last.time.0, start];
    assert_eq!(times.map(|time| select(None, time).unwrap()), [root, root, second]);
    assert!(matches!(select(None, start - 1), Err(BackupError::NoHistoryAt(_))));
    assert_eq!(select(Some(root), start - 1).unwrap(), root);
    assert!(matches!(select(Some(HistoryId(3)), start), Err(BackupError::NoHistory(_))));
}
