//! Estimates the work of a txn. It runs under the store's lock, on every member if it writes.
//!
//! With nested txns, one request can have 100,000 ranges or comparisons that cover the same keys.

use alloc::borrow::Cow;
use alloc::vec::Vec;

use crate::command::{Op, Operand, SortTarget, Txn};
use crate::{KeyEnd, KeyRange, Refusal, Store};

/// Approximate overhead of each key in a response, in bytes.
pub(crate) const ROW_BYTES: u64 = 64;
/// A txn with up to this many scans is accepted, so that ordinary ones are not measured. In a
/// tenant, they must not read values.
const UNMEASURED_SCANS: usize = 4;
/// Reading this many bytes of a value counts as examining one key.
const VALUE_BYTES_PER_KEY: usize = 256;

/// An operation or comparison whose work is not bounded by the size of its response.
struct Scan<'a> {
    range: Cow<'a, KeyRange>,
    /// 0 or less for the latest.
    revision: i64,
    reads_values: bool,
}

impl Store {
    /// Whether a txn examines more than `max_keys` keys beyond the number of keys in the store.
    /// Both branches count, and so do deleted keys. Counting stops at the limit.
    pub fn exceeds_work(&self, txn: &Txn, max_keys: u64) -> bool {
        let mut scans = Vec::new();
        add_scans(txn, &mut scans);
        let is_trusted = self.tenant().is_none() || scans.iter().all(|scan| !scan.reads_values);
        if scans.len() <= UNMEASURED_SCANS && is_trusted {
            return false;
        }
        // One pass over the whole store is always allowed: a single range may need that.
        let limit = max_keys.saturating_add(self.keys.len() as u64);
        let (writes, mut keys) = (Writes::of(txn), 0);
        for scan in scans {
            let revision = match self.resolve_revision(scan.revision) {
                Ok(revision) => revision,
                // It may exist when the txn is applied.
                Err(Refusal::Future { .. }) => self.revision,
                // Such a scan is not executed.
                Err(_) => continue,
            };
            // The scan also visits the keys that the txn itself puts.
            keys += writes.bytes_in(&scan.range) / ROW_BYTES;
            // The keys are visited, but no value is read: the index has their lengths.
            for (_, version) in self.visit(&scan.range, revision) {
                let read = version.filter(|_| scan.reads_values);
                let value_bytes = read.map_or(0, |version| version.value.len());
                keys += 1 + (value_bytes / VALUE_BYTES_PER_KEY) as u64;
            }
            if keys > limit {
                return true;
            }
        }
        false
    }

    /// The bytes of values that a txn compares, sorts or keeps. Counting stops above `max`. Unlike
    /// [`Self::exceeds_work`], this is the same on all members.
    pub(crate) fn examined_bytes(&self, txn: &Txn, max: u64) -> u64 {
        let mut scans = Vec::new();
        add_scans(txn, &mut scans);
        scans.retain(|scan| scan.reads_values);
        let (writes, mut bytes) = (Writes::of(txn), 0);
        for scan in scans {
            if let (Ok(revision), true) = (self.resolve_revision(scan.revision), bytes <= max) {
                let rows = self.scan(&scan.range, revision);
                bytes += rows.map(|row| row.version.value.len() as u64).sum::<u64>();
                bytes += writes.bytes_in(&scan.range);
            }
        }
        bytes
    }
}

impl Txn {
    /// The most ranges that contain the same key, in both branches; single keys do not count. So in
    /// any state, the txn needs at most as many passes over the store.
    pub fn overlapping_ranges(&self) -> usize {
        let mut scans = Vec::new();
        add_scans(self, &mut scans);
        // At the same key, ends come before starts.
        let mut edges = Vec::new();
        for Scan { range, .. } in scans.iter().filter(|scan| !scan.range.is_empty()) {
            match &range.end {
                KeyEnd::Point => {}
                KeyEnd::Before(end) => edges.extend([(&range.start, true), (end, false)]),
                KeyEnd::Open => edges.push((&range.start, true)),
            }
        }
        edges.sort_unstable();
        let depths = edges.into_iter().scan(0, |depth, (_, is_start)| {
            *depth = if is_start { *depth + 1 } else { *depth - 1 };
            Some(*depth)
        });
        depths.max().unwrap_or(0)
    }
}

fn add_scans<'a>(txn: &'a Txn, scans: &mut Vec<Scan<'a>>) {
    let scan = |range: &'a KeyRange, revision, reads_values| {
        let scan = Scan {
            range: Cow::Borrowed(range),
            revision,
            reads_values,
        };
        // Looking up one key without its value is cheap, however large the store is.
        (reads_values || range.end != KeyEnd::Point).then_some(scan)
    };
    for compare in &txn.compare {
        let reads_values = matches!(compare.operand, Operand::Value(_));
        scans.extend(scan(&compare.range, 0, reads_values));
    }
    for op in txn.success.iter().chain(&txn.failure) {
        match op {
            Op::Range(range) => {
                let reads_values = range.sort.target == SortTarget::Value;
                scans.extend(scan(&range.range, range.revision, reads_values));
            }
            Op::DeleteRange(delete) => scans.extend(scan(&delete.range, 0, false)),
            Op::Txn(inner) => add_scans(inner, scans),
            Op::Put(put) if put.ignore_value => scans.push(Scan {
                range: Cow::Owned(KeyRange::point(put.key.clone())),
                revision: 0,
                reads_values: true,
            }),
            Op::Put(_) => {}
        }
    }
}

/// The writes of a txn, which its later ranges see.
#[derive(Default)]
pub(crate) struct Writes<'a> {
    /// Each has its key, and the bytes of the rows up to and including it, in key order.
    puts: Vec<(&'a [u8], u64)>,
    pub(crate) has_deletion: bool,
}

impl<'a> Writes<'a> {
    pub(crate) fn of(txn: &'a Txn) -> Self {
        let mut writes = Self::default();
        writes.add(txn);
        writes.puts.sort_unstable();
        // Running totals make the size of any range a difference of two entries.
        let mut total = 0;
        for (_, bytes) in &mut writes.puts {
            total += *bytes;
            *bytes = total;
        }
        writes
    }

    fn add(&mut self, txn: &'a Txn) {
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => {
                    let bytes = put.key.len() + put.value.bytes.len();
                    self.puts.push((&put.key[..], ROW_BYTES + bytes as u64));
                }
                Op::Txn(inner) => self.add(inner),
                Op::DeleteRange(_) => self.has_deletion = true,
                Op::Range(_) => {}
            }
        }
    }

    /// Approximate size of the rows that the puts add to a range, in bytes.
    pub(crate) fn bytes_in(&self, range: &KeyRange) -> u64 {
        // The puts are sorted by key, so those in the range are adjacent.
        let start = self
            .puts
            .partition_point(|(key, _)| *key < &range.start[..]);
        let count = self.puts[start..].partition_point(|(key, _)| range.contains(key));
        let bytes_before = |position: usize| self.puts[..position].last().map_or(0, |put| put.1);
        bytes_before(start + count) - bytes_before(start)
    }
}

#[cfg(test)]
mod tests {
    use alloc::boxed::Box;
    use alloc::{format, vec};

    use bytes::Bytes;

    use super::*;
    use crate::command::{Blob, Compare, DeleteRange, Put, Range, Relation};
    use crate::tree::tests::put;

    fn put_op(key: &'static str, value_bytes: usize) -> Op {
        Op::Put(Put {
            key: Bytes::from_static(key.as_bytes()),
            value: Blob::new(vec![0; value_bytes].into()),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    }

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_parts(start.into(), end.into())
    }

    fn txn(success: Vec<Op>) -> Txn {
        Txn {
            success,
            ..Txn::default()
        }
    }

    #[test]
    fn every_kind_of_scan_counts_beyond_one_pass_over_the_store() {
        let mut store = Store::default();
        for number in 0..100 {
            put(&mut store, &format!("/{number}"));
        }
        let compare = Compare {
            range: range("/", "0"),
            relation: Relation::Greater,
            operand: Operand::Version(0),
        };
        let comparing = Txn {
            compare: vec![compare],
            ..Txn::default()
        };
        let delete = DeleteRange {
            range: range("/", "0"),
            prev_kv: false,
        };
        for op in [
            Op::Range(Range::all(range("/", "0"))),
            Op::DeleteRange(delete),
            Op::Txn(Box::new(comparing)),
        ] {
            let exceeds = |count, max| store.exceeds_work(&txn(vec![op.clone(); count]), max);
            assert!(!exceeds(UNMEASURED_SCANS, 0));
            assert!(!exceeds(11, 1_000) && exceeds(12, 1_000) && exceeds(1_200, 1_000));
        }
        let point = Op::Range(Range::all(range("/1", "")));
        assert!(!store.exceeds_work(&txn(vec![point; 1_200]), 0));
    }

    #[test]
    fn ranges_see_the_puts_of_their_own_txn() {
        let mut ops = vec![put_op("c", 999), put_op("a", 999), put_op("b", 999)];
        ops.extend(vec![Op::Range(Range::all(range("b", "z"))); 100]);
        let (store, txn, row) = (Store::default(), txn(ops), ROW_BYTES + 1_000);
        let writes = Writes::of(&txn);
        let ranges = [("a", ""), ("b", "\0"), ("a", "c"), ("c", "a"), ("d", "")];
        let rows = ranges.map(|(start, end)| writes.bytes_in(&range(start, end)) / row);
        assert_eq!(rows, [1, 2, 2, 0, 0]);
        assert_eq!(store.txn_response_bytes(&txn, u64::MAX), 200 * row);
        assert!(store.exceeds_work(&txn, 100));
    }
}
