//! Predicts what writes will add to the memory of a store, so that an undo can check that first.

use alloc::collections::BTreeSet;

use crate::chain::Chain;
use crate::command::{Op, Put};
use crate::memory::{
    CHANGE_MEMORY_BYTES, DEADLINE_BYTES, FIRST_LEASE_KEY_BYTES, LEASE_KEY_BYTES, key_entry_bytes,
};
use crate::{
    ExpiresBy, Expiry, InlineValue, KeyVersion, Store, V2Event, Value, ValueAt, VersionFields,
};

/// What some writes add to the memory of a store, in bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct MemoryGrowth {
    /// To [`Store::live_memory_bytes`]. Negative if they delete more than they create.
    pub live_bytes: i64,
    /// To that and the history together, until a compaction. Each change counts with its
    /// average size.
    pub total_bytes: u64,
    /// Whether one of the writes is a put. A full memory never refuses deletions alone.
    pub has_put: bool,
}

impl core::ops::AddAssign for MemoryGrowth {
    fn add_assign(&mut self, other: Self) {
        self.live_bytes += other.live_bytes;
        self.total_bytes += other.total_bytes;
        self.has_put |= other.has_put;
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
                    let list_bytes = store.keys.get(key).map_or(0, Chain::push_bytes);
                    growth.total_bytes += list_bytes + CHANGE_MEMORY_BYTES;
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
        let added_bytes = match store.keys.get(&put.key) {
            Some(chain) => new_bytes - key_entry_bytes(&put.key) + chain.push_bytes(),
            None => new_bytes,
        };
        MemoryGrowth {
            live_bytes: new_bytes.cast_signed() - old_bytes.cast_signed(),
            total_bytes: added_bytes + CHANGE_MEMORY_BYTES,
            has_put: true,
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
