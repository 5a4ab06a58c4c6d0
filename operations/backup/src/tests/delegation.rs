//! A leader that lacks the entries after the end of the backup (BACKUP-22).

use super::members::{Process, leader, one_write};
use super::*;

/// A cluster of three voters with entries that only the followers have, and its leader.
fn new_leader() -> (Source, Process) {
    let mut source = Source::filled();
    source.write_up_to(35, 0);
    let mut process = leader();
    process.first_index = source.now().index as usize;
    process.peers.voters = 2;
    (source, process)
}

fn follower_with_request(index: u64) -> Process {
    let mut process = leader();
    process.role = MemberRole::Follower;
    process.peers.upload_request = Some(index);
    process
}

fn attempt(process: &Process) -> Option<usize> {
    Some(process.writer.progress().notice.upload_request?.attempt)
}

#[test]
fn a_follower_uploads_what_the_leader_lacks() {
    let (mut source, mut process) = new_leader();
    let mut timeline = Timeline::new(FIRST);
    assert_eq!(process.round(&source, &mut timeline), "");
    let request = process.writer.progress().notice.upload_request.unwrap();
    assert_eq!(request.index, source.uploaded);
    follower_with_request(request.index).round(&source, &mut timeline);

    source.write_up_to(36, 0);
    assert_eq!(process.round(&source, &mut timeline), "");
    assert_eq!((attempt(&process), process.gap()), (None, None));
    assert_eq!(source.revision_at(Latest), Some(36));
}

#[test]
fn a_leader_leaves_a_gap_after_it_has_asked_each_voter() {
    let (source, mut process) = new_leader();
    for expected in [Some(0), Some(1), None] {
        assert_eq!(source.catalog().last_index(), source.uploaded);
        assert_eq!(process.round(&source, &mut Timeline::new(FIRST)), "");
        assert_eq!(attempt(&process), expected);
    }
    assert_eq!(source.catalog().last_index(), source.now().index);
}

/// FOLDER-4: the election has already used a part of the quiet period.
#[test]
fn a_leader_shows_at_once_that_it_runs_while_it_waits() {
    let (source, mut process) = new_leader();
    source.location.announce(7, Timeline::new(FIRST)).unwrap();
    let survey = source.location.survey().unwrap();
    process.round(&source, &mut Timeline::new(FIRST));
    assert_eq!(attempt(&process), Some(0));
    assert_ne!(source.location.survey().unwrap(), survey);
}

#[test]
fn a_follower_ignores_a_request_for_another_location() {
    let (source, _) = new_leader();
    let mut follower = follower_with_request(source.uploaded);
    follower.peers.leader_location = Some(WriterConfig::default().location_hash + 1);
    follower.round(&source, &mut Timeline::new(FIRST));
    assert_eq!(source.catalog().last_index(), source.uploaded);
}

#[test]
fn a_follower_begins_no_backup_in_an_empty_location() {
    let source = one_write();
    follower_with_request(2).round(&source, &mut Timeline::new(FIRST));
    assert!(source.store.0.borrow().is_empty());
}
