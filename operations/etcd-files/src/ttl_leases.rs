//! Leases that stand in for v2 TTLs in a snapshot. etcd reads all keys as v3 keys, so a key with a
//! TTL would otherwise never expire there.
//!
//! SNAPSHOT-3: a key that has a TTL, or is below a directory with one, has a lease of the remaining
//!     time in etcd, and no lease after an import.

use std::collections::{BTreeMap, HashMap};

use quorate_store::command::FIRST_FORMAT;
use quorate_store::tree::View;
use quorate_store::{ClusterTime, Key, KeyVersion, Store};

use super::buckets::LeaseRow;
use super::source::SnapshotHeader;

/// A lease's ID is this plus its TTL, unless a client uses that ID.
const FIRST_ID: i64 = 0x7632 << 48;
/// etcd's maximum.
const MAX_TTL_S: u64 = 9_000_000_000;

/// The leases of one snapshot. Keys with the same remaining time share one.
#[derive(Default)]
pub(crate) struct TtlLeases {
    by_key: HashMap<Key, i64>,
    /// The IDs, by TTL in seconds.
    by_ttl: BTreeMap<i64, i64>,
}

impl TtlLeases {
    /// Gives a version a lease if it is current as of `header`, and has a TTL. Returns that lease.
    pub(crate) fn assign(
        &mut self,
        store: &Store,
        header: &SnapshotHeader,
        key: &Key,
        version: &KeyVersion,
    ) -> Option<i64> {
        if version.count() == 0 || version.expiry().lease() != 0 {
            return None;
        }
        // A build of the first format would import a directory's TTL as a lease of its keys, which
        // a refresh of the directory does not extend.
        if header.format == FIRST_FORMAT && version.expiry().deadline().is_none() {
            return None;
        }
        let tree = View::new(store, header.head.revision);
        let deadline = earliest_deadline(&tree, key, version)?;
        if tree.file(key)?.revision() != version.revision() {
            return None;
        }
        let left_ms = deadline.0.saturating_sub(header.time.0);
        let ttl_s = left_ms.div_ceil(1000).clamp(1, MAX_TTL_S).cast_signed();
        let id = *self.by_ttl.entry(ttl_s).or_insert_with(|| unused_id(header, ttl_s));
        self.by_key.insert(key.clone(), id);
        Some(id)
    }

    /// The lease that [`Self::assign`] has given to the current version of `key`.
    pub(crate) fn of(&self, key: &Key) -> i64 {
        self.by_key[key]
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = LeaseRow> {
        self.by_ttl.iter().map(|(&ttl_s, &id)| LeaseRow {
            id,
            ttl_s,
            is_v2_ttl: true,
            ..LeaseRow::default()
        })
    }
}

/// When the key's own TTL or that of a directory above it ends.
fn earliest_deadline(tree: &View<'_>, key: &[u8], version: &KeyVersion) -> Option<ClusterTime> {
    let mut deadlines: Vec<_> = version.expiry().deadline().into_iter().collect();
    if tree.expires_with_directory(key) {
        for end in (1..key.len()).filter(|end| key[*end] == b'/') {
            deadlines.extend(tree.dir(&key[..end]).and_then(|dir| dir.deadline));
        }
    }
    deadlines.into_iter().map(|deadline| deadline.at).min()
}

/// The step exceeds every TTL, so two TTLs never get the same ID.
fn unused_id(header: &SnapshotHeader, ttl_s: i64) -> i64 {
    let mut id = FIRST_ID + ttl_s;
    while header.head.leases.binary_search_by_key(&id, |lease| lease.id).is_ok() {
        id += MAX_TTL_S.cast_signed();
    }
    id
}
