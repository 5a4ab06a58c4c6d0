//! What a command costs, from one walk over its operations.
//!
//! Every member applies a command under the store's lock, and one builds its whole response. With
//! nested txns, one request can have 100,000 ranges that cover the same keys. So a member computes
//! the cost before it proposes a command.

use alloc::vec::Vec;

use crate::command::{Compare, DeleteRange, Op, Operand, Put, Range, Sort, SortTarget, Txn};
use crate::{KeyEnd, KeyRange, Operation, Refusal, Revision, Row, Store};

/// Approximate overhead of each key in a response, in bytes.
const ROW_BYTES: u64 = 64;
/// Memory of each key in a response that is being built, beside its encoded bytes.
const ROW_MEMORY_BYTES: u64 = 320;
/// A v2 response has the previous value as JSON, in which a byte may take six. Twice this factor
/// covers that, and the store's copy.
const JSON_FACTOR: u64 = 4;
/// The steps of a txn with up to this many scans are not counted, to keep ordinary ones fast.
const UNMEASURED_SCANS: usize = 4;
/// Reading this many bytes of a value counts as one step.
const VALUE_BYTES_PER_STEP: usize = 256;

/// Limits on the work of one command.
#[derive(Clone, Copy, Debug)]
pub struct CostLimits {
    /// The approximate size of the response, in bytes.
    pub response_bytes: u64,
    /// Keys that its scans visit beyond one pass over the store, including deleted ones.
    pub steps: u64,
}

impl CostLimits {
    /// The limits for all clients.
    pub const DEFAULT: Self = Self { response_bytes: 256 << 20, steps: 4_000_000 };
}

/// What a command may need at most. Both branches of a txn count, but only the longer response.
///
/// The walk ends at the first limit that it exceeds, so the size may then be too low. That of a
/// short response may be too high.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    /// The approximate size of the response, in bytes.
    pub response_bytes: u64,
    /// The number of keys in it, at most.
    pub rows: u64,
    /// Whether it exceeds [`CostLimits::steps`].
    pub is_too_much_work: bool,
}

impl Cost {
    /// A response of up to this many bytes needs no reservation.
    pub const SHORT_BYTES: u64 = 16 << 10;

    /// The memory for the store's reply and its encoding together, in bytes.
    pub fn memory_bytes(&self) -> u64 {
        2 * self.response_bytes + ROW_MEMORY_BYTES * self.rows
    }
}

impl Store {
    /// The cost of a command in the current state.
    #[inline]
    pub fn cost(&self, operation: &Operation, limits: CostLimits) -> Cost {
        match operation {
            Operation::Txn(txn) => self.txn_cost(txn, limits),
            Operation::DeleteRange(delete) => {
                Walk::new(self, limits).run(|walk| walk.delete(delete))
            }
            Operation::Put(put) if put.prev_kv => Walk::new(self, limits).run(|walk| walk.put(put)),
            Operation::Tree(request) => {
                let previous = self.live_version(request.path.as_bytes());
                let value_bytes = previous.map_or(0, |version| version.value_len() as u64);
                // A refresh should not wait for memory. Its response is rendered once there is
                // some.
                let factor = if request.is_refresh() { 1 } else { JSON_FACTOR };
                Cost { response_bytes: factor * value_bytes, ..Cost::default() }
            }
            _ => Cost::default(),
        }
    }

    /// The cost of a txn in the current state.
    pub fn txn_cost(&self, txn: &Txn, limits: CostLimits) -> Cost {
        let mut walk = Walk::new(self, limits);
        walk.writes = Writes::of(txn);
        if walk.writes.scans == 0 {
            // Most txns read a few short values. Their bounds show that without a search.
            walk.uses_bounds = true;
            let bytes = walk.txn(txn);
            if bytes <= Cost::SHORT_BYTES.min(limits.response_bytes) {
                return walk.run(|_| bytes);
            }
            walk = Walk { writes: walk.writes, ..Walk::new(self, limits) };
        }
        walk.run(|walk| walk.txn(txn))
    }
}

/// The keys that one operation or comparison reads.
struct Access<'a> {
    range: &'a KeyRange,
    /// 0 or less for the latest.
    revision: i64,
    reads_values: bool,
}

impl<'a> Access<'a> {
    fn latest(range: &'a KeyRange, reads_values: bool) -> Self {
        Self { range, revision: 0, reads_values }
    }

    fn of_compare(compare: &'a Compare) -> Self {
        Self::latest(&compare.range, matches!(compare.operand, Operand::Value(_)))
    }

    fn of_range(request: &'a Range) -> Self {
        Self {
            revision: request.revision,
            ..Self::latest(&request.range, request.sort.target == SortTarget::Value)
        }
    }

    /// Looking up one key without its value is cheap, however large the store is.
    fn is_scan(&self) -> bool {
        self.reads_values || self.range.end != KeyEnd::Point
    }
}

struct Walk<'a> {
    store: &'a Store,
    limits: CostLimits,
    writes: Writes<'a>,
    steps: u64,
    /// The keys that were measured for any response.
    rows: u64,
    is_too_much_work: bool,
    is_response_too_long: bool,
    /// Whether it takes the longest value that a key may have, and not the actual one (MAP-5).
    uses_bounds: bool,
}

impl<'a> Walk<'a> {
    fn new(store: &'a Store, limits: CostLimits) -> Self {
        Self {
            store,
            limits,
            writes: Writes::default(),
            steps: 0,
            rows: 0,
            is_too_much_work: false,
            is_response_too_long: false,
            uses_bounds: false,
        }
    }

    /// `measure` returns the size of the response.
    fn run(mut self, measure: impl FnOnce(&mut Self) -> u64) -> Cost {
        let response_bytes = measure(&mut self);
        let rows = self.rows.min(response_bytes / ROW_BYTES);
        Cost { response_bytes, rows, is_too_much_work: self.is_too_much_work }
    }

    /// Whether the command will be refused. Its exact cost would take too long to compute.
    fn is_over(&self) -> bool {
        self.is_too_much_work || self.is_response_too_long
    }

    /// This and the next methods return the size of their response, in bytes.
    fn txn(&mut self, txn: &Txn) -> u64 {
        for compare in &txn.compare {
            self.access(&Access::of_compare(compare));
        }
        // The comparisons may have another result when the txn is applied.
        self.branch(&txn.success).max(self.branch(&txn.failure))
    }

    fn branch(&mut self, ops: &[Op]) -> u64 {
        let mut bytes = 0;
        for op in ops {
            if self.is_over() {
                break;
            }
            bytes += match op {
                Op::Put(put) => self.put(put),
                Op::Range(range) => self.range(range),
                Op::DeleteRange(delete) => self.delete(delete),
                Op::Txn(inner) => self.txn(inner),
            };
            self.is_response_too_long |= bytes > self.limits.response_bytes;
        }
        bytes
    }

    fn put(&mut self, put: &Put) -> u64 {
        let key = || KeyRange::point(put.key.clone());
        if put.ignore_value {
            self.scan(&Access::latest(&key(), true));
        }
        if !put.prev_kv {
            return 0;
        }
        self.rows_bytes(&key(), self.store.revision, 1, false)
    }

    fn delete(&mut self, delete: &DeleteRange) -> u64 {
        self.access(&Access::latest(&delete.range, false));
        if !delete.prev_kv || self.is_over() {
            return 0;
        }
        self.rows_bytes(&delete.range, self.store.revision, usize::MAX, false)
    }

    fn range(&mut self, request: &Range) -> u64 {
        self.access(&Access::of_range(request));
        // A refused range and a count return no keys.
        let Ok(revision) = self.store.resolve_revision(request.revision) else {
            return 0;
        };
        if request.count_only || self.is_over() {
            return 0;
        }
        let range = &request.range;
        let keys_only = request.keys_only;
        let limit = usize::try_from(request.limit).ok();
        let limit = limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        let filters = [request.min_mod, request.max_mod, request.min_create, request.max_create];
        let returns_first =
            request.sort == Sort::default() && filters == [0; 4] && !self.writes.has_deletion;
        let stored_bytes = if returns_first || limit == usize::MAX {
            self.rows_bytes(range, revision, limit, keys_only)
        } else {
            // Any rows may be returned, so assume the largest.
            let rows = self.store.scan(range, revision);
            let largest = rows.map(|row| row_bytes(&row, keys_only)).max();
            let all_bytes = self.rows_bytes(range, revision, usize::MAX, keys_only);
            all_bytes.min(largest.unwrap_or(0).saturating_mul(limit as u64))
        };
        let put_bytes = self.writes.bytes_in(range);
        self.rows += (put_bytes / ROW_BYTES).min(self.writes.puts.len() as u64);
        stored_bytes + put_bytes
    }

    fn rows_bytes(
        &mut self,
        range: &KeyRange,
        revision: Revision,
        limit: usize,
        keys_only: bool,
    ) -> u64 {
        if self.uses_bounds && range.end == KeyEnd::Point && revision == self.store.revision {
            self.rows += 1;
            let value_len = self.store.keys.max_value_len(&range.start);
            return ROW_BYTES + (range.start.len() + value_len) as u64;
        }
        let mut bytes = 0;
        for row in self.store.scan(range, revision).take(limit) {
            bytes += row_bytes(&row, keys_only);
            self.rows += 1;
            if bytes > self.limits.response_bytes {
                break;
            }
        }
        bytes
    }

    fn access(&mut self, access: &Access<'_>) {
        if access.is_scan() && !self.is_over() {
            self.scan(access);
        }
    }

    /// Adds the work that is not bounded by the size of the response.
    fn scan(&mut self, access: &Access<'_>) {
        if self.writes.scans <= UNMEASURED_SCANS {
            return;
        }
        let revision = match self.store.resolve_revision(access.revision) {
            Ok(revision) => revision,
            // It may exist when the txn is applied.
            Err(Refusal::Future { .. }) => self.store.revision,
            // Such a scan is not executed.
            Err(_) => return,
        };
        // The scan also visits the keys that the txn itself puts.
        let put_bytes = self.writes.bytes_in(access.range);
        self.steps += put_bytes / ROW_BYTES;
        // No value is read here: the index has their lengths.
        for (_, version) in self.store.visit(access.range, revision) {
            let value_bytes = match version {
                Some(version) if access.reads_values => version.value_len(),
                _ => 0,
            };
            self.steps += 1 + (value_bytes / VALUE_BYTES_PER_STEP) as u64;
        }
        // One pass over the whole store is always allowed: a single range may need that.
        let max_steps = self.limits.steps.saturating_add(self.store.keys.len() as u64);
        self.is_too_much_work |= self.steps > max_steps;
    }
}

pub(crate) fn row_bytes(row: &Row<'_>, keys_only: bool) -> u64 {
    let value_bytes = if keys_only { 0 } else { row.version.value_len() };
    ROW_BYTES + (row.key.len() + value_bytes) as u64
}

/// The writes of a txn, which its later ranges see.
#[derive(Default)]
struct Writes<'a> {
    /// Each has its key, and the bytes of the rows up to and including it, in key order.
    puts: Vec<(&'a [u8], u64)>,
    has_deletion: bool,
    /// The number of its operations and comparisons that are scans.
    scans: usize,
}

impl<'a> Writes<'a> {
    fn of(txn: &'a Txn) -> Self {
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
        let compares = txn.compare.iter().map(Access::of_compare);
        self.scans += compares.filter(Access::is_scan).count();
        for op in txn.success.iter().chain(&txn.failure) {
            match op {
                Op::Put(put) => {
                    let bytes = put.key.len() + put.value.bytes.len();
                    self.puts.push((&put.key[..], ROW_BYTES + bytes as u64));
                    self.scans += usize::from(put.ignore_value);
                }
                Op::Txn(inner) => self.add(inner),
                Op::DeleteRange(delete) => {
                    self.has_deletion = true;
                    self.scans += usize::from(delete.range.end != KeyEnd::Point);
                }
                Op::Range(range) => self.scans += usize::from(Access::of_range(range).is_scan()),
            }
        }
    }

    /// Approximate size of the rows that the puts add to a range, in bytes.
    fn bytes_in(&self, range: &KeyRange) -> u64 {
        // The puts are sorted by key, so those in the range are adjacent.
        let start = self.puts.partition_point(|(key, _)| *key < &range.start[..]);
        let count = self.puts[start..].partition_point(|(key, _)| range.contains(key));
        let bytes_before = |position: usize| self.puts[..position].last().map_or(0, |put| put.1);
        bytes_before(start + count) - bytes_before(start)
    }
}

#[cfg(test)]
mod tests;
