//! Sizes of versions and leases for the quota.

use crate::{Key, KeyVersion};

/// Bytes of a version, in addition to its key and value.
///
/// Source: the least that etcd's database needs, which is for a tombstone: 16 for the element of
/// its page, 18 for its revision, and 2 for the field of its key.
pub(crate) const VERSION_BYTES: u64 = 36;

/// Bytes of a lease. Source: the same, with 8 for its id and 4 for its fields.
pub(crate) const LEASE_BYTES: u64 = 28;

impl KeyVersion {
    /// The bytes that this version of `key` counts against the quota.
    #[inline]
    pub fn quota_bytes(&self, key: &Key) -> u64 {
        VERSION_BYTES + key.len() as u64 + self.value_len() as u64
    }
}

/// Bytes of a directory's version.
pub(crate) fn dir_bytes(path: &[u8]) -> u64 {
    VERSION_BYTES + path.len() as u64
}
