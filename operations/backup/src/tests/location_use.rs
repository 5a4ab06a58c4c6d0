//! Which members may begin a backup in a location that has none (BACKUP-19).

use super::members::{Process, cluster, delete, leader, one_write};
use super::*;

fn follower() -> Process {
    let mut process = leader();
    process.role = MemberRole::Follower;
    process
}

#[track_caller]
fn assert_refuses_empty_directory(mut process: Process) {
    let unmounted = one_write();
    let error = process.round(&unmounted, &mut cluster(1));
    assert!(error.contains("mount its volume"), "{error}");
    assert!(unmounted.store.0.borrow().is_empty());
}

#[test]
fn no_member_that_knows_of_the_backup_writes_to_an_empty_directory() {
    let mounted = one_write();
    let mut first_leader = leader();
    assert_eq!(first_leader.round(&mounted, &mut cluster(1)), "");
    let mut reader = follower();
    reader.round(&mounted, &mut cluster(1));
    let mut never_mounted = follower();
    never_mounted.backed_up = 2;
    never_mounted.round(&one_write(), &mut cluster(1));

    for process in [&first_leader, &reader, &never_mounted] {
        assert_refuses_empty_directory(process.restarted());
        assert_eq!(process.restarted().round(&mounted, &mut cluster(1)), "");
    }
    assert_refuses_empty_directory(first_leader);
    assert_refuses_empty_directory(reader);
}

#[test]
fn a_member_with_a_new_location_begins_there_although_its_leader_has_used_the_old_one() {
    let mut process = leader();
    process.location_use = LocationUse::Other;
    process.backed_up = 2;
    assert_eq!(process.round(&one_write(), &mut cluster(1)), "");
    assert_eq!(process.gap(), None);
    assert_eq!(process.location_use, LocationUse::Used(Some(cluster(1).id)));
}

#[test]
fn a_new_member_expects_a_backup_only_in_the_location_of_its_leader() {
    let mut first_leader = leader();
    first_leader.round(&one_write(), &mut cluster(1));
    let hash = first_leader.writer.progress().notice.location;
    for (leader_location, is_new_location) in [(hash, false), (hash + 1, true)] {
        let mut process = follower();
        process.backed_up = 2;
        process.peers.leader_location = Some(leader_location);
        let empty = one_write();
        process.round(&empty, &mut cluster(1));
        process.role = MemberRole::Leader;
        let error = process.round(&empty, &mut cluster(1));
        assert_eq!(error.is_empty(), is_new_location, "{error}");
        assert_eq!(process.gap(), None);
    }
}

#[test]
fn an_object_store_that_was_emptied_during_a_restart_is_written_again_and_has_a_gap() {
    let source = one_write();
    let mut process = leader().with_object_store();
    assert_eq!(process.round(&source, &mut cluster(1)), "");
    delete(&source, "");
    let mut process = process.restarted().with_object_store();
    assert_eq!(process.round(&source, &mut cluster(1)), "");
    assert!(process.gap().is_some() && !source.store.0.borrow().is_empty());
}
