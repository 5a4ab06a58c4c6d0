//! When a member purges.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use quorate_log::{Config, Identity, MemoryDisk};
use quorate_member::{
    Committed, Conditions, DiskValues, Done, Effect, HoldPurpose, Member, Now, Opened, Purged,
    Sizes, Task, write_genesis,
};
use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, UnixMs};

use crate::common::{genesis, settings};

fn member() -> Member {
    let (disk, segment_bytes) = (MemoryDisk::default(), 4_096);
    let config = Config::fixed(segment_bytes);
    let identity = Identity::create(&disk, config, [7; 16], 1, 1).unwrap();
    let members = genesis(3).membership().members().clone().into_values();
    write_genesis(disk.clone(), identity.directory, members).unwrap();
    let values = DiskValues(disk.clone());
    let opened = Opened::read(disk, identity.directory, config, 0, &values, &mut |_| {});
    let mut opened = opened.unwrap();
    let sizes = Sizes { segment_bytes, checkpoint_growth: 0, reclaim_bytes: 0, purge_changes: 100 };
    let schedule = opened.schedule(1 << 20);
    Member::new(opened.boot(settings()), sizes, schedule).unwrap()
}

/// Runs 100 turns in which each purge has this result. Returns the number of purges.
fn count_purges(member: &mut Member, result: Purged) -> usize {
    let is_purge = |effect: &Effect| matches!(effect, Effect::Start(Task::Purge(_)));
    let turn = |_: &usize| {
        let mut effects = Vec::new();
        let scheduled = member.schedule(Now::default(), Conditions::default(), &mut effects);
        scheduled.unwrap();
        let has_purge = effects.iter().any(is_purge);
        if has_purge {
            member.done(Done::Purge(result), &mut effects).unwrap();
        }
        has_purge
    };
    (0..100).filter(turn).count()
}

#[test]
fn history_is_purged_in_each_turn_until_nothing_is_left() {
    let mut member = member();
    assert_eq!(count_purges(&mut member, Purged::Part), 100);
    assert_eq!(count_purges(&mut member, Purged::Blocked), 100);
    assert_eq!(count_purges(&mut member, Purged::All), 1);
    assert_eq!(count_purges(&mut member, Purged::All), 0);
}

#[test]
fn a_snapshot_or_a_long_read_blocks_the_purge() {
    let mut state_machine = genesis(1);
    let compact = Operation::Compact { revision: 1 };
    let data = Proposal::new(RequestId::default(), UnixMs(0), &compact).stamp(ClusterTime(0));
    let entry = Committed { index: 2, term: 1, data, location: None };
    state_machine.apply(&[entry], &DiskValues(MemoryDisk::default())).unwrap();
    let hold = state_machine.hold(HoldPurpose::Snapshot);
    assert_eq!(state_machine.purge(10), Purged::Blocked);
    drop(hold);
    assert_eq!(state_machine.purge_unless(10, |_| true), Purged::Blocked);
    assert_eq!(state_machine.purge(10), Purged::All);
    assert_eq!(state_machine.purge_unless(10, |_| true), Purged::All, "nothing is left to block");
}
