//! The size of the store in the quota and in memory.

use super::Store;
use crate::quota::LEASE_MEMORY_BYTES;
use crate::{Change, Key, KeyVersion, Revision, Value};

impl Store {
    /// Bytes that count against the quota: 256 + key + value for each stored version of a key or
    /// directory, 64 for each lease, and the size of users and roles.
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
        self.live_memory + self.leases.len() as u64 * LEASE_MEMORY_BYTES + self.auth.bytes()
    }

    /// The same for the changes and all other versions. It is more than [`Self::history_bytes`],
    /// because it includes their keys, and unused capacity.
    pub fn history_memory_bytes(&self) -> u64 {
        self.memory - self.live_memory + (self.history.len() * size_of::<Change>()) as u64
    }

    /// The sum of both.
    pub fn memory_bytes(&self) -> u64 {
        self.live_memory_bytes() + self.history_memory_bytes()
    }

    /// Approximate memory used by history, in bytes: its changes, and all versions but the newest
    /// of each key. Longer values are not in memory.
    pub fn history_bytes(&self) -> u64 {
        let keys = self.keys.len() as u64;
        assert!(self.versions >= keys, "each key has a version");
        // The newest version of each key is the state itself, and no compaction frees it.
        let older = self.versions - keys;
        self.history.len() as u64 * size_of::<Change>() as u64
            + older * size_of::<KeyVersion>() as u64
    }

    /// The number of stored versions of keys, including compacted ones that are not purged yet.
    pub fn version_count(&self) -> usize {
        self.versions as usize
    }

    /// The number of versions that were purged since the store was loaded.
    pub fn purged_versions(&self) -> u64 {
        self.obsolete.purged_versions
    }

    pub(crate) fn count(&mut self, key: &Key, version: &KeyVersion) {
        self.live_bytes += version.quota_bytes(key);
        self.memory += version.memory_bytes(key);
        self.versions += 1;
        // These counts decide which segments a checkpoint keeps, and which are worth reclaiming.
        match &version.value {
            Value::Inline(_) => {}
            Value::Logged(at) => {
                *self.segment_bytes.entry(at.segment).or_default() += at.copy_bytes(key);
            }
            Value::Unsynced(_) => self.unsynced.push((key.clone(), version.revision)),
        }
    }

    pub(super) fn uncount(&mut self, key: &Key, version: &KeyVersion) {
        self.subtract_bytes(version.quota_bytes(key));
        self.obsolete.remove(version.quota_bytes(key));
        assert!(self.versions > 0, "each version was counted");
        self.versions -= 1;
        self.memory -= version.memory_bytes(key);
        if let Value::Logged(at) = &version.value {
            self.forget_bytes(key, at);
        }
    }

    /// Subtracts bytes that were added to `live_bytes`.
    pub(super) fn subtract_bytes(&mut self, bytes: u64) {
        assert!(self.live_bytes >= bytes, "stored bytes were counted");
        self.live_bytes -= bytes;
    }
}
