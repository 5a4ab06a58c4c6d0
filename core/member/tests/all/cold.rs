//! Commands that need values which are not in memory.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_log::EntryAt;
use quorate_member::{Applied, Committed, Recipients, StateMachine};
use quorate_store::command::{
    Blob, Compare, DeleteRange, Op, Operand, Operation, Proposal, Put, Range, Relation, RequestId,
    SortTarget, Txn,
};
use quorate_store::{
    BytesError, ClusterTime, KeyRange, MemberChange, UnixMs, ValueAt, Values, tree,
};

const VALUE: &[u8] = b"too long to be kept in the index";

/// A log with one entry in each segment. A value is in memory once a command has waited for it.
#[derive(Default)]
struct ColdLog {
    entries: Vec<Bytes>,
    loaded: RefCell<BTreeSet<ValueAt>>,
    blocking_reads: Cell<usize>,
}

impl Values for ColdLog {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        if !self.loaded.borrow().contains(at) {
            self.blocking_reads.set(self.blocking_reads.get() + 1);
        }
        let entry = &self.entries[at.segment as usize - 1];
        Ok(entry[at.offset as usize..][..at.len as usize].into())
    }

    fn prefetch(&self, at: &ValueAt) {
        self.loaded.borrow_mut().insert(*at);
    }

    fn must_wait(&self, needed: &mut dyn Iterator<Item = ValueAt>) -> bool {
        let mut loaded = self.loaded.borrow_mut();
        let before = loaded.len();
        loaded.extend(needed);
        loaded.len() > before
    }
}

impl ColdLog {
    fn append(&mut self, operation: &Operation) -> Vec<Committed> {
        let proposal = Proposal::new(RequestId::default(), UnixMs(0), operation);
        let data = proposal.stamp(ClusterTime(0));
        self.entries.push(data.clone());
        let (segment, offset) = (self.entries.len() as u32, 0);
        vec![Committed {
            index: segment.into(),
            term: 1,
            data,
            location: Some(EntryAt { segment, offset }),
        }]
    }

    fn apply(&self, state: &mut StateMachine, batch: Vec<Committed>, max_keys: usize) -> Applied {
        let applied = state.apply_slice(batch, self, max_keys, Recipients::All);
        applied.expect("the log is intact")
    }
}

fn put(key: &'static str) -> Put {
    Put {
        key: key.into(),
        value: Blob::new(Bytes::from_static(VALUE)),
        lease: 0,
        prev_kv: true,
        ignore_value: false,
        ignore_lease: false,
    }
}

fn three_keys() -> (StateMachine, ColdLog) {
    let (mut state, mut log) = (StateMachine::default(), ColdLog::default());
    for key in ["/a", "/b", "/c"] {
        let batch = log.append(&Operation::Put(put(key)));
        log.apply(&mut state, batch, 1);
    }
    (state, log)
}

/// One operation for each way to read a value.
fn reading_operations() -> Vec<Operation> {
    let keys = || KeyRange::from_parts("/a".into(), "/d".into());
    let txn = |compare, success| Txn { compare, success, failure: Vec::new(), undo: None };
    let after_a_write = |op| Operation::Txn(Box::new(txn(vec![], vec![Op::Put(put("/x")), op])));
    let compare = Compare {
        range: keys(),
        relation: Relation::Equal,
        operand: Operand::Value(Bytes::from_static(VALUE)),
    };
    let delete = DeleteRange { range: keys(), prev_kv: true };
    let mut by_value = Range::all(keys());
    (by_value.sort.target, by_value.limit) = (SortTarget::Value, 1);
    vec![
        Operation::Put(put("/a")),
        Operation::DeleteRange(delete.clone()),
        after_a_write(Op::Put(put("/a"))),
        after_a_write(Op::DeleteRange(delete)),
        after_a_write(Op::Range(Range::all(keys()))),
        after_a_write(Op::Range(by_value)),
        after_a_write(Op::Txn(Box::new(txn(vec![compare], vec![])))),
        Operation::Tree(tree::Request {
            path: tree::Path::parse("/a".into()).expect("a path"),
            op: tree::Op::Delete { dir: false, recursive: false },
        }),
    ]
}

/// APPLY-4
#[test]
fn a_command_pauses_for_its_values_and_has_the_same_result() {
    for operation in reading_operations() {
        let (mut state, mut log) = three_keys();
        let (before, batch) = (state.state().digest(), log.append(&operation));
        let mut applied = log.apply(&mut state, batch.clone(), usize::MAX);
        assert!(applied.notice.is_paused, "{operation:?}");
        while applied.notice.is_paused {
            // A turn during the load changes nothing.
            assert!(log.apply(&mut state, Vec::new(), 0).notice.is_paused);
            assert_eq!(state.state().digest(), before);
            applied = log.apply(&mut state, Vec::new(), usize::MAX);
        }
        assert_eq!(log.blocking_reads.get(), 0, "{operation:?}");

        // The values are in memory now.
        let (mut warm, _) = three_keys();
        let expected = log.apply(&mut warm, batch, usize::MAX);
        assert_eq!(applied.outcomes, expected.outcomes);
        assert_eq!(state.state().digest(), warm.state().digest());
    }
}

#[test]
fn a_deletion_waits_for_many_values_at_once() {
    let (mut state, mut log) = (StateMachine::default(), ColdLog::default());
    for number in 0..2_500 {
        let key = format!("/{number}").into();
        let batch = log.append(&Operation::Put(Put { key, ..put("") }));
        log.apply(&mut state, batch, 1);
    }
    let mut batch = log.append(&Operation::DeleteRange(DeleteRange {
        range: KeyRange::from_parts("/".into(), "0".into()),
        prev_kv: true,
    }));
    for loaded_count in [1_024, 2_048, 2_500] {
        let applied = log.apply(&mut state, std::mem::take(&mut batch), usize::MAX);
        assert!(applied.notice.is_paused);
        assert_eq!(log.loaded.borrow().len(), loaded_count);
    }
    assert!(!log.apply(&mut state, batch, usize::MAX).notice.is_paused);
    assert_eq!(log.blocking_reads.get(), 0);
}

/// APPLY-1
#[test]
fn a_change_of_the_members_does_not_wait_for_values() {
    let (mut state, mut log) = three_keys();
    for key in ["/a", "/b"] {
        let batch = log.append(&Operation::Put(put(key)));
        assert_eq!(log.apply(&mut state, batch, 1).notice.index, 3);
    }
    let (id, change) = (1, MemberChange::Remove);
    let batch = log.append(&Operation::Member { id, change });
    assert_eq!(log.apply(&mut state, batch, 0).notice.index, 6);
}
