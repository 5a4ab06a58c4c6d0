//! Reads a store of a member as a worker does: as a snapshot, a checksum, or the events of a watch.

use std::future::ready;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use quorate_etcd_files::v2_nodes;
use quorate_migrate::{Chunk, Snapshot};
use quorate_proto::mirrorpb::{Lease, V2Write, Write};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{
    Auth, ClusterTime, Key, KeyKind, KeyVersion, Revision, Store, ValueError, Values,
};

use crate::compare::everything;

/// A store with the log that has its values. Reads fail if the disk has just failed.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub(crate) store: &'a Store,
    pub(crate) values: &'a dyn Values,
}

/// The content of a snapshot file.
#[derive(Clone, Default)]
pub(crate) struct SnapshotFile {
    revision: i64,
    compacted: i64,
    versions: Vec<Write>,
    leases: Vec<Lease>,
    auth: Auth,
    v2_nodes: Vec<V2Write>,
}

impl Reader<'_> {
    /// The versions that were written from the revision `first` on, in order.
    pub(crate) fn changes(self, first: Revision) -> Result<Vec<Write>, ValueError> {
        let changes = self.store.changes(first);
        let keys = changes.filter(|change| change.kind == KeyKind::Key);
        keys.filter(|change| change.revision <= self.store.revision())
            .map(|change| {
                let version = self.store.version_written_at(&change.key, change.revision);
                let kv = match version.filter(|version| version.count > 0) {
                    Some(version) => {
                        key_value(&Store::key_value(&change.key, version, self.values)?)
                    }
                    None => deletion(&change.key, change.revision.get()),
                };
                Ok(Write { kv: Some(kv), sub: change.sub })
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

    pub(crate) fn hash(self, revision: i64) -> Result<u32, ValueError> {
        Ok(hash(&self.versions(revision)?))
    }

    /// `now` is the cluster time, from which the remaining TTLs of v2 nodes count.
    pub(crate) fn snapshot(self, now: ClusterTime) -> Result<SnapshotFile, ValueError> {
        let revision = self.store.revision().to_wire();
        let leases = self.store.lease_times().map(|lease| Lease { id: lease.id, ttl: lease.ttl_s });
        Ok(SnapshotFile {
            revision,
            compacted: self.store.compacted(),
            versions: self.versions(revision)?,
            leases: leases.collect(),
            auth: self.store.auth().clone(),
            v2_nodes: v2_nodes((self.store, self.values), self.store.revision(), now)?,
        })
    }
}

impl SnapshotFile {
    /// A snapshot without leases, users and v2 nodes.
    pub(crate) fn of_keys(compacted: i64, revision: i64, versions: Vec<Write>) -> Self {
        Self { revision, compacted, versions, ..Self::default() }
    }

    pub(crate) fn open(self, chunk_versions: usize) -> Snapshot {
        // Both ways of comparing a copy must be simulated.
        let checksum = self.versions.len().is_multiple_of(2).then(|| hash(&self.versions));
        let (versions, latest, v2_nodes) = (self.versions, self.revision, self.v2_nodes);
        let read = move || {
            let chunks = versions.chunks(chunk_versions);
            let chunks = chunks.map(|writes| (writes.to_vec(), 0));
            let chunks = chunks.chain([(Vec::new(), latest)]);
            let chunks = chunks.map(|(writes, latest)| Ok(Chunk { writes, latest }));
            stream::iter(chunks.collect::<Vec<_>>()).boxed_local()
        };
        Snapshot {
            revision: latest,
            compacted: self.compacted,
            checksum,
            auth: self.auth,
            leases: self.leases,
            read_v2: Box::new(move || Box::pin(ready(Ok(v2_nodes.clone())))),
            read: Box::new(read),
        }
    }
}

/// Replaces HashKV, and depends on the same data.
pub(crate) fn hash(versions: &[Write]) -> u32 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(versions) as u32
}

/// The message for a version that exists.
pub(crate) fn key_value(kv: &quorate_store::KeyValue) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(&kv.key),
        create_revision: kv.create.to_wire(),
        mod_revision: kv.modified.to_wire(),
        version: kv.version.cast_signed(),
        value: kv.value.clone(),
        lease: kv.lease,
    }
}

pub(crate) fn deletion(key: &[u8], revision: u64) -> KeyValue {
    KeyValue {
        key: Bytes::copy_from_slice(key),
        mod_revision: revision.cast_signed(),
        ..KeyValue::default()
    }
}
