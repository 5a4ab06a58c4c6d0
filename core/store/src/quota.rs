//! Sizes of versions and leases for the quota, and in memory.

use crate::{Key, KeyVersion};

/// Bytes of a version, in addition to its key and value.
pub(crate) const VERSION_BYTES: u64 = 256;

/// Bytes of a lease. Source: etcd's quota.
pub(crate) const LEASE_BYTES: u64 = 64;

/// Approximate memory of a version with its place in the key map, in addition to its key.
const VERSION_MEMORY_BYTES: u64 = 144;
/// The same for its lease or deadline, with its entry in their index.
const EXPIRY_MEMORY_BYTES: u64 = 64;
/// The same for a lease, with a member's timer for it.
pub(crate) const LEASE_MEMORY_BYTES: u64 = 256;

impl KeyVersion {
    /// The approximate memory that this version of `key` takes, in bytes.
    pub(crate) fn memory_bytes(&self, key: &Key) -> u64 {
        let expiry_bytes = self.expiry.ends().map_or(0, |_| EXPIRY_MEMORY_BYTES);
        VERSION_MEMORY_BYTES + key.len() as u64 + expiry_bytes
    }

    /// The bytes that this version of `key` counts against the quota.
    pub fn quota_bytes(&self, key: &Key) -> u64 {
        VERSION_BYTES + key.len() as u64 + self.value.len() as u64
    }
}

/// Approximate memory of a new key, or of a directory's version, in bytes.
pub(crate) fn node_memory_bytes(path: &[u8]) -> u64 {
    VERSION_MEMORY_BYTES + path.len() as u64
}

/// Bytes of a directory's version.
pub(crate) fn dir_bytes(path: &[u8]) -> u64 {
    VERSION_BYTES + path.len() as u64
}
