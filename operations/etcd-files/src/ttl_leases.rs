//! Leases that stand in for v2 TTLs in a snapshot. etcd reads all keys as v3 keys, so a key with a
//! TTL would otherwise never expire there.
//!
//! SNAPSHOT-3: a key that has a TTL, or is below a directory with one, has a lease of the remaining
//!     time in etcd, and no lease after an import.

use std::collections::BTreeMap;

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
    /// The TTLs in seconds, by ID.
    ttls: BTreeMap<i64, i64>,
}

/// The lease that represents the TTL of a version.
#[derive(Clone, Copy)]
pub(crate) struct TtlLease {
    pub(crate) id: i64,
    ttl_s: i64,
}

impl TtlLease {
    /// The lease of a version that is current as of `header`, and has a TTL. Later commands do not
    /// change the result.
    pub(crate) fn of(
        store: &Store,
        header: &SnapshotHeader,
        key: &Key,
        version: &KeyVersion,
    ) -> Option<Self> {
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
        Some(Self { id: unused_id(header, ttl_s), ttl_s })
    }
}

impl TtlLeases {
    pub(crate) fn add(&mut self, lease: TtlLease) {
        self.ttls.insert(lease.id, lease.ttl_s);
    }

    /// These leases and those of `header`, in the order of their IDs as unsigned numbers.
    pub(crate) fn rows_with(&self, header: &SnapshotHeader) -> impl Iterator<Item = LeaseRow> {
        let leases = &header.head.leases;
        let negative = leases.iter().take_while(|lease| lease.id < 0);
        let granted = leases.starting_at(0).chain(negative);
        let mut granted = granted.map(|lease| LeaseRow::of(&lease, header.time)).peekable();
        let mut ttls = self.ttls.iter().peekable();
        std::iter::from_fn(move || {
            let next_id = granted.peek().map_or(u64::MAX, |row| row.id.cast_unsigned());
            match ttls.next_if(|(id, _)| id.cast_unsigned() < next_id) {
                Some((&id, &ttl_s)) => {
                    Some(LeaseRow { id, ttl_s, is_v2_ttl: true, ..LeaseRow::default() })
                }
                None => granted.next(),
            }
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
    while header.head.leases.contains(id) {
        id += MAX_TTL_S.cast_signed();
    }
    id
}

#[cfg(test)]
mod tests {
    use quorate_store::{Head, LeaseTime};

    use super::*;

    #[test]
    fn all_leases_are_in_the_order_of_their_keys_in_the_bucket() {
        let ids = [i64::MIN, -1, 7, FIRST_ID + 5, i64::MAX];
        let leases = ids.map(|id| LeaseTime { id, ttl_s: 60, ends: None });
        let head = Head { leases: leases.into_iter().collect(), ..Head::default() };
        let header =
            SnapshotHeader { applied: (1, 1), format: FIRST_FORMAT, time: ClusterTime(0), head };
        let mut ttl_leases = TtlLeases::default();
        for ttl_s in [9, 5, 1] {
            ttl_leases.add(TtlLease { id: unused_id(&header, ttl_s), ttl_s });
        }
        let keys: Vec<_> = ttl_leases.rows_with(&header).map(|row| row.id.to_be_bytes()).collect();
        assert_eq!(keys.len(), 8);
        assert!(keys.is_sorted_by(|one, next| one < next));
    }
}
