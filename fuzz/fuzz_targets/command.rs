//! What peers and the log send to the state machine: a command that can be applied, or is refused.
#![no_main]

use bytes::Bytes;
use quorate_store::Command;
use quorate_store::command::{Proposal, RequestLimits};

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| {
    let Ok(command) = Command::decode(&Bytes::copy_from_slice(bytes)) else {
        return;
    };
    // To be a command is to be valid, and to be written as it was read.
    let limits = RequestLimits { max_txn_ops: usize::MAX };
    command.operation.check(limits).expect("a valid request");
    let entry = Proposal::new(command.id, command.wall, &command.operation).stamp(command.time);
    let again = Command::decode(&entry).expect("what was written is read");
    let twice = Proposal::new(again.id, again.wall, &again.operation).stamp(again.time);
    assert_eq!(entry, twice);
    quorate_fuzz::apply(&Bytes::copy_from_slice(bytes));
});
