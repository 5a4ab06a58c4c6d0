//! Finds the versions in which two snapshots differ, without keeping all versions in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use futures_util::TryStreamExt as _;
use quorate_proto::mvccpb::KeyValue;

use super::difference::{self, Difference, VersionId, version_id};
use super::report::MAX_FINDINGS;
use crate::compare::visit_versions;
use crate::env::Env;
use crate::host::Snapshot;
use crate::stop::Stop;

/// Groups of versions that each have a checksum.
const BUCKETS: u64 = 1 << 16;

/// Describes the differences within `revisions`, or enough of them to fill the report.
pub(super) async fn differences(
    env: &Env,
    snapshots: [&Snapshot; 2],
    revisions: &RangeInclusive<i64>,
    show_values: bool,
) -> Result<Vec<Difference>, Stop> {
    let ids = unequal_versions(env, snapshots, revisions).await?;
    let ids = ids.into_iter().take(MAX_FINDINGS + 1);
    let mut pairs: BTreeMap<_, [Option<KeyValue>; 2]> = ids.map(|id| (id, [None, None])).collect();
    for (side, snapshot) in snapshots.into_iter().enumerate() {
        let mut chunks = (snapshot.read)();
        while let Some(chunk) = chunks.try_next().await? {
            for (kv, _) in chunk.versions() {
                if let Some(pair) = pairs.get_mut(&version_id(&kv)) {
                    pair[side] = Some(kv);
                }
            }
        }
    }
    let differences = pairs.iter().map(|(id, [old, new])| {
        difference::of_version(id, [old.as_ref(), new.as_ref()], show_values)
    });
    Ok(differences.collect())
}

async fn unequal_versions(
    env: &Env,
    snapshots: [&Snapshot; 2],
    revisions: &RangeInclusive<i64>,
) -> Result<BTreeSet<VersionId>, Stop> {
    // A version that both snapshots have cancels itself out: first in the sum of its bucket.
    let mut sums = BTreeMap::<u64, u64>::new();
    for snapshot in snapshots {
        let add = |_, _, hash: u64| *sums.entry(hash % BUCKETS).or_default() ^= hash;
        visit_versions(env, snapshot, revisions, add).await?;
    }
    let unequal = sums.into_iter().filter(|(_, sum)| *sum != 0);
    let buckets: BTreeMap<_, _> = unequal.take(2 * (MAX_FINDINGS + 1)).collect();
    // Then among the versions of the buckets that differ.
    let mut versions = BTreeMap::<u64, VersionId>::new();
    for snapshot in snapshots {
        let toggle = |key: Vec<u8>, revision: i64, hash: u64| {
            if buckets.contains_key(&(hash % BUCKETS)) && versions.remove(&hash).is_none() {
                versions.insert(hash, (revision, key.into()));
            }
        };
        visit_versions(env, snapshot, revisions, toggle).await?;
    }
    Ok(versions.into_values().collect())
}
