//! Lets a command wait for values that are not in memory, without blocking its thread.
//!
//! A read that fails in the middle of a command would leave the store half changed. So wherever a
//! command can pause, it names the values that it reads next ([`Values::must_wait`]): before it
//! begins, before each operation of a txn, and before each key of a deletion. These functions only
//! look, so the result never depends on them (SLICE-2). A value that they miss blocks the thread.

use alloc::vec::Vec;

use crate::command::{Op, Operand, Operation, Put, Txn};
use crate::{KeyRange, KeyVersion, Store, Values, tree};

impl Store {
    /// Whether a command must not begin yet, because it first reads values that are not in memory.
    pub fn must_wait(&self, operation: &Operation, values: &dyn Values) -> bool {
        match operation {
            Operation::Put(put) => self.put_must_wait(put, values),
            Operation::Txn(txn) => {
                let mut ranges = Vec::new();
                add_compared(txn, &mut ranges);
                let compared = ranges.into_iter().flat_map(|range| self.live_in(range));
                must_wait_for(compared.map(|(_, version)| version), values)
            }
            // The response has the previous value.
            Operation::Tree(request) if !matches!(request.op, tree::Op::Create { .. }) => {
                must_wait_for(self.live_version(request.path.as_bytes()), values)
            }
            _ => false,
        }
    }

    pub(super) fn put_must_wait(&self, put: &Put, values: &dyn Values) -> bool {
        put.prev_kv && must_wait_for(self.live_version(&put.key), values)
    }
}

/// Calls [`Values::must_wait`] with the values of these versions that are in the log, if any.
pub(super) fn must_wait_for<'a>(
    versions: impl IntoIterator<Item = &'a KeyVersion>,
    values: &dyn Values,
) -> bool {
    let mut needed = versions.into_iter().filter_map(KeyVersion::location).peekable();
    needed.peek().is_some() && values.must_wait(&mut needed)
}

/// Adds the ranges whose values a txn may compare, in either branch.
fn add_compared<'a>(txn: &'a Txn, ranges: &mut Vec<&'a KeyRange>) {
    for compare in &txn.compare {
        if matches!(compare.operand, Operand::Value(_)) {
            ranges.push(&compare.range);
        }
    }
    for op in txn.success.iter().chain(&txn.failure) {
        if let Op::Txn(inner) = op {
            add_compared(inner, ranges);
        }
    }
}
