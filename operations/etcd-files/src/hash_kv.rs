//! etcd's HashKV: a checksum of the versions that compaction has kept.
//!
//! Source: docs/spec/v3-api.md §2.12.

use crc_fast::{CrcAlgorithm, Digest};
use quorate_store::{Key, KeyVersion, Revision, ValueError, Values};

use super::buckets::{KEY, key_value, revision_key};

/// Selects the versions that HashKV covers, from those of `Store::retained_versions`.
///
/// As in etcd, a version at or below the compacted revision counts only if it is its key's newest
/// one, unless no key exists.
#[derive(Default)]
pub struct HashedVersions {
    versions: Vec<(Revision, u32, Key)>,
    replaced: Vec<(Revision, u32, Key)>,
    is_any_alive: bool,
}

impl HashedVersions {
    /// Adds a version of a store whose oldest revision is `oldest`.
    pub fn add(&mut self, oldest: Revision, key: &Key, version: &KeyVersion, is_newest: bool) {
        // No version of etcd hashes a tombstone at the compacted revision.
        if version.count() == 0 && version.revision() == oldest {
            return;
        }
        let counts = is_newest || version.revision() > oldest;
        let list = if counts { &mut self.versions } else { &mut self.replaced };
        list.push((version.revision(), version.sub(), key.clone()));
        self.is_any_alive |= is_newest && version.count() > 0;
    }

    /// Returns the revision, the number within it and the key of each, in the order of the writes.
    pub fn in_order(mut self) -> Vec<(Revision, u32, Key)> {
        if !self.is_any_alive {
            self.versions.append(&mut self.replaced);
        }
        self.versions.sort_unstable_by_key(|(revision, sub, _)| (*revision, *sub));
        self.versions
    }
}

/// The CRC32C of the bytes that etcd has in its bucket of versions.
pub struct KeysDigest(pub Digest);

impl Default for KeysDigest {
    fn default() -> Self {
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        digest.update(KEY);
        Self(digest)
    }
}

impl KeysDigest {
    /// Adds the next version.
    ///
    /// # Errors
    /// If its value cannot be read.
    pub fn add(
        &mut self,
        key: &Key,
        version: &KeyVersion,
        values: &dyn Values,
    ) -> Result<(), ValueError> {
        let value = key_value(key, version, values)?;
        self.0.update(&revision_key(version.revision(), version.sub(), version.count() == 0));
        self.0.update(&value);
        Ok(())
    }

    /// The checksum so far.
    pub fn sum(&self) -> u32 {
        self.0.finalize() as u32
    }
}
