//! What the parts of the state take in memory.
//!
//! Lists count their capacity. An entry of a map counts its usual share of a node, which is between
//! half full and full. `apply` never reads these figures, so they may differ between builds.
//!
//! FOOTPRINT-1: each part of the state counts what it has allocated, within a fifth. That also
//!     holds after a restart, and after most of the part was deleted and purged.

use crate::allocation::allocation_bytes;
use crate::{DirVersion, ExpiresBy, KeyVersion, VersionFields};

/// A key's name, and its share of a block of the key map, without its bytes and its version.
const KEY_BYTES: u64 = 36;
/// The slot of a key's newest version in that block, or of the first older version in its list.
const VERSION_BYTES: u64 = 48;
/// The slot of a directory's newest version.
const DIR_VERSION_BYTES: u64 = 68;
/// Approximate memory of a version's entry in the list of changes, in bytes.
pub const CHANGE_MEMORY_BYTES: u64 = 13;
/// A lease, and its entry in the list that walks share.
pub(crate) const LEASE_BYTES: u64 = 144;
/// What a walk holds for each lease once the store has changed all blocks of that list, in bytes.
pub const LEASE_COPY_MEMORY_BYTES: u64 = 48;
/// The timer that a member keeps for each lease, in bytes. The store counts it with the lease.
pub const LEASE_TIMER_MEMORY_BYTES: u64 = 144;
/// The first key of a lease allocates a node for eleven.
pub(crate) const FIRST_LEASE_KEY_BYTES: u64 = 112;
pub(crate) const LEASE_KEY_BYTES: u64 = 18;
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

/// A key with the slot of its newest version.
#[inline]
pub(crate) fn key_entry_bytes(key: &[u8]) -> u64 {
    key_memory_bytes(key) + VERSION_BYTES
}

/// A directory with the slot of its newest version.
pub(crate) fn dir_entry_bytes(path: &[u8]) -> u64 {
    key_memory_bytes(path) + DIR_VERSION_BYTES
}

/// What a key adds to a lease that has `other_keys`.
pub(crate) fn lease_key_bytes(other_keys: usize) -> u64 {
    if other_keys == 0 { FIRST_LEASE_KEY_BYTES } else { LEASE_KEY_BYTES }
}
