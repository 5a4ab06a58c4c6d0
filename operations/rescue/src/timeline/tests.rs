//! Checks the grouping against the truth, for all small parts of logs that have forked.

use std::ops::RangeInclusive;

use bytes::Bytes;
use quorate_log::{DirectoryId, Disk as _, EntryAt, Files, FoundEntry, MemoryDisk, segment_name};
use quorate_member::{Committed, DiskValues, StateMachine};
use quorate_store::command::{Proposal, RequestId};
use quorate_store::{ClusterTime, Operation, UnixMs};

use super::*;

/// The entries of four sides from index 2 on. A digit is the empty entry that begins that term, and
/// a letter is a command. The second side has used a term again, and the third at the same index.
const SIDES: [&str; 4] = ["2abc3de", "2ab3fgh", "2abc3ij", "2ab4k5l"];
const LAST: u64 = 8;

/// What is left of the files of a member.
#[derive(Clone, Debug)]
struct Remains {
    side: usize,
    /// The index of its checkpoint; 0 if it has none.
    checkpoint: u64,
    entries: RangeInclusive<u64>,
    commit: u64,
}

fn log(side: usize) -> Vec<Committed> {
    let mut log = Vec::new();
    let mut term = 0;
    for (index, symbol) in (2..).zip(SIDES[side].chars()) {
        let mut data = Bytes::new();
        if let Some(digit) = symbol.to_digit(10) {
            term = digit.into();
        } else {
            let id = RequestId { counter: symbol.into(), ..RequestId::default() };
            data = Proposal::new(id, UnixMs(1), &Operation::Tick).stamp(ClusterTime(0));
        }
        log.push(Committed { index, term, data, location: Some(EntryAt::default()) });
    }
    log
}

impl Remains {
    fn all() -> Vec<Self> {
        let mut all = Vec::new();
        for side in 0..SIDES.len() {
            for checkpoint in (2..=LAST).chain([0]) {
                if checkpoint > 0 {
                    let entries = checkpoint + 1..=checkpoint;
                    all.push(Self { side, checkpoint, entries, commit: checkpoint });
                }
                for first in (checkpoint + 1).max(3)..=LAST {
                    for last in first..=LAST {
                        for commit in [last - 1, last] {
                            all.push(Self { side, checkpoint, entries: first..=last, commit });
                        }
                    }
                }
            }
        }
        all
    }

    fn is_intact(&self) -> bool {
        self.checkpoint + 1 == *self.entries.start()
    }

    /// The index of the last committed command in its log, or else that of its checkpoint.
    fn last_committed(&self) -> u64 {
        let mut indexes = self.entries.clone().rev().filter(|index| *index <= self.commit);
        let symbols = SIDES[self.side].as_bytes();
        let command = indexes.find(|index| symbols[*index as usize - 2].is_ascii_alphabetic());
        command.unwrap_or(self.checkpoint)
    }

    /// Whether the log of `newer` has all commands up to [`Self::last_committed`].
    fn precedes(&self, newer: &Self) -> bool {
        let count = self.last_committed().saturating_sub(1) as usize;
        let commands = SIDES[self.side][..count].trim_end_matches(char::is_numeric);
        SIDES[newer.side][..*newer.entries.end() as usize - 1].starts_with(commands)
    }

    fn source(&self) -> Source {
        let log = log(self.side);
        let disk = MemoryDisk::default();
        disk.create(&segment_name(1)).unwrap();
        let mut entries = Vec::new();
        for entry in log.iter().filter(|entry| self.entries.contains(&entry.index)) {
            let at = EntryAt { segment: 1, offset: entry.index as u32 * 256 };
            disk.write_at(&segment_name(1), at.offset.into(), &entry.data).unwrap();
            entries.push(FoundEntry::new(entry.index, entry.term, at, &entry.data));
        }
        let mut source =
            Source::new(format!("{self:?}"), Files::of(disk.clone()), DirectoryId([1; 16]));
        source.cluster = Some(1);
        source.is_optional = true;
        source.runs.extend((!entries.is_empty()).then_some(Run { entries, commit: self.commit }));
        if self.checkpoint > 0 {
            let applied = if self.is_intact() { self.commit } else { self.checkpoint };
            let mut state_machine = StateMachine::genesis([]);
            state_machine.apply(&log[..applied as usize - 1], &DiskValues(disk)).unwrap();
            source.checkpoints = vec![(log[self.checkpoint as usize - 2].term, self.checkpoint)];
            source.summary = Summary::of(&state_machine);
        }
        source.past = committed_past(&source).unwrap();
        source
    }
}

/// RESCUE-2, and no needless choice: intact directories of one log are one timeline, whatever they
/// have freed.
#[test]
fn a_source_joins_only_a_log_that_has_its_committed_commands() {
    let all = Remains::all();
    let sources: Vec<_> = all.iter().map(Remains::source).collect();
    for (position, newer) in all.iter().enumerate() {
        for (older, source) in all.iter().zip(&sources) {
            if source.tip() > sources[position].tip() {
                continue;
            }
            let joins = belongs(source, &sources, &[position]);
            assert!(!joins || older.precedes(newer), "{older:?} joins {newer:?}");
            let must_join = older.side == newer.side && older.is_intact() && newer.is_intact();
            assert!(joins || !must_join, "{older:?} does not join {newer:?}");
        }
    }
}

fn group_positions(sources: &[Source]) -> Vec<Vec<usize>> {
    let found = group(sources, None, GivenUp::Optional).unwrap();
    found.into_iter().map(|timeline| timeline.sources).collect()
}

fn checkpoint_of(side: usize, index: u64) -> Source {
    Remains { side, checkpoint: index, entries: index + 1..=index, commit: index }.source()
}

#[test]
fn a_source_from_before_a_fork_belongs_to_both_sides() {
    let sources = [checkpoint_of(0, 8), checkpoint_of(1, 8), checkpoint_of(0, 4)];
    assert_eq!(group_positions(&sources), [[0, 2], [1, 2]]);
    let found = group(&sources, None, GivenUp::Optional).unwrap();
    assert!(!found[1].may_precede(&found[0], &sources));
}

#[test]
fn a_log_without_the_start_of_its_term_joins_only_through_a_shared_command() {
    let damaged = Remains { side: 0, checkpoint: 3, entries: 7..=7, commit: 7 };
    let sources = [checkpoint_of(0, 8), damaged.source()];
    assert_eq!(group_positions(&sources), [[0], [1]]);
    let found = group(&sources, None, GivenUp::Optional).unwrap();
    assert!(found[1].may_precede(&found[0], &sources));
    let witness = Remains { side: 0, checkpoint: 6, entries: 7..=8, commit: 8 };
    let sources = [checkpoint_of(0, 8), damaged.source(), witness.source()];
    assert_eq!(group_positions(&sources), [[0, 1, 2]]);
}

/// The first index at which the copies of a leader's memory differ.
const FORK: u64 = 5;

/// What is left of the log of one such copy. Only its entries can be compared.
fn log_of_copy(side: u8, indexes: RangeInclusive<u64>, commit: u64) -> Source {
    let mut entries = Vec::new();
    for index in indexes.clone() {
        let command = [index as u8, if index < FORK { 0 } else { side }];
        entries.push(FoundEntry::new(index, 2, EntryAt::default(), &command));
    }
    let name = format!("side {side}, {indexes:?}, committed up to {commit}");
    let mut source = Source::new(name, Files::of(MemoryDisk::default()), DirectoryId([1; 16]));
    source.cluster = Some(1);
    source.runs = vec![Run { entries, commit }];
    source
}

/// Two sources show the fork. Tries every part of the log for a third one.
#[test]
fn a_source_after_a_fork_never_joins_the_other_side() {
    for witness_end in FORK..=LAST {
        for first in 3..=LAST {
            for last in first..=LAST {
                for commit in (first - 1)..=last {
                    let witness = log_of_copy(1, 3..=witness_end, witness_end);
                    check_sides([
                        witness,
                        log_of_copy(2, 3..=FORK, FORK),
                        log_of_copy(1, first..=last, commit),
                    ]);
                }
            }
        }
    }
}

fn check_sides(sources: [Source; 3]) {
    let [witness, _, third] = &sources;
    let found = timelines(&sources, None).unwrap();
    let with_third = found.iter().filter(|timeline| timeline.sources.contains(&2));
    let companions: Vec<_> = with_third.flat_map(|timeline| &timeline.sources).copied().collect();
    let case = format!("{} beside {}", third.name, witness.name);
    assert_eq!(companions.contains(&1), third.tip().1 < FORK, "{case}");
    assert_eq!(companions.contains(&0), third.commands().any(|entry| witness.has(entry)), "{case}");
}

#[test]
fn a_replaced_entry_does_not_tie_a_source_to_the_side_that_committed_it() {
    let mut third = log_of_copy(1, 3..=FORK, FORK - 1);
    let mut other = log_of_copy(2, FORK..=LAST, LAST);
    for entry in &mut other.runs[0].entries {
        entry.term += 1;
    }
    let entries = other.runs[0].entries[2..].to_vec();
    third.runs.push(Run { entries, commit: LAST });
    let found = timelines(&[log_of_copy(1, 3..=FORK, FORK), other, third], None).unwrap();
    let groups: Vec<_> = found.into_iter().map(|timeline| timeline.sources).collect();
    assert_eq!(groups, [vec![1, 2], vec![0]]);
}
