//! What a command costs, from one walk over its operations.
//!
//! Every member applies a command under the store's lock, and builds its whole response. With
//! nested txns, one request can have 100,000 ranges that cover the same keys. So a member computes
//! the cost before it proposes a command. The store of a tenant computes it again in `apply`,
//! because the proposer could not see the writes that were still in flight.
//!
//! COST-1: with [`CostLimits::COMMITTED`], the result does not depend on how far a member has
//!     purged. That result is part of the log's format: docs/formats/command.md.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use bytes::Bytes;

use crate::command::{Compare, DeleteRange, Op, Operand, Put, Range, Sort, SortTarget, Txn};
use crate::quota::{LEASE_MEMORY_BYTES, node_memory_bytes};
use crate::tenant::{Limit, MAX_READ_BYTES};
use crate::{KeyEnd, KeyRange, Operation, Refusal, Revision, Row, Store, auth, tree};

/// Approximate overhead of each key in a response, in bytes.
const ROW_BYTES: u64 = 64;
/// The steps of a txn with up to this many scans are not counted, to keep ordinary ones fast.
const UNMEASURED_SCANS: usize = 4;
/// Reading this many bytes of a value counts as one step.
const VALUE_BYTES_PER_STEP: usize = 256;
/// The minimum [`Cost::work`] of a range. It may have more keys by the time it is applied.
const RANGE_WORK: u64 = 500;
/// The [`Cost::work`] of a put, which also decodes, searches and allocates.
const PUT_WORK: u64 = 8;
/// The [`Cost::work`] of a key whose value is returned. That value may grow, too.
const RETURNED_KEY_WORK: u64 = 16;

/// Limits on the work of one command. `u64::MAX` means no limit.
#[derive(Clone, Copy, Debug)]
pub struct CostLimits {
    /// The approximate size of the response, in bytes.
    pub response_bytes: u64,
    /// Bytes of the values that it compares, sorts or keeps.
    pub examined_bytes: u64,
    /// Keys that its scans visit beyond one pass over the store, including deleted ones.
    pub steps: u64,
    /// Ranges that contain the same key. This bounds the passes over the store in any state.
    pub overlap: u64,
    /// The limit on [`Store::lease_checks`].
    pub lease_checks: u64,
    /// Whether keys are counted, and checked against the store's limits. That takes a lookup for
    /// each operation.
    pub counts_keys: bool,
}

impl CostLimits {
    /// For the operator, and all clients of the default store.
    pub const WIDE: Self = Self {
        response_bytes: 256 << 20,
        examined_bytes: u64::MAX,
        steps: 4_000_000,
        overlap: u64::MAX,
        lease_checks: u64::MAX,
        counts_keys: false,
    };

    /// For the clients of a tenant.
    pub const TENANT: Self = Self {
        response_bytes: 16 << 20,
        examined_bytes: 16 << 20,
        steps: 1 << 16,
        overlap: 8,
        lease_checks: 1 << 16,
        counts_keys: true,
    };

    /// What the store of a tenant enforces in `apply` (COST-1).
    pub(crate) const COMMITTED: Self = Self {
        response_bytes: MAX_READ_BYTES,
        examined_bytes: MAX_READ_BYTES,
        steps: u64::MAX,
        overlap: u64::MAX,
        lease_checks: u64::MAX,
        counts_keys: true,
    };
}

/// What a command may need at most. Both branches of a txn count, but only the longer response.
///
/// The walk ends at the first limit that it exceeds, so the other numbers may then be too low.
#[derive(Debug, Default)]
pub struct Cost {
    /// The approximate size of the response, in bytes. A single value does not count.
    pub response_bytes: u64,
    /// Whether it exceeds one of the [`CostLimits`], other than that on the response.
    pub is_too_much_work: bool,
    /// The number of its operations and comparisons.
    pub operations: u64,
    /// How long it delays other commands, in deleted keys; `u64::MAX` if that is unknown. This and
    /// the following fields need [`CostLimits::counts_keys`].
    pub work: u64,
    /// The memory of the keys, directories and leases that it creates, in bytes.
    pub memory_bytes: u64,
    pub(crate) new_keys: u64,
    /// The length of the longest new key.
    pub(crate) key_bytes: usize,
    pub(crate) new_leases: u64,
    /// Keys that it puts, deletes or examines.
    pub(crate) keys: u64,
    /// The most keys or v2 nodes that it causes to expire together.
    pub(crate) expiring_keys: u64,
}

impl Store {
    /// The cost of a command in the current state.
    pub fn cost(&self, operation: &Operation, limits: CostLimits) -> Cost {
        let mut walk = Walk::new(self, limits);
        match operation {
            Operation::Txn(txn) => return self.txn_cost(txn, limits),
            Operation::DeleteRange(delete) => walk.cost.response_bytes = walk.delete(delete),
            _ if !limits.counts_keys => {}
            Operation::Put(put) => walk.count_put(put),
            Operation::Tree(request) => walk.count_tree(request),
            Operation::LeaseGrant { .. } => {
                (walk.cost.new_leases, walk.cost.memory_bytes) = (1, LEASE_MEMORY_BYTES);
            }
            Operation::LeaseRevoke { id } => walk.cost.work = walk.lease_keys(*id),
            Operation::LeaseRenewBatch { ids } => walk.cost.work = ids.len() as u64,
            Operation::Auth(auth::Change::Login(_))
            | Operation::Compact { .. }
            | Operation::LeaseRenew { .. }
            | Operation::LeaseEnds { .. }
            | Operation::Alarm { .. }
            | Operation::Expire
            | Operation::Tick
            | Operation::Mirror(_)
            | Operation::Member { .. }
            | Operation::Tenant(_) => {}
            Operation::Auth(_) => walk.cost.work = u64::MAX,
        }
        walk.cost
    }

    pub(crate) fn txn_cost(&self, txn: &Txn, limits: CostLimits) -> Cost {
        let mut walk = Walk::new(self, limits);
        walk.writes = Writes::of(txn);
        walk.cost.response_bytes = walk.txn(txn);
        walk.cost.is_too_much_work |= overlap(walk.edges) > limits.overlap;
        walk.cost
    }

    /// The number of keys that exist.
    pub fn live_key_count(&self) -> u64 {
        self.keys_in(&KeyRange::from_parts([0].as_slice().into(), [0].as_slice().into()))
    }

    fn keys_in(&self, range: &KeyRange) -> u64 {
        self.count_keys(range, self.revision, usize::MAX).0
    }

    /// Whether `path` is a v2 directory with a TTL.
    pub(crate) fn is_expiring(&self, path: &[u8]) -> bool {
        let entry = self.dirs.get(path).and_then(|chain| chain.live());
        entry.is_some_and(|entry| entry.deadline.is_some())
    }

    /// The number of keys and v2 directories below `path`.
    pub(crate) fn nodes_below(&self, path: &[u8]) -> u64 {
        let range = auth::tree::below(path);
        let count = |bounds| self.dirs.count(bounds, self.revision, usize::MAX).0 as u64;
        self.keys_in(&range) + range.bounds().map_or(0, count)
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
    max_keys: u64,
    writes: Writes<'a>,
    cost: Cost,
    steps: u64,
    examined_bytes: u64,
    is_response_too_long: bool,
    /// The keys that are attached to each lease by the command.
    attached_keys: BTreeMap<i64, u64>,
    /// The bounds of the ranges, and whether each is a start.
    edges: Vec<(Bytes, bool)>,
}

impl<'a> Walk<'a> {
    fn new(store: &'a Store, limits: CostLimits) -> Self {
        Self {
            store,
            limits,
            max_keys: store.limits().max(Limit::KeysPerWrite),
            writes: Writes::default(),
            cost: Cost::default(),
            steps: 0,
            examined_bytes: 0,
            is_response_too_long: false,
            attached_keys: BTreeMap::new(),
            edges: Vec::new(),
        }
    }

    /// Whether the command will be refused. Its exact cost would take too long to compute.
    fn is_over(&self) -> bool {
        self.cost.is_too_much_work || self.is_response_too_long || self.cost.keys > self.max_keys
    }

    /// This and the next methods return the size of their response, in bytes.
    fn txn(&mut self, txn: &Txn) -> u64 {
        self.cost.operations += (txn.compare.len() + txn.success.len() + txn.failure.len()) as u64;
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
        if self.limits.counts_keys {
            self.count_put(put);
        }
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
        let revision = self.store.resolve_revision(request.revision).ok();
        let Some(revision) = revision.filter(|_| !request.count_only && !self.is_over()) else {
            return 0;
        };
        let (range, keys_only) = (&request.range, request.keys_only);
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
        stored_bytes + self.writes.bytes_in(range)
    }

    fn rows_bytes(
        &mut self,
        range: &KeyRange,
        revision: Revision,
        limit: usize,
        keys_only: bool,
    ) -> u64 {
        self.cost.work += RETURNED_KEY_WORK;
        let mut bytes = 0;
        for row in self.store.scan(range, revision).take(limit) {
            bytes += row_bytes(&row, keys_only);
            if bytes > self.limits.response_bytes {
                break;
            }
        }
        bytes
    }

    fn access(&mut self, access: &Access<'_>) {
        if self.limits.counts_keys && !self.is_over() {
            self.count_range(access);
        }
        if access.is_scan() && !self.is_over() {
            self.scan(access);
        }
    }

    fn count_range(&mut self, &Access { range, revision, .. }: &Access<'_>) {
        if range.end == KeyEnd::Point {
            self.cost.keys += 1;
            self.cost.work += 1;
            return;
        }
        let revision = self.store.resolve_revision(revision);
        let revision = revision.unwrap_or(self.store.revision);
        // At an earlier revision, counting visits the keys that were created or deleted since.
        let max_steps = usize::try_from(self.limits.steps).unwrap_or(usize::MAX);
        let (keys, rest) = self.store.count_keys(range, revision, max_steps);
        self.cost.is_too_much_work |= rest.is_some();
        // Searching an empty range is work, too.
        self.cost.keys += keys.max(1);
        self.cost.work += keys.max(RANGE_WORK);
        if !range.is_empty() {
            self.edges.push((range.start.clone(), true));
            if let KeyEnd::Before(end) = &range.end {
                self.edges.push((end.clone(), false));
            }
        }
    }

    /// Adds the work that is not bounded by the size of the response.
    fn scan(&mut self, access: &Access<'_>) {
        let counts_steps = self.writes.scans > UNMEASURED_SCANS && self.limits.steps < u64::MAX;
        let counts_bytes = access.reads_values && self.limits.examined_bytes < u64::MAX;
        if !counts_steps && !counts_bytes {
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
        self.examined_bytes += if access.reads_values { put_bytes } else { 0 };
        // No value is read here: the index has their lengths.
        for (_, version) in self.store.visit(access.range, revision) {
            let version = version.filter(|_| access.reads_values);
            let value_bytes = version.map_or(0, |version| version.value.len());
            self.steps += 1 + (value_bytes / VALUE_BYTES_PER_STEP) as u64;
            self.examined_bytes += value_bytes as u64;
        }
        // One pass over the whole store is always allowed: a single range may need that.
        let max_steps = self.limits.steps.saturating_add(self.store.keys.len() as u64);
        self.cost.is_too_much_work |=
            self.steps > max_steps || self.examined_bytes > self.limits.examined_bytes;
    }

    fn lease_keys(&self, id: i64) -> u64 {
        let lease = self.store.leases.get(&id);
        lease.map_or(0, |lease| lease.keys.len() as u64)
    }

    fn count_put(&mut self, put: &Put) {
        self.cost.keys += 1;
        self.cost.work += PUT_WORK;
        let previous = self.store.live_version(&put.key);
        if previous.is_none() {
            self.cost.new_keys += 1;
            self.cost.key_bytes = self.cost.key_bytes.max(put.key.len());
            self.count_node(&put.key);
        }
        if put.lease != 0 && previous.is_none_or(|version| version.expiry.lease() != put.lease) {
            let stored_keys = self.lease_keys(put.lease);
            let keys = self.attached_keys.entry(put.lease).or_insert(stored_keys);
            *keys += 1;
            self.cost.expiring_keys = self.cost.expiring_keys.max(*keys);
        }
    }

    fn count_tree(&mut self, request: &tree::Request) {
        let (store, path) = (self.store, request.path.as_bytes());
        let is_file = store.live_version(path).is_some();
        let (dir, write) = match &request.op {
            tree::Op::Create { dir, in_order: true, .. } => {
                return self.count_tree_node(&[path, b"/"].concat(), *dir);
            }
            tree::Op::Set { dir, write } | tree::Op::Create { dir, write, .. } => {
                if !is_file {
                    self.count_tree_node(path, *dir);
                }
                (*dir, write)
            }
            tree::Op::Update { write } => (!is_file, write),
            // v3 can write keys below a file, and a recursive deletion includes them.
            tree::Op::Delete { recursive, .. } if *recursive || !is_file => {
                self.cost.keys = if *recursive { store.nodes_below(path) } else { 0 };
                self.cost.work = self.cost.keys.max(RANGE_WORK);
                return;
            }
            tree::Op::CompareAndSwap { .. }
            | tree::Op::Delete { .. }
            | tree::Op::CompareAndDelete { .. } => return,
        };
        if dir && write.ttl_s.is_some() && !store.is_expiring(path) {
            self.cost.expiring_keys = self.cost.expiring_keys.max(store.nodes_below(path));
        }
    }

    /// Adds a new v2 node, and the missing directories above it.
    fn count_tree_node(&mut self, path: &[u8], is_dir: bool) {
        self.cost.new_keys = u64::from(!is_dir);
        self.count_node(path);
        for ancestor in tree::ancestors(path) {
            let chain = self.store.dirs.get(ancestor);
            if chain.and_then(|chain| chain.live()).is_none() {
                self.cost.memory_bytes += node_memory_bytes(ancestor);
            }
        }
    }

    /// Adds a new key or directory. Like a lease, a directory above it expires in one command.
    fn count_node(&mut self, path: &[u8]) {
        let store = self.store;
        self.cost.memory_bytes += node_memory_bytes(path);
        if store.deadlines.is_empty() && store.paused_deadlines.is_empty() {
            return;
        }
        let mut ancestors = tree::ancestors(path).take(tree::MAX_ELEMENTS);
        if let Some(topmost) = ancestors.find(|ancestor| store.is_expiring(ancestor)) {
            self.cost.expiring_keys = self.cost.expiring_keys.max(store.nodes_below(topmost) + 1);
        }
    }
}

/// The most ranges that contain the same key.
fn overlap(mut edges: Vec<(Bytes, bool)>) -> u64 {
    // At the same key, ends come before starts.
    edges.sort_unstable();
    let depths = edges.into_iter().scan(0, |depth, (_, is_start)| {
        *depth = if is_start { *depth + 1 } else { *depth - 1 };
        Some(*depth)
    });
    depths.max().unwrap_or(0)
}

fn row_bytes(row: &Row<'_>, keys_only: bool) -> u64 {
    let value_bytes = if keys_only { 0 } else { row.version.value.len() };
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
