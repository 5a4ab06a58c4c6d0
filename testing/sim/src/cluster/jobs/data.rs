//! Reads a store of a member as a worker does: as a snapshot, a checksum, or the events of a watch.

use std::collections::BTreeMap;
use std::future::ready;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_migrate::{Chunk, Snapshot};
use quorate_proto::mirrorpb::{Lease, V2Node, V2Write, Write};
use quorate_store::tree::View;
use quorate_store::{
    Auth, ClusterTime, Deadline, Key, KeyKind, KeyVersion, Revision, Store, ValueError, Values,
};

use crate::compare::everything;
use crate::migration::{deletion, key_value};

/// Versions in a chunk of a snapshot.
const CHUNK_VERSIONS: usize = 7;

/// A store with the log that has its values. Reads fail if the disk has just failed.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) store: &'a Store,
    pub(super) values: &'a dyn Values,
}

/// The content of a snapshot file.
#[derive(Clone)]
pub(super) struct SnapshotFile {
    revision: i64,
    compacted: i64,
    versions: Vec<Write>,
    leases: Vec<Lease>,
    auth: Auth,
    v2_nodes: Vec<V2Write>,
}

impl Reader<'_> {
    /// The versions that were written from the revision `first` on, in order.
    pub(super) fn changes(self, first: Revision) -> Result<Vec<Write>, ValueError> {
        let changes = self.store.changes(first);
        let keys = changes.filter(|change| change.kind == KeyKind::Key);
        keys.filter(|change| change.revision <= self.store.revision())
            .map(|change| {
                let version = self.store.version_written_at(&change.key, change.revision);
                match version.filter(|version| version.count > 0) {
                    Some(version) => self.write(&change.key, version),
                    None => Ok(Write {
                        kv: Some(deletion(&change.key, change.revision.get())),
                        sub: change.sub,
                    }),
                }
            })
            .collect()
    }

    /// The versions that compaction has left, up to `last`.
    fn versions(self, last: i64) -> Result<Vec<Write>, ValueError> {
        let oldest = self.store.oldest().max(Revision::FIRST);
        let rows = self.store.scan(&everything(), oldest);
        let live = rows.map(|row| self.write(row.key, row.version));
        let mut versions = live.collect::<Result<Vec<_>, _>>()?;
        let revision = |write: &Write| write.kv.as_ref().map_or(0, |kv| kv.mod_revision);
        versions.sort_by_key(|write| (revision(write), write.sub));
        versions.extend(self.changes(oldest.next())?);
        versions.retain(|write| revision(write) <= last);
        Ok(versions)
    }

    fn write(self, key: &Key, version: &KeyVersion) -> Result<Write, ValueError> {
        Ok(Write {
            kv: Some(key_value(&Store::key_value(key, version, self.values)?)),
            sub: version.sub,
        })
    }

    /// Replaces HashKV, and depends on the same data.
    pub(super) fn hash(self, revision: i64) -> Result<u32, ValueError> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Ok(hasher.hash_one(self.versions(revision)?) as u32)
    }

    /// `now` is the cluster time, from which the remaining TTLs of v2 nodes count.
    pub(super) fn snapshot(self, now: ClusterTime) -> Result<SnapshotFile, ValueError> {
        let revision = self.store.revision().to_wire();
        let leases = self.store.lease_times().map(|lease| Lease { id: lease.id, ttl: lease.ttl_s });
        Ok(SnapshotFile {
            revision,
            compacted: self.store.compacted(),
            versions: self.versions(revision)?,
            leases: leases.collect(),
            auth: self.store.auth().clone(),
            v2_nodes: self.v2_nodes(now)?,
        })
    }

    /// The directories, and the keys with a TTL, by path.
    fn v2_nodes(self, now: ClusterTime) -> Result<Vec<V2Write>, ValueError> {
        let mut nodes = BTreeMap::new();
        let mut add =
            |path: &[u8], value: Option<Bytes>, create: Revision, end: Option<&Deadline>| {
                let ttl_s = |end: &Deadline| end.at.0.saturating_sub(now.0).div_ceil(1_000).max(1);
                let node = V2Node {
                    path: Bytes::copy_from_slice(path),
                    is_dir: value.is_none(),
                    value: value.unwrap_or_default(),
                    ttl: end.map_or(0, ttl_s),
                };
                let write =
                    V2Write { revision: 0, create_revision: create.to_wire(), node: Some(node) };
                nodes.insert(path.to_vec(), write);
            };
        let revision = self.store.revision();
        for (path, dir) in View::new(self.store, revision).entries_below(b"") {
            add(path, None, dir.created, dir.deadline.as_deref());
        }
        for row in self.store.scan(&everything(), revision) {
            if let Some(deadline) = row.version.expiry.deadline() {
                let kv = Store::key_value(row.key, row.version, self.values)?;
                add(row.key, Some(kv.value), kv.create, Some(deadline));
            }
        }
        Ok(nodes.into_values().collect())
    }
}

impl SnapshotFile {
    pub(super) fn open(self) -> Snapshot {
        let (versions, latest, v2_nodes) = (self.versions, self.revision, self.v2_nodes);
        let read = move || {
            let chunks = versions.chunks(CHUNK_VERSIONS);
            let chunks = chunks.map(|writes| (writes.to_vec(), 0));
            let chunks = chunks.chain([(Vec::new(), latest)]);
            let chunks = chunks.map(|(writes, latest)| Ok(Chunk { writes, latest }));
            stream::iter(chunks.collect::<Vec<_>>()).boxed_local()
        };
        Snapshot {
            revision: latest,
            compacted: self.compacted,
            auth: self.auth,
            leases: self.leases,
            read_v2: Box::new(move || Box::pin(ready(Ok(v2_nodes.clone())))),
            read: Box::new(read),
        }
    }
}
