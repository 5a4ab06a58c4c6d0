//! What the parts of the state take in memory, and what further writes will add.
//!
//! Lists count their capacity. An entry of a map counts its usual share of a node, which is between
//! half full and full. `apply` never reads these figures, so they may differ between builds.
//!
//! FOOTPRINT-1: each part of the state counts what it has allocated, within a fifth. That also
//!     holds after a restart, and after most of the part was deleted and purged.

use alloc::collections::{BTreeSet, VecDeque};

pub(crate) use crate::allocation::allocation_bytes;
use crate::command::{Op, Put};
use crate::{
    DirVersion, ExpiresBy, Expiry, InlineValue, KeyVersion, Store, V2Event, Value, ValueAt,
    VersionFields,
};

/// A key's name, and its share of a block of the key map, without its bytes and its version.
const KEY_BYTES: u64 = 36;
/// The place of a key's newest version in that block, or that of the first older one in its list.
const VERSION_BYTES: u64 = 48;
/// The same for a directory.
const DIR_VERSION_BYTES: u64 = 68;
/// Approximate memory of a version's entry in the list of changes, in bytes.
pub const CHANGE_MEMORY_BYTES: u64 = 13;
/// A lease, and its entry in the list that walks share.
pub(crate) const LEASE_BYTES: u64 = 144;
/// The timer that a member keeps for each lease, in bytes. The store counts it with the lease.
pub const LEASE_TIMER_MEMORY_BYTES: u64 = 144;
/// The first key of a lease allocates a node for eleven.
const FIRST_LEASE_KEY_BYTES: u64 = 112;
const LEASE_KEY_BYTES: u64 = 18;
/// An entry in the queue of v2 deadlines.
pub(crate) const DEADLINE_BYTES: u64 = 48;
/// An alarm.
pub(crate) const ALARM_BYTES: u64 = 36;

impl KeyVersion {
    /// The approximate memory that this version takes without its key and its change, in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> u64 {
        VERSION_BYTES + self.boxed_bytes()
    }

    /// The part of that which is allocated separately.
    #[inline]
    pub(crate) fn boxed_bytes(&self) -> u64 {
        if !self.needs_box() {
            return 0;
        }
        let expiry_bytes = self.expiry().ends().map_or(0, |_| size_of::<ExpiresBy>());
        allocation_bytes(size_of::<VersionFields>()) + allocation_bytes(expiry_bytes)
    }
}

impl DirVersion {
    /// As [`KeyVersion::boxed_bytes`].
    pub(crate) fn boxed_bytes(&self) -> u64 {
        allocation_bytes(self.deadline.as_deref().map_or(0, size_of_val))
    }
}

/// Approximate memory of a key without its versions, which share it, in bytes.
#[inline]
pub fn key_memory_bytes(key: &[u8]) -> u64 {
    KEY_BYTES + key.len() as u64
}

/// A key with the place of its newest version.
#[inline]
pub(crate) fn key_entry_bytes(key: &[u8]) -> u64 {
    key_memory_bytes(key) + VERSION_BYTES
}

/// The same for a directory.
pub(crate) fn dir_entry_bytes(path: &[u8]) -> u64 {
    key_memory_bytes(path) + DIR_VERSION_BYTES
}

/// What a key adds to a lease that has `other_keys`.
pub(crate) fn lease_key_bytes(other_keys: usize) -> u64 {
    if other_keys == 0 { FIRST_LEASE_KEY_BYTES } else { LEASE_KEY_BYTES }
}

/// The memory of a queue, with its unused capacity.
pub(crate) fn queue_bytes<T>(queue: &VecDeque<T>) -> u64 {
    (queue.capacity() * size_of::<T>()) as u64
}

/// Frees the capacity of a queue that has become much shorter.
#[inline]
pub(crate) fn shrink_queue<T>(queue: &mut VecDeque<T>) {
    if queue.len() < queue.capacity() / 4 {
        reallocate(queue);
    }
}

/// A new allocation, because allocators often free nothing when one shrinks.
#[cold]
fn reallocate<T>(queue: &mut VecDeque<T>) {
    let mut fitting = VecDeque::with_capacity(2 * queue.len());
    fitting.append(queue);
    *queue = fitting;
}

/// What some writes add to the memory of a store, in bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MemoryGrowth {
    /// To [`Store::live_memory_bytes`]. Negative if they delete more than they create.
    pub live_bytes: i64,
    /// To that and the history together, until a compaction.
    pub total_bytes: u64,
}

impl core::ops::AddAssign for MemoryGrowth {
    fn add_assign(&mut self, other: Self) {
        self.live_bytes += other.live_bytes;
        self.total_bytes += other.total_bytes;
    }
}

/// Predicts the growth from operations that have no keys in common, and are not applied yet.
#[derive(Debug, Default)]
pub struct MemoryForecast {
    /// The leases without keys to which earlier operations attach one.
    filled_leases: BTreeSet<i64>,
}

impl MemoryForecast {
    /// The growth from the next operation. Of a txn, it predicts the branch for success.
    pub fn add(&mut self, store: &Store, operation: &Op) -> MemoryGrowth {
        let mut growth = MemoryGrowth::default();
        match operation {
            Op::Put(put) => growth = self.add_put(store, put),
            Op::DeleteRange(delete) => {
                for (key, version) in store.live_in(&delete.range) {
                    growth.live_bytes -= live_bytes(key, version).cast_signed();
                    growth.total_bytes += VERSION_BYTES + CHANGE_MEMORY_BYTES;
                }
            }
            Op::Txn(txn) => txn.success.iter().for_each(|inner| growth += self.add(store, inner)),
            Op::Range(_) => {}
        }
        growth
    }

    fn add_put(&mut self, store: &Store, put: &Put) -> MemoryGrowth {
        let previous = store.live_version(&put.key);
        let version = version_of(store, put, previous);
        let mut new_bytes = live_bytes(&put.key, &version);
        let is_lease_empty =
            store.leases.get(&put.lease).is_some_and(|lease| lease.keys.is_empty());
        if is_lease_empty && self.filled_leases.insert(put.lease) {
            new_bytes += FIRST_LEASE_KEY_BYTES - LEASE_KEY_BYTES;
        }
        let old_bytes = previous.map_or(0, |previous| live_bytes(&put.key, previous));
        // A deleted key keeps its entry until its tombstone is purged.
        let has_entry = store.keys.get(&put.key).is_some();
        let shared_bytes = if has_entry { key_memory_bytes(&put.key) } else { 0 };
        MemoryGrowth {
            live_bytes: new_bytes.cast_signed() - old_bytes.cast_signed(),
            total_bytes: new_bytes - shared_bytes + CHANGE_MEMORY_BYTES,
        }
    }
}

/// A version that takes as much memory as the one that `put` writes.
fn version_of(store: &Store, put: &Put, previous: Option<&KeyVersion>) -> KeyVersion {
    let bytes = &put.value.bytes;
    let at = ValueAt { segment: 0, offset: 0, len: bytes.len() as u32, crc: 0 };
    let mut fields = VersionFields {
        revision: store.revision,
        create: store.revision,
        count: 1,
        sub: 0,
        v2_event: V2Event::of_count(1),
        value: InlineValue::new(bytes).map_or(Value::Logged(at), Value::Inline),
        expiry: Expiry::from_lease(put.lease),
    };
    if let Some(previous) = previous {
        if put.ignore_value {
            fields.value = previous.value().into_owned();
        }
        if put.ignore_lease {
            fields.expiry = previous.expiry().clone();
        }
    }
    fields.into()
}

/// A live key, with its entry in a lease or among the deadlines.
fn live_bytes(key: &[u8], version: &KeyVersion) -> u64 {
    let index_bytes = match version.expiry().ends() {
        None => 0,
        Some(ExpiresBy::Lease(_)) => LEASE_KEY_BYTES,
        Some(ExpiresBy::Deadline(_)) => DEADLINE_BYTES,
    };
    key_entry_bytes(key) + version.boxed_bytes() + index_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocations_are_rounded_up_to_a_size_class() {
        let sizes = [0, 1, 16, 24, 64, 65, 128, 129, 256, 257, 1_000].map(allocation_bytes);
        assert_eq!(sizes, [0, 16, 16, 32, 64, 80, 128, 160, 256, 320, 1_024]);
    }
}
