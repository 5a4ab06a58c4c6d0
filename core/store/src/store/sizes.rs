//! The size of the store in the quota and in memory.

use alloc::collections::BTreeSet;

use super::Store;
use crate::memory::{ALARM_BYTES, DEADLINE_BYTES, LEASE_BYTES, LEASE_TIMER_MEMORY_BYTES};
use crate::{Key, KeyVersion, Revision};

impl Store {
    /// Bytes that count against the quota: 36 + key + value for each stored version of a key or
    /// directory, 28 for each lease, and the size of users and roles. etcd's database needs at
    /// least as many for the same versions and leases.
    pub fn live_bytes(&self) -> u64 {
        self.live_bytes + self.auth.bytes()
    }

    /// What [`Self::live_bytes`] will be once the compacted versions are purged. Until then, it is
    /// an estimate: it omits the tombstones of the oldest revision, and may include a few compacted
    /// versions.
    pub fn live_bytes_after_purge(&self) -> u64 {
        if self.is_purged() {
            return self.live_bytes();
        }
        self.live_bytes_after_compaction(self.oldest())
    }

    /// The same estimate for a compaction at `revision`.
    pub fn live_bytes_after_compaction(&self, revision: Revision) -> u64 {
        self.live_bytes() - self.obsolete.bytes_up_to(revision)
    }

    /// Approximate memory of the live keys and directories, leases and users, in bytes. No
    /// compaction frees it.
    pub fn live_memory_bytes(&self) -> u64 {
        let lease_bytes = self.leases.len() as u64 * (LEASE_BYTES + LEASE_TIMER_MEMORY_BYTES);
        let expiry_bytes = self.lease_keys_memory + self.deadline_count() as u64 * DEADLINE_BYTES;
        self.live_memory + lease_bytes + expiry_bytes + self.auth.memory_bytes()
    }

    /// What a mirror's list of ids and TTLs adds to [`Self::live_memory_bytes`]. The list replaces
    /// all leases that have no keys.
    pub fn lease_list_growth_bytes(&self, list: &[(i64, i64)]) -> u64 {
        let mut ids: BTreeSet<i64> = list.iter().map(|(id, _)| *id).collect();
        let with_keys = self.leases.iter().filter(|(_, lease)| !lease.keys.is_empty());
        ids.extend(with_keys.map(|(id, _)| *id));
        let added_count = ids.len().saturating_sub(self.leases.len());
        added_count as u64 * (LEASE_BYTES + LEASE_TIMER_MEMORY_BYTES)
    }

    /// The memory of the changes, all other versions, and the deleted keys.
    pub fn history_memory_bytes(&self) -> u64 {
        self.memory - self.live_memory
            + self.history.memory_bytes()
            + self.undo_marks.memory_bytes()
            + self.obsolete.memory_bytes()
    }

    /// The sum of both, and of the authors and alarms. These have limits of their own, because no
    /// deletion or compaction frees them.
    pub fn memory_bytes(&self) -> u64 {
        let other_bytes = self.authors.memory_bytes() + self.alarms.len() as u64 * ALARM_BYTES;
        self.live_memory_bytes() + self.history_memory_bytes() + other_bytes
    }

    /// The number of live v2 keys and directories that have a TTL of their own.
    pub fn deadline_count(&self) -> usize {
        self.deadlines.len() + self.paused_deadlines.len()
    }

    /// The number of stored versions of keys, including compacted ones that are not purged yet.
    pub fn version_count(&self) -> usize {
        self.versions as usize
    }

    /// The number of versions that were purged since the store was loaded.
    pub fn purged_versions(&self) -> u64 {
        self.obsolete.purged_versions
    }

    #[inline]
    pub(crate) fn count(&mut self, key: &Key, version: &KeyVersion) {
        self.live_bytes += version.quota_bytes(key);
        self.memory += version.boxed_bytes();
        self.versions += 1;
        // These counts decide which segments a checkpoint keeps, and which are worth reclaiming.
        if let Some(at) = version.location() {
            *self.segment_bytes.entry(at.segment).or_default() += at.copy_bytes(key);
        } else if version.is_unsynced() {
            self.unsynced.push((key.clone(), version.revision()));
        }
    }

    pub(super) fn uncount(&mut self, key: &Key, version: &KeyVersion) {
        self.subtract_bytes(version.quota_bytes(key));
        self.obsolete.remove(version.quota_bytes(key));
        assert!(self.versions > 0, "each version was counted");
        self.versions -= 1;
        self.memory -= version.boxed_bytes();
        if let Some(at) = version.location() {
            self.forget_bytes(key, &at);
        }
    }

    /// Subtracts bytes that were added to `live_bytes`.
    pub(super) fn subtract_bytes(&mut self, bytes: u64) {
        assert!(self.live_bytes >= bytes, "stored bytes were counted");
        self.live_bytes -= bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::NewVersion;
    use crate::{ClusterTime, Expiry, LogPosition, UnixMs, V2Event, Value};

    /// A v2 request brings its own copy of the key.
    #[test]
    fn all_changes_of_a_key_share_the_one_copy_that_is_counted() {
        let mut store = Store::default();
        for _ in 0..3 {
            let mut batch = store.begin(UnixMs(0), ClusterTime(0), LogPosition::default());
            let new = NewVersion {
                value: Value::empty(),
                expiry: Expiry::NONE,
                v2_event: V2Event::of_count(1),
                resets_creation: true,
            };
            store.put_key(&mut batch, &Key::from(&[b'k'; 4_000][..]), new);
            store.finish(&batch);
        }
        let first = store.changes(Revision::FIRST).next().unwrap().key.as_ptr();
        assert!(store.changes(Revision::FIRST).all(|change| change.key.as_ptr() == first));
        // The list of the two older versions has 80 bytes.
        let other_bytes = store.history.memory_bytes() + store.obsolete.memory_bytes();
        assert_eq!(store.history_memory_bytes(), 80 + other_bytes);
    }
}
