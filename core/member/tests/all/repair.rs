//! What a member with a lost log takes from a leader (REPAIR-2, FORK-1).

use quorate_log::{HardState, MemoryDisk};
use quorate_member::transfer::{Receiving, Sending};
use quorate_member::{
    Boot, Consensus, DiskValues, Halt, HoldPurpose, Input, Now, Quarantine, ReadableEntry,
    StateMachine, StateUse,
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

fn member_with_lost_log(last_index: u64) -> Consensus {
    let hard = HardState { term: TERM, vote: 0, commit: COMMITTED };
    let mut boot = Boot::after(&state(), hard, settings());
    let readable = ReadableEntry::default();
    boot.quarantine = Some(Quarantine::Lost { term: TERM, index: last_index, readable });
    Consensus::new(boot).unwrap()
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
