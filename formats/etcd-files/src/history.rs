//! Reads the history in a snapshot, to repeat it in another cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::mirrorpb::{Lease, V2Node, V2Write};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::tree::View;
use quorate_store::{
    Auth, ClusterTime, Deadline, Head, KeyRange, Loader, Revision, Store, ValueError, Values,
};

use super::bolt::Database;
use super::buckets::Owner;
use super::database::{Metadata, Row, state_rows};
use super::error::ImportError;

/// A snapshot's versions of all keys.
pub struct History<'a> {
    database: &'a Database,
    metadata: Metadata,
}

impl<'a> History<'a> {
    /// Reads everything but the versions.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn new(database: &'a Database) -> Result<Self, ImportError> {
        Ok(Self { database, metadata: Metadata::read(database)? })
    }

    /// The revision of the last compaction; -1 if there was none.
    pub fn compacted(&self) -> i64 {
        self.metadata.compacted
    }

    /// The tenant, if this is the snapshot of one.
    pub fn owner(&self) -> Option<&Owner> {
        self.metadata.owner.as_ref()
    }

    /// The revision at which Quorate has saved it, or 0. An etcd may have added later ones.
    pub fn saved_revision(&self) -> i64 {
        let head = self.metadata.quorate;
        head.map_or(0, |head| head.revision.to_wire())
    }

    /// The users and roles.
    pub fn auth(&self) -> &Auth {
        &self.metadata.auth
    }

    /// The leases, with the TTLs that were granted.
    pub fn leases(&self) -> Vec<Lease> {
        let rows = self.metadata.leases.values();
        rows.map(|row| Lease { id: row.id, ttl: row.ttl_s.max(1) }).collect()
    }

    /// What [`Self::versions`] cannot express in a snapshot of Quorate: the directories of the v2
    /// API, and the keys that have a v2 TTL. Their `revision` is not set.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn v2_nodes(mut self) -> Result<Vec<V2Write>, ImportError> {
        let Some(head) = self.metadata.quorate else {
            return Ok(Vec::new());
        };
        let (mut loader, mut rows) = (Loader::default(), Vec::new());
        let without_keys = Head { revision: head.revision, compacted: -1, ..Head::default() };
        without_keys.rows(&mut |row| rows.push(Bytes::copy_from_slice(row)));
        rows.into_iter().try_for_each(|row| loader.row(row))?;
        state_rows(self.database, &mut |row| Ok(loader.row(Bytes::copy_from_slice(row))?))?;
        let store = loader.finish()?.into_default_store();
        let dirs: BTreeMap<_, _> = directories(&store, head.revision, head.time).collect();
        let mut nodes = dirs.clone();
        self.metadata.versions(self.database, &mut |row| {
            let (key, version) = (row.key, row.version);
            // A key hides a directory of the same name, and writing that would delete the key.
            let current = match version.expiry.deadline() {
                _ if version.count == 0 => dirs.get(&key).cloned(),
                None => None,
                ttl => Some(node(key.clone(), Some(row.value), (version.create, ttl), head.time)),
            };
            match current {
                Some(node) => nodes.insert(key, node),
                None => nodes.remove(&key),
            };
            Ok(())
        })?;
        Ok(nodes.into_values().collect())
    }

    /// Passes all versions that the snapshot has kept to `out`, in the order in which they were
    /// written, each with its number within its revision. Returns the latest revision.
    ///
    /// # Errors
    /// [`ImportError`].
    pub fn versions(&mut self, out: &mut dyn FnMut(KeyValue, u32)) -> Result<i64, ImportError> {
        let last = self.metadata.versions(self.database, &mut |row| {
            let sub = row.version.sub;
            out(key_value(row), sub);
            Ok(())
        })?;
        let last = i64::try_from(last).expect("higher revisions are refused");
        Ok(last.max(self.metadata.compacted).max(1))
    }
}

/// As [`History::v2_nodes`], for a revision of a store. TTLs count from `time`.
///
/// # Errors
/// If a value cannot be read.
pub fn v2_nodes(
    (store, values): (&Store, &dyn Values),
    revision: Revision,
    time: ClusterTime,
) -> Result<Vec<V2Write>, ValueError> {
    let mut nodes: BTreeMap<_, _> = directories(store, revision, time).collect();
    for row in store.scan(&KeyRange::from_parts("\0".into(), "\0".into()), revision) {
        nodes.remove(&row.key[..]);
        if let ttl @ Some(_) = row.version.expiry.deadline() {
            let kv = Store::key_value(row.key, row.version, values)?;
            let path = Bytes::copy_from_slice(row.key);
            nodes.insert(path.clone(), node(path, Some(kv.value), (kv.create, ttl), time));
        }
    }
    Ok(nodes.into_values().collect())
}

fn directories(
    store: &Store,
    revision: Revision,
    time: ClusterTime,
) -> impl Iterator<Item = (Bytes, V2Write)> {
    View::new(store, revision).entries_below(b"").map(move |(path, dir)| {
        let path = Bytes::copy_from_slice(path);
        (path.clone(), node(path, None, (dir.created, dir.deadline.as_deref()), time))
    })
}

/// A key with a value, or a directory.
fn node(
    path: Bytes,
    value: Option<Bytes>,
    (create, deadline): (Revision, Option<&Deadline>),
    time: ClusterTime,
) -> V2Write {
    let left_ms = deadline.map(|deadline| deadline.at.0.saturating_sub(time.0));
    let ttl = left_ms.map_or(0, |left_ms| left_ms.div_ceil(1_000).max(1));
    let node = V2Node { path, is_dir: value.is_none(), value: value.unwrap_or_default(), ttl };
    V2Write { revision: 0, create_revision: create.to_wire(), node: Some(node) }
}

fn key_value(row: Row) -> KeyValue {
    KeyValue {
        key: row.key,
        create_revision: row.version.create.to_wire(),
        mod_revision: row.version.revision.to_wire(),
        version: i64::try_from(row.version.count).expect("it is not above the revision"),
        value: row.value,
        lease: row.version.expiry.lease(),
    }
}
