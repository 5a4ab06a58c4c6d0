//! Checksums of the state, to compare members.
//!
//! HashKV returns exactly etcd's checksum: two stores with the same history have the same one,
//! whether etcd or this server keeps them. It is computed in steps, and a compaction restarts it.
//!
//! Source: docs/spec/v3-api.md §2.12.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use quorate_etcd_files::{HashedVersions, KeysDigest};
use quorate_net::memory::CallMemory;
use quorate_store::{ReplicatedState, Revision, Store};
use tonic::Status;

use super::status;
use quorate_node::{Node, Reader};

/// Number of versions processed in one step.
const STEP: usize = 1_000;

/// The memory for each version in the list that is sorted, while that doubles, in bytes.
const VERSION_BYTES: u64 = 96;

/// Number of cached hashes, as in etcd.
const MAX_RECENT: usize = 10;

/// Cached results of HashKV. Only the result for the last compacted revision is used again.
#[derive(Default)]
pub(super) struct HashCache(Mutex<VecDeque<KeysHash>>);

/// Result of HashKV.
#[derive(Clone, Copy)]
pub(super) struct KeysHash {
    pub(super) crc: u32,
    pub(super) compacted: i64,
    /// The revision that was hashed.
    pub(super) revision: Revision,
}

/// Computes the CRC32C of all versions up to `revision` that compaction has kept; 0 means the
/// latest revision.
///
/// # Errors
/// Those of a read at that revision.
pub(super) async fn keys(
    memory: &CallMemory<'_>,
    reader: &Arc<Reader>,
    recent: &HashCache,
    revision: i64,
) -> Result<KeysHash, Status> {
    let recent = || recent.0.lock().unwrap_or_else(PoisonError::into_inner);
    if reader.view(|store| store.compacted()).await == revision
        && let Some(known) = recent().iter().find(|hash| hash.revision.to_wire() == revision)
    {
        return Ok(*known);
    }
    let (_, found) = digest(memory, reader, revision).await?;
    let mut recent = recent();
    recent.retain(|hash| hash.revision != found.revision);
    recent.push_front(found);
    recent.truncate(MAX_RECENT);
    Ok(found)
}

/// Computes the CRC32C of the replicated state except directories. The results of members that run
/// different versions of Quorate can differ.
///
/// # Errors
/// Those of a read.
pub(super) async fn state(node: &Node, memory: &CallMemory<'_>) -> Result<u32, Status> {
    let (mut digest, _) = digest(memory, node.reader(), 0).await?;
    // The head has everything but keys: leases, members, alarms.
    node.view_cluster(ReplicatedState::head).await.rows(&mut |row| digest.0.update(row));
    Ok(digest.sum())
}

async fn digest(
    memory: &CallMemory<'_>,
    reader: &Arc<Reader>,
    revision: i64,
) -> Result<(KeysDigest, KeysHash), Status> {
    let version_count = reader.view(Store::version_count).await as u64;
    memory.reserve(VERSION_BYTES * version_count).await.map_err(status::no_memory)?;
    let reservations = memory.keep();
    let scanned = reader.scan_history(revision, move |scan, revision, compacted| {
        // The thread continues if the call is cancelled.
        let _reservations = &reservations;
        let oldest = Revision::oldest_after(compacted);
        let mut after = None;
        let mut versions = HashedVersions::default();
        let mut digest = KeysDigest::default();
        while scan.step(|store, _| {
            Ok(store.retained_versions(
                &mut after,
                oldest,
                revision,
                STEP,
                &mut |key, version, is_newest| {
                    versions.add(oldest, key, version, is_newest);
                },
            ))
        })? {}
        scan.for_each(
            &mut versions.in_order(),
            STEP,
            |(revision, _, key), store| {
                let version = store.version_written_at(key, *revision);
                // A compaction between two steps may have removed a version that was listed.
                version.ok_or_else(|| store.refuse_compacted(revision.to_wire()))
            },
            |(_, _, key), version, values| digest.add(key, version, values),
        )?;
        let found = KeysHash { crc: digest.sum(), compacted, revision };
        Ok((digest, found))
    });
    scanned.await.map_err(status::read)
}
