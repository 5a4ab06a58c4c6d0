//! Sizes of versions and leases for the quota, and in memory.

use crate::{Key, KeyVersion, VersionFields};

/// Bytes of a version, in addition to its key and value.
///
/// Source: the least that etcd's database needs, which is for a tombstone: 16 for the element of
/// its page, 18 for its revision, and 2 for the field of its key.
pub(crate) const VERSION_BYTES: u64 = 36;

/// Bytes of a lease. Source: the same, with 8 for its id and 4 for its fields.
pub(crate) const LEASE_BYTES: u64 = 28;

/// Approximate memory of a version, with unused capacity.
const VERSION_MEMORY_BYTES: u64 = 48;
/// The same for a version that cannot be packed, in addition.
const BOX_MEMORY_BYTES: u64 = size_of::<VersionFields>() as u64;
/// Approximate memory of a version's entry in the list of changes, in bytes.
pub const CHANGE_MEMORY_BYTES: u64 = 13;
/// The same for a key with its place in the key map, in addition to its bytes and its versions.
const KEY_MEMORY_BYTES: u64 = 40;
/// The same for a version's lease or deadline, with its entry in their index.
const EXPIRY_MEMORY_BYTES: u64 = 64;
/// The same for a lease, with a member's timer for it.
pub(crate) const LEASE_MEMORY_BYTES: u64 = 256;

impl KeyVersion {
    /// The approximate memory that this version takes without its key and its change, in bytes.
    #[inline]
    pub fn memory_bytes(&self) -> u64 {
        let box_bytes = if self.needs_box() { BOX_MEMORY_BYTES } else { 0 };
        let expiry_bytes = self.expiry().ends().map_or(0, |_| EXPIRY_MEMORY_BYTES);
        VERSION_MEMORY_BYTES + box_bytes + expiry_bytes
    }

    /// The bytes that this version of `key` counts against the quota.
    #[inline]
    pub fn quota_bytes(&self, key: &Key) -> u64 {
        VERSION_BYTES + key.len() as u64 + self.value_len() as u64
    }
}

/// Approximate memory of a key without its versions, which share it, in bytes.
#[inline]
pub fn key_memory_bytes(key: &[u8]) -> u64 {
    KEY_MEMORY_BYTES + key.len() as u64
}

/// Approximate memory of a new key, or of a directory's version, in bytes.
pub(crate) fn node_memory_bytes(path: &[u8]) -> u64 {
    key_memory_bytes(path) + VERSION_MEMORY_BYTES
}

/// Bytes of a directory's version.
pub(crate) fn dir_bytes(path: &[u8]) -> u64 {
    VERSION_BYTES + path.len() as u64
}
