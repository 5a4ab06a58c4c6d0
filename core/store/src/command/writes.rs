//! Detects keys that a txn writes twice.
//!
//! A request may have 250,000 operations, too many to compare each with every other. So deletes are
//! kept as disjoint intervals, and the keys of the smaller set are looked up in the larger one.
//!
//! Only one branch of a nested txn runs, so both may write the same key, but neither may write a
//! key of the parent. Two deletes may overlap.
//!
//! Source: docs/spec/v3-api.md §2.5.

use alloc::collections::BTreeSet;
use bytes::Bytes;

use super::Op;
use crate::{KeySet, Refusal};

/// The keys that a branch writes.
#[derive(Default)]
pub(super) struct Writes {
    puts: BTreeSet<Bytes>,
    deletes: KeySet,
}

impl Writes {
    /// Collects the writes of a branch and its nested txns.
    ///
    /// # Errors
    /// [`Refusal::DuplicateKey`] if a put overlaps another write.
    pub(super) fn of(branch: &[Op]) -> Result<Self, Refusal> {
        let mut all = Self::default();
        // Deletes first, so that a put conflicts with them wherever it is in the list.
        for op in branch {
            if let Op::DeleteRange(delete) = op {
                all.deletes.add(&delete.range);
            }
        }
        // Only one branch of a nested txn runs: compare each with the writes outside the txn, then
        // add both.
        for op in branch {
            if let Op::Txn(txn) = op {
                let then = Self::of(&txn.success)?;
                let otherwise = Self::of(&txn.failure)?;
                then.refuse_overlap(&all)?;
                otherwise.refuse_overlap(&all)?;
                all.join(then);
                all.join(otherwise);
            }
        }
        // Puts last, against everything collected so far. `insert` also detects two puts of one
        // key.
        for op in branch {
            if let Op::Put(put) = op
                && (all.deletes.contains(&put.key) || !all.puts.insert(put.key.clone()))
            {
                return Err(Refusal::DuplicateKey);
            }
        }
        Ok(all)
    }

    fn refuse_overlap(&self, beside: &Self) -> Result<(), Refusal> {
        // Two deletes may overlap, so they are not compared with each other.
        let repeated = !self.puts.is_disjoint(&beside.puts);
        if repeated || self.deletes.meets(&beside.puts) || beside.deletes.meets(&self.puts) {
            Err(Refusal::DuplicateKey)
        } else {
            Ok(())
        }
    }

    fn join(&mut self, mut other: Self) {
        // Move the smaller set into the larger, or deep nesting would copy the same keys at each
        // level.
        if self.puts.len() < other.puts.len() {
            core::mem::swap(&mut self.puts, &mut other.puts);
        }
        self.puts.extend(other.puts);
        self.deletes.join(other.deletes);
    }
}
