//! Which gaps a leader reports, and until when (BACKUP-20).

use std::time::Duration;

use super::members::{Process, delete, leader};
use super::*;

/// The gap that a process reports once it has searched the log.
fn reported(process: &mut Process, source: &Source) -> Option<Gap> {
    for _ in 0..3 {
        let error = process.round(source, &mut Timeline::new(FIRST));
        assert!(error.is_empty() || error.starts_with("the full copy"), "{error}");
    }
    process.gap()
}

fn is_confirmed(process: &Process) -> bool {
    process.writer.progress().status(Duration::ZERO, UnixMs(0)).unconfirmed_for.is_none()
}

/// Has lost the log from revision 6 to 10, between its first two full copies.
fn with_old_gap() -> Source {
    let source = Source::filled();
    delete(&source, &source.catalog().log[1].name());
    source
}

#[test]
fn a_leader_confirms_a_backup_only_after_it_has_searched_the_whole_log() {
    let source = Source::filled();
    let mut process = leader();
    process.round(&source, &mut Timeline::new(FIRST));
    assert!(!is_confirmed(&process));
    assert_eq!(reported(&mut process, &source), None);
    assert!(is_confirmed(&process));
}

#[test]
fn every_leader_reports_a_gap_that_no_record_names_until_it_is_acknowledged() {
    let source = with_old_gap();
    let mut process = leader();
    let gap = reported(&mut process, &source).unwrap();
    assert!(gap.description.contains("restorable since revision 15 "), "{gap:?}");
    assert_eq!(reported(&mut leader(), &source).as_ref(), Some(&gap));
    let verified = || source.repository.gap_in(&source.catalog(), UnixMs(0), None).unwrap();
    assert_eq!(verified().as_ref(), Some(&gap));

    source.repository.acknowledge(gap.id).unwrap();
    assert_eq!(reported(&mut process, &source), None);
    assert_eq!(reported(&mut leader(), &source), None);
    assert_eq!(verified(), None);

    delete(&source, &source.catalog().log[2].name());
    assert!(reported(&mut leader(), &source).is_some(), "a later gap is reported again");
}

#[test]
fn verification_accepts_a_corrupt_object_only_once_its_loss_is_acknowledged() {
    let source = Source::filled();
    let verified = || verify(&source.repository, &mut journal()).unwrap();
    source.truncate(&source.catalog().log[1].name());
    let first_index = verified().intact_from.unwrap();
    source.repository.acknowledge(GapId { first_index, noticed_ms: 0 }).unwrap();
    assert_eq!(verified().problems, [""; 0]);

    source.truncate(&source.catalog().log[2].name());
    assert_eq!(verified().problems.len(), 1, "a later corruption is reported again");
}

#[test]
fn the_gap_of_an_outage_can_be_acknowledged_before_the_next_full_copy() {
    let mut source = Source::filled();
    source.write_up_to(40, 0);
    let mut process = leader();
    process.first_index = source.now().index as usize;
    let gap = reported(&mut process, &source).unwrap();
    assert!(gap.description.ends_with("after the next full copy"), "{gap:?}");
    source.repository.acknowledge(gap.id).unwrap();
    assert_eq!(reported(&mut process, &source), None);
    assert!(!is_confirmed(&process));

    source.write_up_to(42, 0);
    source.copy(0).finish(&|| {}).unwrap();
    assert_eq!(source.catalog().periods().len(), 2);
    let mut process = leader();
    assert_eq!(reported(&mut process, &source), None);
    assert!(is_confirmed(&process));
}

#[test]
fn a_backup_whose_objects_have_returned_does_not_wait_for_a_full_copy() {
    let source = Source::filled();
    let mut process = leader().with_object_store();
    assert_eq!(reported(&mut process, &source), None);
    let objects = source.store.0.take();
    process.round(&source, &mut Timeline::new(FIRST));
    let gap = process.gap().unwrap();
    assert!(gap.description.ends_with("after the next full copy"), "{gap:?}");

    source.store.0.replace(objects);
    process.round(&source, &mut Timeline::new(FIRST));
    let gap = process.gap().unwrap();
    assert!(gap.description.contains("is complete again"), "{gap:?}");
    assert_eq!(verify(&source.repository, &mut journal()).unwrap().problems, [""; 0]);
}

#[test]
fn a_gap_is_reported_only_within_the_retention_period() {
    // The copy after the gap is 150 ms old.
    for (retention_ms, is_reported) in [(151, true), (150, false)] {
        let mut process = leader().with_retention(Duration::from_millis(retention_ms));
        assert_eq!(reported(&mut process, &with_old_gap()).is_some(), is_reported);
    }
}

#[test]
fn each_loss_of_a_full_copy_needs_its_own_acknowledgement() {
    let mut source = Source::filled();
    let mut process = leader();
    for _ in 0..2 {
        assert_eq!(reported(&mut process, &source), None);
        delete(&source, &source.catalog().copies[0].name());
        source.clock += Duration::from_hours(48).as_millis() as u64;
        let gap = reported(&mut process, &source).unwrap();
        source.clock += Duration::from_hours(48).as_millis() as u64;
        assert_eq!(reported(&mut process, &source).as_ref(), Some(&gap));
        source.repository.acknowledge(gap.id).unwrap();
    }
}
