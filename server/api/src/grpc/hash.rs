//! Checksums of the state, to compare members.
//!
//! HashKV returns exactly etcd's checksum: two stores with the same history have the same one,
//! whether etcd or this server keeps them. It is computed in steps, and a compaction restarts it.
//!
//! Source: docs/spec/v3-api.md §2.12.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

use crc_fast::{CrcAlgorithm, Digest};
use quorate_etcd_files::{key_value, revision_key};
use quorate_store::{Key, KeyVersion, ReadError, Revision};
use tonic::Status;

use super::status;
use quorate_node::{Reader, Scan, StoreHandle};

/// Number of versions processed in one step.
const STEP: usize = 1_000;
/// Name of the bucket in which etcd stores versions. The checksum starts with it.
const TABLE: &[u8] = b"key";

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
    reader: &Arc<Reader>,
    recent: &HashCache,
    revision: i64,
) -> Result<KeysHash, Status> {
    let recent = || recent.0.lock().unwrap_or_else(PoisonError::into_inner);
    if reader.view(|store| store.compacted()).await.map_err(status::closed)? == revision
        && let Some(known) = recent().iter().find(|hash| hash.revision.to_wire() == revision)
    {
        return Ok(*known);
    }
    let (_, found) = digest(reader, revision).await?;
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
pub(super) async fn state(node: &StoreHandle) -> Result<u32, Status> {
    let (mut digest, _) = digest(node.reader(), 0).await?;
    // The head has everything but keys: leases, members, alarms.
    node.head().await.map_err(status::closed)?.rows(&mut |row| digest.update(row));
    Ok(sum(&digest))
}

async fn digest(reader: &Arc<Reader>, revision: i64) -> Result<(Digest, KeysHash), Status> {
    let scanned = reader.scan_history(revision, |scan, revision, compacted| {
        let mut versions = in_order(scan, revision, compacted)?;
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        digest.update(TABLE);
        scan.for_each(&mut versions, STEP, |(revision, _, key), store, values| {
            let version = store.version_written_at(key, *revision);
            // A compaction between two steps may have removed a version that was listed.
            let version = version.ok_or_else(|| store.refuse_compacted(revision.to_wire()))?;
            let value = key_value(key, version, values)?;
            // Hash the same bytes that etcd stores in its bucket: the revision key, then the value.
            digest.update(&revision_key(*revision, version.sub, version.count == 0));
            digest.update(&value);
            Ok(version.value.len())
        })?;
        let found = KeysHash { crc: sum(&digest), compacted, revision };
        Ok((digest, found))
    });
    scanned.await.map_err(status::read)
}

/// Returns all versions to hash, in the order in which they were written.
///
/// As in etcd, a version at or below the compacted revision counts only if it is its key's newest
/// one at `last`, unless no key exists at `last`.
fn in_order(
    scan: &mut Scan<'_>,
    last: Revision,
    compacted: i64,
) -> Result<Vec<(Revision, u32, Key)>, ReadError> {
    let oldest = Revision::oldest_after(compacted);
    let mut versions = Vec::new();
    let mut replaced = Vec::new();
    let mut is_any_alive = false;
    let mut after = None;
    let mut add = |key: &Key, version: &KeyVersion, stands: bool| {
        // No version of etcd hashes a tombstone at the compacted revision.
        if version.count == 0 && version.revision == oldest {
            return;
        }
        let named = (version.revision, version.sub, key.clone());
        if stands || version.revision > oldest {
            versions.push(named);
        } else {
            replaced.push(named);
        }
        is_any_alive |= stands && version.count > 0;
    };
    while scan
        .step(|store, _| Ok(store.retained_versions(&mut after, (oldest, last), STEP, &mut add)))?
    {
    }
    if !is_any_alive {
        versions.append(&mut replaced);
    }
    // The scan yields versions by key, but etcd's bucket is ordered by revision.
    versions.sort_unstable_by_key(|(revision, sub, _)| (*revision, *sub));
    Ok(versions)
}

fn sum(digest: &Digest) -> u32 {
    u32::try_from(digest.finalize()).expect("a CRC32 has 32 bits")
}
