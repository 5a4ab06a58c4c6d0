//! What a member with a lost log takes from a leader (REPAIR-2, FORK-1).

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use quorate_log::{Config, HardState, Identity, MemoryDisk, ReserveState};
use quorate_member::transfer::{Receiving, Sending};
use quorate_member::{
    Boot, CheckpointSchedule, Conditions, Consensus, DiskValues, Halt, HoldPurpose, Input, Member,
    Now, Opened, Quarantine, ReadableEntry, Sizes, StateMachine, StateUse,
};
use quorate_store::codec::Write as _;

use crate::common::{genesis, settings};

const TERM: u64 = 3;
const COMMITTED: u64 = 47;
/// The tag of `Frame::LastEntry`.
const LAST_ENTRY: u8 = 18;

/// A state that ends with the entry `COMMITTED` of `TERM`.
fn state() -> StateMachine {
    let mut sender = genesis(3);
    let mut sending = Sending::begin(&mut sender, HoldPurpose::Transfer);
    let mut position = Vec::new();
    position.u64(COMMITTED);
    position.u64(TERM);
    let mut head = sending.head();
    head[1..=position.len()].copy_from_slice(&position);
    let mut receiving = Receiving::begin(head.into()).unwrap();
    let values = DiskValues(MemoryDisk::default());
    let mut frame = Vec::new();
    while sending.frame(&sender, &values, 100, usize::MAX, &mut frame).unwrap() {}
    frame.extend(sending.end().unwrap());
    receiving.take(frame.into(), &[]).unwrap();
    receiving.finish().unwrap()
}

fn boot_with_lost_log(last_index: u64) -> Boot {
    let hard = HardState { term: TERM, vote: 0, commit: COMMITTED };
    let mut boot = Boot::after(&state(), hard, settings());
    let readable = ReadableEntry::default();
    boot.quarantine = Some(Quarantine::Lost { term: TERM, index: last_index, readable });
    boot
}

fn member_with_lost_log(last_index: u64) -> Consensus {
    Consensus::new(boot_with_lost_log(last_index)).unwrap()
}

/// The schedule of an empty directory.
fn schedule() -> CheckpointSchedule {
    let disk = MemoryDisk::default();
    let config = Config::fixed(4096);
    let directory = Identity::create(&disk, config, [7; 16], 1, 1).unwrap().directory;
    let values = DiskValues(disk.clone());
    Opened::read(disk, directory, config, 0, &values, &mut |_| {}).unwrap().schedule(4096)
}

fn receive_last_entry(consensus: &mut Consensus, index: u64) -> Result<(), Halt> {
    let mut frame = vec![LAST_ENTRY];
    frame.u64(TERM);
    frame.u64(index);
    consensus.step(Now::default(), Input::Peer { from: 2, frame: frame.into() }, &mut Vec::new())
}

#[test]
fn no_state_before_the_commit_index_replaces_a_lost_log() {
    let consensus = member_with_lost_log(50);
    for (index, term, expected) in [
        (46, TERM, StateUse::None),
        (49, TERM, StateUse::None),
        (50, TERM, StateUse::StateAndLog),
        // Entries 48 to 50 were not committed, so a later leader may have replaced them.
        (48, TERM + 1, StateUse::StateAndLog),
        (46, TERM + 1, StateUse::Fork),
    ] {
        assert_eq!(consensus.use_of(index, term), expected, "entry {index} of term {term}");
    }
}

#[test]
fn a_member_stops_if_the_log_of_its_leader_ends_before_the_commit_index() {
    let mut consensus = member_with_lost_log(Quarantine::UNKNOWN_INDEX);
    let halt = receive_last_entry(&mut consensus, COMMITTED - 1).unwrap_err();
    assert_eq!(halt, Halt::Contradiction { index: COMMITTED - 1, term: TERM });

    let mut consensus = member_with_lost_log(Quarantine::UNKNOWN_INDEX);
    assert_eq!(consensus.use_of(COMMITTED, TERM), StateUse::None);
    receive_last_entry(&mut consensus, COMMITTED).unwrap();
    assert_eq!(consensus.use_of(COMMITTED, TERM), StateUse::StateAndLog);
}

#[test]
fn a_member_stops_before_it_installs_a_state_of_another_timeline() {
    let sizes =
        Sizes { segment_bytes: 4096, checkpoint_growth: 0, reclaim_bytes: 0, purge_changes: 1 };
    let mut member = Member::new(boot_with_lost_log(50), sizes, schedule()).unwrap();
    member.note_files_kept();
    member.received_state(COMMITTED - 1, TERM + 1);
    let reserve = ReserveState::default();
    let conditions = Conditions { reserve, is_receiving: true, ..Conditions::default() };
    let mut effects = Vec::new();
    let halt = member.schedule(Now::default(), conditions, &mut effects).unwrap_err();
    assert_eq!(halt, Halt::Contradiction { index: COMMITTED - 1, term: TERM + 1 });
    assert!(effects.is_empty(), "{effects:?}");
}

/// A repair that keeps the log takes the state back, and applies the later entries again.
#[test]
fn no_checkpoint_is_taken_before_the_newest_one() {
    let mut schedule = schedule();
    let may_repeat = true;
    assert!(schedule.begin(COMMITTED, may_repeat));
    assert!(!schedule.begin(COMMITTED - 1, may_repeat));
    assert!(schedule.begin(COMMITTED, may_repeat));
}
