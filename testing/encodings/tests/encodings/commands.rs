//! Commands keep their bytes, and a format keeps its set of tags.

use std::collections::{BTreeMap, BTreeSet};

use quorate_encodings::{Commands, check, encoded, known_tags};
use quorate_store::codec::Wire;
use quorate_store::command::{FORMAT, Op, Operation, Txn};
use quorate_store::{Command, ReplicatedState};

use crate::DATA_FORMATS;

const COMMANDS: usize = 20_000;

#[test]
fn commands_keep_their_bytes() {
    for format in DATA_FORMATS {
        let mut commands = Commands::new(1, format);
        let state = ReplicatedState::default();
        let mut bytes_by_kind: BTreeMap<u8, Vec<u8>> = BTreeMap::new();
        for _ in 0..COMMANDS {
            let entry = commands.entry(&state);
            assert!(Command::decode(&entry).unwrap().format <= format);
            bytes_by_kind.entry(Command::kind_of(&entry).unwrap()).or_default().extend(entry);
        }
        check(&format!("data format {format}"), "commands", |section| {
            for (kind, bytes) in bytes_by_kind {
                section.digest(&format!("kind {kind:02}"), &bytes);
            }
        });
    }
}

/// An older build stops at an unknown tag, so a command with a new tag must have a new format.
#[test]
fn a_new_tag_needs_a_new_format() {
    let mut commands = Commands::new(1, FORMAT);
    let state = ReplicatedState::default();
    let operations: Vec<_> = (0..COMMANDS).map(|_| commands.operation(&state)).collect();
    for format in DATA_FORMATS {
        let mut tags = Tags::default();
        for operation in operations.iter().filter(|operation| operation.format() <= format) {
            tags.add_operation(operation);
        }
        if format >= 7 {
            // The consent always has the newest format, so no fixed sequence contains it.
            tags.add_operation(&Operation::UpgradeFormat);
        }
        check(&format!("data format {format}"), "tags", |section| {
            for (name, used) in &tags.used {
                section.text(name, format!("{used:?}"));
            }
        });
        if format == FORMAT {
            assert_eq!(tags.used, tags.known, "`Commands` must generate every tag");
        }
    }
}

/// The tags of each enum in commands.
#[derive(Default)]
struct Tags {
    used: BTreeMap<&'static str, BTreeSet<u8>>,
    known: BTreeMap<&'static str, BTreeSet<u8>>,
}

impl Tags {
    fn add<T: Wire>(&mut self, name: &'static str, value: &T) {
        self.used.entry(name).or_default().insert(encoded(value)[0]);
        self.known.entry(name).or_insert_with(known_tags::<T>);
    }

    fn add_operation(&mut self, operation: &Operation) {
        self.add("kind", operation);
        match operation {
            Operation::Txn(txn) => self.add_txn(txn),
            Operation::Tree(request) => self.add("v2 write", &request.op),
            Operation::Member { change, .. } => self.add("membership change", change),
            Operation::Auth(change) => self.add("change of users", change),
            Operation::Mirror(change) => self.add("change of a mirror", change),
            Operation::Alarm { alarm, by, .. } => {
                self.add("alarm", &alarm.kind);
                self.add("author of an alarm", by);
            }
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Compact { .. }
            | Operation::LeaseGrant { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseRenewBatch { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::UpgradeFormat => {}
        }
    }

    fn add_txn(&mut self, txn: &Txn) {
        for compare in &txn.compare {
            self.add("relation", &compare.relation);
            self.add("operand", &compare.operand);
        }
        for op in txn.success.iter().chain(&txn.failure) {
            self.add("op", op);
            match op {
                Op::Range(read) => self.add("sort target", &read.sort.target),
                Op::Txn(nested) => self.add_txn(nested),
                Op::Put(_) | Op::DeleteRange(_) => {}
            }
        }
        if let Some(mark) = &txn.undo {
            self.add("undo target", &mark.target);
        }
    }
}
