//! Enumerates small histories, and compares the past of each with that of every other.
//!
//! The histories form a tree, so two of them are a fork unless one continues the other. That
//! includes an uncommitted tail that a later leader has overwritten. Each state is loaded from its
//! checkpoint, so nothing but the state is left of its log.

use alloc::borrow::Cow;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;

use super::*;
use crate::command::{Blob, Proposal, Put, RequestId};
use crate::{
    BytesError, ClusterTime, Command, Loader, LogPosition, Operation, ReplicatedState, Timeline,
    TimelineId, ValueAt, Values,
};

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Step {
    Write,
    Compact,
    Branch,
    /// A leader begins the next term.
    Elect,
    /// The same after an election without a winner.
    ElectLater,
    /// A new log begins with this state.
    Restore,
    /// Adds terms with a write until the list of epochs is almost full.
    Age,
}

use Step::*;

#[derive(Clone, Debug, Eq, PartialEq)]
struct Entry {
    term: u64,
    /// Empty for the entry with which a term begins.
    data: Bytes,
}

#[derive(Default)]
struct History {
    steps: Vec<Step>,
    /// Its log since the last restore. The first entry has the index 2.
    log: Vec<Entry>,
    term: u64,
    state: ReplicatedState,
}

struct NoLog;

impl Values for NoLog {
    fn read<'a>(&'a self, _: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        Err(BytesError::Missing)
    }
}

impl History {
    fn of(steps: &[Step]) -> Self {
        let mut history = Self::default();
        history.begin_log();
        history.write();
        for step in steps {
            history.steps.push(*step);
            history.perform(*step);
        }
        history.reload();
        history
    }

    fn perform(&mut self, step: Step) {
        match step {
            Write => self.write(),
            Compact => {
                let revision = self.state.store().revision().to_wire();
                self.apply(&Operation::Compact { revision });
                self.state.purge(usize::MAX);
            }
            Branch => {
                let parent = self.state.ancestry().timeline.as_ref().unwrap().id;
                self.state.ancestry.branch(parent, TimelineId::derive([self.number()]), 0, 0);
                self.apply(&Operation::Tick);
            }
            Elect => self.elect(1),
            ElectLater => self.elect(2),
            Restore => {
                let timeline = Some(Timeline::new(TimelineId::derive([self.number()])));
                self.state.ancestry = Ancestry { timeline, ..Ancestry::default() };
                self.begin_log();
            }
            Age => {
                for _ in 0..MAX_EPOCHS - 2 {
                    self.elect(1);
                    self.write();
                }
            }
        }
    }

    /// Unique for its steps so far.
    fn number(&self) -> u64 {
        self.steps.iter().fold(1, |number, step| number * 8 + *step as u64)
    }

    fn begin_log(&mut self) {
        self.log.clear();
        self.term = 1;
        self.elect(1);
    }

    fn elect(&mut self, terms: u64) {
        self.term += terms;
        self.log.push(Entry { term: self.term, data: Bytes::new() });
    }

    fn write(&mut self) {
        self.apply(&Operation::Put(Put {
            key: "key".into(),
            value: Blob::new("value".into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        }));
    }

    fn apply(&mut self, operation: &Operation) {
        let index = self.log.len() as u64 + 2;
        let id = RequestId { member: 1, incarnation: self.number(), counter: index };
        let data = Proposal::new(id, UnixMs(self.number()), operation).stamp(ClusterTime(0));
        self.state.begin_entry(index, self.term, &data);
        self.state.apply(Command::decode(&data).unwrap(), LogPosition::default(), &NoLog).unwrap();
        self.log.push(Entry { term: self.term, data });
    }

    fn reload(&mut self) {
        let mut loader = Loader::default();
        let mut cursor = self.state.begin_walk();
        let mut rows = Vec::new();
        while self.state.walk(&mut cursor, 100, &mut |row| rows.push(row.to_vec())) {}
        for row in rows {
            loader.row(row.into()).unwrap();
        }
        self.state = loader.finish().unwrap();
    }

    fn compare(&self, other: &Self) -> Comparison {
        self.state.ancestry().compare(other.state.ancestry())
    }

    fn lacks_write_of(&self, older: &Self) -> bool {
        let write = older.state.store().newest_write();
        write.is_some_and(|write| self.state.store().lacks_write(write))
    }

    /// The steps up to its last restore, which identify its log.
    fn origin(&self) -> &[Step] {
        &self.steps[..self.steps.iter().rposition(|step| *step == Restore).map_or(0, |at| at + 1)]
    }

    fn has_command_from(&self, position: usize) -> bool {
        self.log[position..].iter().any(|entry| !entry.data.is_empty())
    }

    /// Whether it has forgotten the term of the last command of `other`.
    fn has_forgotten(&self, other: &Self) -> bool {
        let epochs = &self.state.ancestry().epochs.0;
        epochs.len() == MAX_EPOCHS && other.state.ancestry().epochs.last().term < epochs[0].term
    }
}

/// All histories of at most `budget` steps. [`Age`] counts twice, because it is slow.
fn histories(budget: usize) -> Vec<History> {
    let mut histories = Vec::new();
    let mut pending = vec![(Vec::new(), budget)];
    while let Some((steps, budget)) = pending.pop() {
        histories.push(History::of(&steps));
        for step in [Write, Compact, Branch, Elect, ElectLater, Restore, Age] {
            if let Some(rest) = budget.checked_sub(if step == Age { 2 } else { 1 }) {
                pending.push(([&steps[..], &[step]].concat(), rest));
            }
        }
    }
    histories
}

/// The number of entries that two logs have in common; `None` if one leader has written different
/// commands to them, which takes a copy of its memory.
fn common_entries(one: &History, other: &History) -> Option<usize> {
    let count = one.log.iter().zip(&other.log).take_while(|(one, other)| one == other).count();
    let (Some(ours), Some(theirs)) = (one.log.get(count), other.log.get(count)) else {
        return Some(count);
    };
    let is_copy = ours.term == theirs.term && !one.log[count - 1].data.is_empty();
    (!is_copy).then_some(count)
}

/// Checks an answer about two histories of one log, which have `common` entries in common.
fn is_true(comparison: Comparison, one: &History, other: &History, common: usize) -> bool {
    match comparison {
        Comparison::Equal => !one.has_command_from(common) && !other.has_command_from(common),
        Comparison::Prefix => !one.has_command_from(common),
        Comparison::Extends => !other.has_command_from(common),
        Comparison::DivergesAt(index) => {
            let are_forked = one.has_command_from(common) && other.has_command_from(common);
            are_forked && index <= common as u64 + 2
        }
        Comparison::Separate => false,
        Comparison::Unknown => true,
    }
}

fn mirrored(comparison: Comparison) -> Comparison {
    match comparison {
        Comparison::Prefix => Comparison::Extends,
        Comparison::Extends => Comparison::Prefix,
        Comparison::Equal
        | Comparison::DivergesAt(_)
        | Comparison::Separate
        | Comparison::Unknown => comparison,
    }
}

fn check_states(one: &History, other: &History) -> Comparison {
    let comparison = one.compare(other);
    let case = (&one.steps, &other.steps, comparison);
    assert_eq!(other.compare(one), mirrored(comparison), "{case:?}");
    if one.origin() != other.origin() {
        assert_eq!(comparison, Comparison::Separate, "{case:?}");
        return comparison;
    }
    let Some(common) = common_entries(one, other) else { return comparison };
    assert!(is_true(comparison, one, other, common), "PAST-1: {case:?}");
    let may_be_unknown = one.has_forgotten(other) || other.has_forgotten(one);
    assert!(comparison != Comparison::Unknown || may_be_unknown, "PAST-2: {case:?}");
    assert!(common < one.log.len() || !other.lacks_write_of(one), "{case:?}");
    assert!(common < other.log.len() || !one.lacks_write_of(other), "{case:?}");
    comparison
}

/// The logs are the truth, which a comparison cannot see (PAST-1, PAST-2).
#[test]
fn all_pairs_of_small_histories_compare_as_their_logs_do() {
    let histories = histories(4);
    let mut kinds = Vec::new();
    for (position, one) in histories.iter().enumerate() {
        for other in &histories[position..] {
            let kind = core::mem::discriminant(&check_states(one, other));
            if !kinds.contains(&kind) {
                kinds.push(kind);
            }
        }
    }
    assert_eq!(kinds.len(), 6, "some answer is never given");
}

/// PAST-1 for a backup, which records only the last epoch of an upload.
#[test]
fn the_last_epoch_alone_never_gives_a_wrong_answer() {
    let histories = histories(3);
    for one in &histories {
        let upload = Ancestry::from(one.state.ancestry().epochs.last());
        for other in &histories {
            let comparison = upload.compare(other.state.ancestry());
            let case = (&one.steps, &other.steps, comparison);
            if one.origin() != other.origin() {
                assert!(!comparison.is_same_log(), "{case:?}");
            } else if let Some(common) = common_entries(one, other) {
                assert!(is_true(comparison, one, other, common), "{case:?}");
                let last_index = upload.epochs.last().last_index;
                let is_ahead = last_index > other.state.ancestry().epochs.last().last_index;
                let may_be_unknown = last_index == 0 || is_ahead || other.has_forgotten(one);
                assert!(comparison != Comparison::Unknown || may_be_unknown, "{case:?}");
            }
        }
    }
}

#[test]
fn a_fork_is_found_after_the_last_common_command() {
    let original = History::of(&[Write, Write, Elect, Write]);
    let rolled_back = History::of(&[Write, Elect, Write, Compact]);
    assert_eq!(original.compare(&rolled_back), Comparison::DivergesAt(5));
}

#[test]
fn a_state_from_before_timelines_is_unknown() {
    let current = History::of(&[Write]);
    assert_eq!(Ancestry::default().compare(current.state.ancestry()), Comparison::Unknown);
}

#[test]
fn a_copy_of_a_leaders_memory_shows_until_its_history_is_compacted() {
    let original = History::of(&[Write]);
    let copy = History::of(&[Branch, Write, Write]);
    assert_eq!(original.compare(&copy), Comparison::Prefix);
    assert!(copy.lacks_write_of(&original));
    assert!(!History::of(&[Branch, Write, Write, Compact]).lacks_write_of(&original));
}
