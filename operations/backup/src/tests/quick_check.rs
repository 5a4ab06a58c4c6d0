//! How often members list an object store, and what a quick check notices (BACKUP-21).

use super::members::{Process, delete, leader};
use super::*;
use crate::writer::BackupWriter;

/// A round of a [`Process`] takes 10 s.
const ROUNDS_PER_MINUTE: usize = 6;

fn member(role: MemberRole) -> Process {
    let quick_check_interval = Some(QUICK_CHECK_INTERVAL);
    let config = WriterConfig { quick_check_interval, ..WriterConfig::default() };
    let mut process = leader();
    process.writer = BackupWriter::for_test(config);
    process.role = role;
    process
}

/// Most of them are the leader's quick checks (BACKUP-21).
#[test]
fn three_busy_members_send_fewer_than_four_listings_per_minute() {
    let mut source = Source::filled();
    let mut timeline = Timeline::new(FIRST);
    let mut members = [MemberRole::Leader, MemberRole::Follower, MemberRole::Follower].map(member);
    let mut listings = 0;
    for round in 0..31 * ROUNDS_PER_MINUTE {
        source.write_up_to(source.now().revision + 1, 0);
        for member in &mut members {
            assert_eq!(member.round(&source, &mut timeline), "");
            // The first minute has the checks after a start.
            if round >= ROUNDS_PER_MINUTE {
                listings += member.writer.session.host.listings;
            }
        }
    }
    assert!((2 * 30..4 * 30).contains(&listings), "{listings} listings in 30 minutes");
}

/// Returns a leader that has run for one minute after `change`, and its timeline.
fn minute_after(change: impl FnOnce(&Source)) -> (Process, Timeline) {
    let mut source = Source::filled();
    let mut timeline = Timeline::new(FIRST);
    let mut process = member(MemberRole::Leader);
    process.round(&source, &mut timeline);
    source.write_up_to(35, 0);
    process.round(&source, &mut timeline);
    change(&source);
    for _ in 0..ROUNDS_PER_MINUTE {
        source.write_up_to(source.now().revision + 1, 0);
        process.round(&source, &mut timeline);
    }
    (process, timeline)
}

#[test]
fn a_leader_branches_within_a_minute_after_a_clone_has_written_earlier_indexes() {
    let (_, timeline) = minute_after(|source| {
        let mut clone = Source::filled();
        clone.repository = source.repository.clone();
        clone.clock = 1;
        clone.write_up_to(32, 0);
        clone.upload();
    });
    assert_ne!(timeline.id, FIRST);
}

#[test]
fn a_leader_reports_a_deleted_chunk_and_a_new_timeline_within_a_minute() {
    let (process, _) = minute_after(|source| delete(source, &source.catalog().log[5].name()));
    assert!(process.gap().is_some());

    let (process, _) = minute_after(|source| {
        let successor = super::timelines::replace_all(&source.location, 2);
        super::timelines::add_copy(&source.location, successor, 5, 20);
    });
    assert!(process.writer.progress().other_timeline.is_some());
}
