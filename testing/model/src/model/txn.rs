//! Transactions and ranges.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::command::{Compare, Op, Operand, Range, Relation, SortTarget, Txn};
use quorate_store::{KeyValue, RangeReply, Refusal, Reply, Revision, TxnReply};

use super::apply::Apply;
use super::records::contains;
use super::{File, Model, Name, key_value};

impl Apply<'_> {
    /// Checks the operations that a transaction will perform, before its first write.
    pub(super) fn check_txn(&self, txn: &Txn) -> Result<(), Refusal> {
        let holds = txn.compare.iter().all(|compare| holds(compare, &self.model.files));
        for op in txn.branch(holds) {
            match op {
                // In a transaction, a negative revision counts as compacted.
                Op::Range(range) if range.revision < 0 && range.revision < self.model.compacted => {
                    let (requested, oldest) = (range.revision, Revision::new(self.model.oldest()));
                    return Err(Refusal::Compacted { requested, oldest });
                }
                Op::Range(range) => self.model.check_revision(range.revision)?,
                Op::Put(put) => self.check_put(put)?,
                Op::DeleteRange(_) => {}
                Op::Txn(inner) => self.check_txn(inner)?,
            }
        }
        Ok(())
    }

    /// Performs a transaction. Its comparisons, also those of nested transactions, use the keys
    /// `before` it.
    pub(super) fn txn(&mut self, txn: &Txn, before: &BTreeMap<Name, File>) -> TxnReply {
        let succeeded = txn.compare.iter().all(|compare| holds(compare, before));
        let mut responses = Vec::new();
        for op in txn.branch(succeeded) {
            let reply = match op {
                Op::Range(range) => Reply::Range(self.model.range(range).expect("it was checked")),
                Op::Put(put) => self.put(put),
                Op::DeleteRange(delete) => self.delete_range(delete),
                Op::Txn(inner) => Reply::Txn(self.txn(inner, before)),
            };
            responses.push((self.header_revision(), reply));
        }
        TxnReply { succeeded, responses }
    }
}

impl Model {
    fn check_revision(&self, requested: i64) -> Result<(), Refusal> {
        self.check_future(requested)?;
        if requested > 0 && requested < self.compacted {
            let oldest = Revision::new(self.oldest());
            return Err(Refusal::Compacted { requested, oldest });
        }
        Ok(())
    }

    /// Returns the expected response to a range request.
    ///
    /// # Errors
    /// If the revision is compacted or in the future.
    pub fn range(&self, request: &Range) -> Result<RangeReply, Refusal> {
        self.check_revision(request.revision)?;
        let files = match u64::try_from(request.revision) {
            Ok(revision @ 1..) => self.files_at(revision),
            _ => self.files.iter().map(|(key, file)| (&key[..], file)).collect(),
        };
        let mut found: Vec<(&[u8], &File)> = files.into_iter().collect();
        found.retain(|(key, _)| contains(&request.range, key));
        let count = found.len() as u64;
        let within = |number: u64, min: i64, max: i64| {
            let number = number as i64;
            (min == 0 || min <= number) && (max == 0 || number <= max)
        };
        found.retain(|(_, file)| within(file.modified, request.min_mod, request.max_mod));
        found.retain(|(_, file)| within(file.create, request.min_create, request.max_create));
        found.sort_by(|(left_key, left), (right_key, right)| {
            let ordering = match request.sort.target {
                SortTarget::Key => left_key.cmp(right_key),
                SortTarget::Version => left.version.cmp(&right.version),
                SortTarget::Create => left.create.cmp(&right.create),
                SortTarget::Mod => left.modified.cmp(&right.modified),
                SortTarget::Value => left.value.cmp(&right.value),
            };
            if request.sort.descending { ordering.reverse() } else { ordering }
        });
        if request.count_only {
            found.clear();
        }
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let more = limit.is_some_and(|limit| found.len() > limit);
        found.truncate(limit.unwrap_or(usize::MAX));
        let kvs = found.into_iter().map(|(key, file)| {
            let kv = key_value(key, file);
            let value = if request.keys_only { Bytes::new() } else { kv.value };
            KeyValue { value, ..kv }
        });
        Ok(RangeReply { kvs: kvs.collect(), more, count })
    }
}

/// Whether a comparison is true for every key in its range, or for a missing key if the range is
/// empty.
fn holds(compare: &Compare, files: &BTreeMap<Name, File>) -> bool {
    let found = files.iter().filter(|(key, _)| contains(&compare.range, key));
    let found: Vec<&File> = found.map(|(_, file)| file).collect();
    match &found[..] {
        [] => holds_for(compare, None),
        found => found.iter().all(|file| holds_for(compare, Some(file))),
    }
}

fn holds_for(compare: &Compare, file: Option<&File>) -> bool {
    let number = |of: fn(&File) -> u64| file.map_or(0, of) as i64;
    let order = match &compare.operand {
        Operand::Version(expected) => number(|file| file.version).cmp(expected),
        Operand::Create(expected) => number(|file| file.create).cmp(expected),
        Operand::Mod(expected) => number(|file| file.modified).cmp(expected),
        Operand::Lease(expected) => file.map_or(0, |file| file.lease).cmp(expected),
        Operand::Value(expected) => match file {
            Some(file) => file.value.cmp(expected),
            None => return false,
        },
    };
    match compare.relation {
        Relation::Equal => order.is_eq(),
        Relation::Greater => order.is_gt(),
        Relation::Less => order.is_lt(),
        Relation::NotEqual => order.is_ne(),
    }
}
