//! Transactions.
//!
//! TXN-1: all comparisons, nested ones too, are evaluated on the state before the txn's first
//! write.
//! TXN-2: all operations that will be performed are checked before the first write, so a refused
//! txn changes nothing.
//!
//! Source: docs/spec/v3-api.md §2.5.

use alloc::collections::VecDeque;
use alloc::collections::vec_deque::Iter;
use alloc::vec::Vec;
use bytes::Bytes;
use core::cmp::Ordering;
use core::mem;

use super::deletion::Deletion;
use super::reply_size::ReplySize;
use super::wait::must_wait_for;
use crate::command::{Compare, Op, Operand, Range, Relation, SortTarget, Txn};
use crate::read::prefetch_rows;
use crate::store::WriteBatch;
use crate::{
    Action, Key, KeyVersion, RangeReply, RangeRows, ReadError, Refusal, Reply, Revision, Store,
    TxnReply, V2Event, ValueError, Values,
};

/// Whether each txn, outer before inner, takes its success branch.
type Path = VecDeque<bool>;

/// A txn that was checked, and how far it is executed.
#[derive(Debug)]
pub(crate) struct RunningTxn {
    /// For the nested txns that have not begun.
    path: Path,
    branch: Branch,
    /// The txns around `branch`, outermost first.
    outer: Vec<Branch>,
    /// The operation of `branch` that has begun.
    deletion: Option<Deletion>,
}

/// The operations that are left of one txn, and the replies to the others.
#[derive(Debug)]
struct Branch {
    ops: VecDeque<Op>,
    succeeded: bool,
    responses: Vec<(Revision, Reply)>,
}

impl Branch {
    fn of(txn: Txn, path: &mut Path) -> Self {
        let succeeded = path.pop_front().expect("one step for each txn");
        let ops = if succeeded { txn.success } else { txn.failure };
        Self { responses: Vec::with_capacity(ops.len()), ops: ops.into(), succeeded }
    }
}

impl Store {
    pub(super) fn begin_txn(
        &self,
        txn: Txn,
        values: &dyn Values,
    ) -> Result<Result<RunningTxn, Refusal>, ValueError> {
        // Three passes: choose all branches (TXN-1), check their operations (TXN-2), then execute.
        // There is no rollback, so nothing may be refused in the last pass.
        let mut path = Path::new();
        self.choose(&txn, values, &mut path)?;
        if let Err(refusal) = self.check_path(&txn, &mut path.iter()) {
            return Ok(Err(refusal));
        }
        Ok(Ok(RunningTxn {
            branch: Branch::of(txn, &mut path),
            path,
            outer: Vec::new(),
            deletion: None,
        }))
    }

    /// Evaluates all comparisons and records the branch of each txn.
    fn choose(&self, txn: &Txn, values: &dyn Values, path: &mut Path) -> Result<(), ValueError> {
        let mut holds = true;
        for compare in &txn.compare {
            // After the first comparison that fails, no more values are read.
            holds = holds && self.holds(compare, values)?;
        }
        // The later passes visit the txns in the same order, and take the results from the front.
        path.push_back(holds);
        // Txns in the branch that is not taken are never evaluated.
        for op in txn.branch(holds) {
            if let Op::Txn(inner) = op {
                self.choose(inner, values, path)?;
            }
        }
        Ok(())
    }

    /// Checks the operations of the chosen branches.
    fn check_path(&self, txn: &Txn, path: &mut Iter<'_, bool>) -> Result<(), Refusal> {
        let holds = *path.next().expect("one step for each txn");
        for op in txn.branch(holds) {
            match op {
                Op::Range(range) => self.check_revision(range.revision)?,
                // The state before the txn is enough: `Txn::check` lets no other operation write
                // this key.
                Op::Put(put) => self.check_put(put)?,
                Op::DeleteRange(_) => {}
                Op::Txn(inner) => self.check_path(inner, path)?,
            }
        }
        Ok(())
    }

    /// In a txn, a negative revision may be compacted; outside, it means the latest.
    fn check_revision(&self, requested: i64) -> Result<(), Refusal> {
        if requested < 0 && requested < self.compacted {
            return Err(self.refuse_compacted(requested));
        }
        self.resolve_revision(requested).map(|_| ())
    }

    /// Returns `None` if a deletion has used up the budget, or an operation must wait for values.
    /// The next call continues it.
    pub(super) fn execute(
        &mut self,
        running: &mut RunningTxn,
        batch: &mut WriteBatch,
        size: &mut ReplySize,
        values: &dyn Values,
        budget: &mut usize,
    ) -> Result<Option<TxnReply>, ValueError> {
        loop {
            let reply = if let Some(deletion) = &mut running.deletion {
                let Some(reply) = self.delete_range(deletion, batch, size, values, budget)? else {
                    return Ok(None);
                };
                running.deletion = None;
                reply
            } else {
                match running.branch.ops.pop_front() {
                    Some(Op::Range(range)) => {
                        let Some(reply) = self.range_in_txn(&range, size, values)? else {
                            running.branch.ops.push_front(Op::Range(range));
                            return Ok(None);
                        };
                        Reply::Range(reply)
                    }
                    Some(Op::Put(put)) if self.put_must_wait(&put, values) => {
                        running.branch.ops.push_front(Op::Put(put));
                        return Ok(None);
                    }
                    Some(Op::Put(put)) => self.put(put, batch, size, values)?,
                    Some(Op::DeleteRange(delete)) => {
                        let v2_event = V2Event::visible(Action::Delete);
                        running.deletion = Some(Deletion::new(delete, v2_event));
                        continue;
                    }
                    Some(Op::Txn(inner)) => {
                        let inner = Branch::of(*inner, &mut running.path);
                        running.outer.push(mem::replace(&mut running.branch, inner));
                        continue;
                    }
                    None => {
                        let reply = TxnReply {
                            succeeded: running.branch.succeeded,
                            responses: mem::take(&mut running.branch.responses),
                        };
                        let Some(outer) = running.outer.pop() else {
                            assert!(running.path.is_empty(), "each txn took its own branch");
                            return Ok(Some(reply));
                        };
                        running.branch = outer;
                        Reply::Txn(reply)
                    }
                }
            };
            // A later range of this txn sees the write and returns its revision.
            self.finish(batch);
            running.branch.responses.push((self.revision, reply));
        }
    }

    /// Returns `None` if it must wait for values.
    fn range_in_txn(
        &self,
        range: &Range,
        size: &mut ReplySize,
        values: &dyn Values,
    ) -> Result<Option<RangeReply>, ValueError> {
        if size.is_refused() {
            return Ok(Some(RangeReply::default()));
        }
        // Sorting reads the values of all rows, also of those beyond the limit.
        let sorts_values = range.sort.target == SortTarget::Value && !range.count_only;
        if sorts_values {
            let revision = self.resolve_revision(range.revision).expect("TXN-2");
            let versions = self.scan(&range.range, revision).map(|row| row.version);
            if must_wait_for(versions.filter(|version| range.admits(version)), values) {
                return Ok(None);
            }
        }
        let result = match self.range(range, values) {
            Ok(result) => result,
            Err(ReadError::Value(error)) => return Err(error),
            // `check_path` has accepted this range's revision.
            Err(ReadError::Refused(refusal)) => unreachable!("TXN-2: {refusal}"),
        };
        let versions = result.rows.iter().map(|row| row.version);
        if !sorts_values && !range.keys_only && must_wait_for(versions, values) {
            return Ok(None);
        }
        if !size.admits_rows(&result.rows, range.keys_only, values) {
            return Ok(Some(RangeReply::default()));
        }
        Self::with_values(&result, range, values).map(Some)
    }

    /// A range with its values.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn range_reply(&self, range: &Range, values: &dyn Values) -> Result<RangeReply, ReadError> {
        let result = self.range(range, values)?;
        Ok(Self::with_values(&result, range, values)?)
    }

    fn with_values(
        result: &RangeRows<'_>,
        range: &Range,
        values: &dyn Values,
    ) -> Result<RangeReply, ValueError> {
        let mut kvs = Vec::with_capacity(result.rows.len());
        for row in &result.rows {
            let mut kv = Self::without_value(row.key, row.version);
            if !range.keys_only {
                let value = row.version.read(row.key, values);
                let value = value.inspect_err(|_| prefetch_rows(&result.rows, values))?;
                kv.value = Bytes::from(value.into_owned());
            }
            kvs.push(kv);
        }
        Ok(RangeReply { kvs, more: result.more, count: result.count })
    }

    /// Executes a read-only txn, which needs no log entry.
    ///
    /// # Errors
    /// As [`Store::range`].
    pub fn read_txn(&self, txn: &Txn, values: &dyn Values) -> Result<TxnReply, ReadError> {
        self.check_complete().map_err(Refusal::Mirror)?;
        // The same three passes as for a write, so that both give the same result.
        let mut path = Path::new();
        self.choose(txn, values, &mut path)?;
        self.check_path(txn, &mut path.iter())?;
        let reply = self.read_path(txn, &mut path, values)?;
        assert!(path.is_empty(), "each txn took its own branch");
        Ok(reply)
    }

    fn read_path(
        &self,
        txn: &Txn,
        path: &mut Path,
        values: &dyn Values,
    ) -> Result<TxnReply, ReadError> {
        let succeeded = path.pop_front().expect("one step for each txn");
        let mut responses = Vec::new();
        for op in txn.branch(succeeded) {
            let reply = match op {
                Op::Range(range) => Reply::Range(self.range_reply(range, values)?),
                Op::Txn(inner) => Reply::Txn(self.read_path(inner, path, values)?),
                Op::Put(_) | Op::DeleteRange(_) => unreachable!("only reads come here"),
            };
            responses.push((self.revision, reply));
        }
        Ok(TxnReply { succeeded, responses })
    }

    fn holds(&self, compare: &Compare, values: &dyn Values) -> Result<bool, ValueError> {
        let mut found = false;
        let mut rows = self.live_in(&compare.range);
        while let Some((key, version)) = rows.next() {
            found = true;
            let holds = compare.holds_for(Some((key, version)), values);
            let next = rows.by_ref().map(|(_, version)| version);
            if !holds.inspect_err(|_| crate::prefetch(next, values))? {
                return Ok(false);
            }
        }
        if found {
            return Ok(true);
        }
        // An empty range is compared like one missing key.
        compare.holds_for(None, values)
    }
}

impl Txn {
    /// The operations to run, given whether the comparisons hold.
    pub fn branch(&self, holds: bool) -> &[Op] {
        if holds { &self.success } else { &self.failure }
    }

    /// Whether neither branch writes.
    pub fn only_reads(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::DeleteRange(_) => false,
            Op::Txn(inner) => inner.only_reads(),
        })
    }
}

impl Compare {
    /// For a missing key, numbers compare as 0 and value comparisons fail.
    fn holds_for(
        &self,
        found: Option<(&Key, &KeyVersion)>,
        values: &dyn Values,
    ) -> Result<bool, ValueError> {
        let number = |of: fn(&KeyVersion) -> i64| found.map_or(0, |(_, version)| of(version));
        let ordering = match &self.operand {
            Operand::Version(operand) => number(|version| version.count() as i64).cmp(operand),
            Operand::Create(operand) => number(|version| version.create().to_wire()).cmp(operand),
            Operand::Mod(operand) => number(|version| version.revision().to_wire()).cmp(operand),
            Operand::Lease(operand) => number(|version| version.expiry().lease()).cmp(operand),
            Operand::Value(operand) => {
                let Some((key, version)) = found else {
                    return Ok(false);
                };
                version.read(key, values)?.as_ref().cmp(&operand[..])
            }
        };
        Ok(match self.relation {
            Relation::Equal => ordering == Ordering::Equal,
            Relation::Greater => ordering == Ordering::Greater,
            Relation::Less => ordering == Ordering::Less,
            Relation::NotEqual => ordering != Ordering::Equal,
        })
    }
}
