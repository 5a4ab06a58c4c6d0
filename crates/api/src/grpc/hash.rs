//! Checksums of the state, to compare members.
//!
//! HashKV returns exactly etcd's checksum: two stores with the same history have the same one, whether etcd or this
//! server keeps them. A blocking thread computes it, and holds the state machine's lock briefly for each step. A
//! compaction restarts it.
//!
//! Source: docs/spec/v3-api.md §2.12.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use crc_fast::{CrcAlgorithm, Digest};
use quorate_etcd_files::{key_value, revision_key};
use quorate_store::{Key, Revision, Store, ValueError};
use tokio::runtime::Handle;
use tonic::Status;

use super::status;
use super::thread::{Client, on_thread, read_some};
use quorate_node::Node;

/// Number of versions processed each time the state machine is locked.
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

/// Computes the CRC32C of all versions up to `asked` that compaction has kept; 0 means the latest revision.
///
/// # Errors
/// Those of a read at that revision.
pub(super) async fn keys(node: &Node, recent: &HashCache, asked: i64) -> Result<KeysHash, Status> {
    let recent = || recent.0.lock().unwrap_or_else(PoisonError::into_inner);
    if node.machine().store().compacted() == asked
        && let Some(known) = recent()
            .iter()
            .find(|hash| hash.revision.to_wire() == asked)
    {
        return Ok(*known);
    }
    let digested = digest(node, asked).await?;
    let found = KeysHash {
        crc: sum(&digested.digest),
        compacted: digested.compacted,
        revision: digested.revision,
    };
    let mut recent = recent();
    recent.retain(|hash| hash.revision != found.revision);
    recent.push_front(found);
    recent.truncate(MAX_RECENT);
    Ok(found)
}

/// Computes the CRC32C of the replicated state except directories. The results of members that run different versions
/// of Quorate can differ.
///
/// # Errors
/// Those of a read.
pub(super) async fn state(node: &Node) -> Result<u32, Status> {
    let mut digest = digest(node, 0).await?.digest;
    let machine = node.machine();
    let mut cursor = machine.store().begin_walk();
    // The first step of a walk covers everything but keys: leases, members, alarms.
    machine
        .store()
        .walk(&mut cursor, 1, &mut |row| digest.update(row));
    Ok(sum(&digest))
}

struct KeyspaceDigest {
    digest: Digest,
    compacted: i64,
    revision: Revision,
}

async fn digest(node: &Node, asked: i64) -> Result<KeyspaceDigest, Status> {
    let node = node.clone();
    let made = on_thread(move |client| {
        while !client.has_left() {
            if let Some(digested) = attempt(&node, client, asked)? {
                return Ok(digested);
            }
        }
        Err(Status::cancelled("the client has left"))
    });
    made.await
}

/// Returns `None` if a compaction interfered, or the client has disconnected.
fn attempt(node: &Node, client: &Client, asked: i64) -> Result<Option<KeyspaceDigest>, Status> {
    let (revision, compacted) = {
        let machine = node.machine();
        let store = machine.store();
        let revision = store.revision_asked(asked);
        let revision = revision.map_err(status::refused)?;
        (revision, store.compacted())
    };
    let Some(versions) = in_order(node, client, revision, compacted) else {
        return Ok(None);
    };
    let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
    digest.update(TABLE);
    let mut rest = &versions[..];
    while !rest.is_empty() {
        match update_some(node, rest, compacted, &mut digest) {
            Ok(Some(count)) if !client.has_left() => rest = &rest[count..],
            Ok(_) => return Ok(None),
            Err(error) => return Err(status::value(error)),
        }
    }
    Ok(Some(KeyspaceDigest {
        digest,
        compacted,
        revision,
    }))
}

/// Adds the first versions to the checksum. Returns their number, or `None` if one was compacted.
fn update_some(
    node: &Node,
    versions: &[(Revision, u32, Key)],
    compacted: i64,
    digest: &mut Digest,
) -> Result<Option<usize>, ValueError> {
    let read = node.read(|machine, values| {
        let store = machine.store();
        let mut is_complete = store.compacted() == compacted;
        let count = read_some(versions.iter().take(STEP), |(revision, _, key)| {
            let Some(version) = store.file_written_at(key, *revision) else {
                is_complete = false;
                return Ok(0);
            };
            let value = key_value(key, version, values)?;
            digest.update(&revision_key(*revision, version.sub, version.count == 0));
            digest.update(&value);
            Ok(version.value.len())
        })?;
        Ok(is_complete.then_some(count))
    });
    Handle::current().block_on(read)
}

/// Returns all versions to hash, in the order in which they were written.
///
/// As in etcd, a version at or below the compacted revision counts only if it is its key's newest
/// one at `last`, unless no key exists at `last`.
fn in_order(
    node: &Node,
    client: &Client,
    last: Revision,
    compacted: i64,
) -> Option<Vec<(Revision, u32, Key)>> {
    let oldest = Revision::oldest_after(compacted);
    let mut versions = Vec::new();
    let mut replaced = Vec::new();
    let mut is_any_alive = false;
    let mut after = None;
    loop {
        let machine = node.machine();
        let store: &Store = machine.store();
        if store.compacted() != compacted || client.has_left() {
            return None;
        }
        let kept = (oldest, last);
        let more = store.kept_versions(&mut after, kept, STEP, &mut |key, version, stands| {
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
        });
        drop(machine);
        if !more {
            break;
        }
    }
    if !is_any_alive {
        versions.append(&mut replaced);
    }
    versions.sort_unstable_by_key(|(revision, sub, _)| (*revision, *sub));
    Some(versions)
}

fn sum(digest: &Digest) -> u32 {
    u32::try_from(digest.finalize()).expect("a CRC32 has 32 bits")
}
