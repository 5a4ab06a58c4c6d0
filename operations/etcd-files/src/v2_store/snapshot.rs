//! Snapshots of the v2 store: nodes in JSON.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_store::tree::Path;
use quorate_store::{
    Action, ClusterTime, Deadline, DirVersion, Expiry, Head, Key, KeyVersion, Loader, Revision,
    Store, UnixMs, V2Event, Value, VersionFields, dir_row, key_row,
};
use serde::Deserialize;

use super::super::error::ImportError;
use super::super::replay::Replay;
use super::values::{FIRST_EXPIRATION_NS, MS_NS, SECOND_NS, invalid, path};

const LAST_INDEX: u64 = Revision::MAX_ASSIGNED.get();

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Snapshot {
    pub(super) root: SnapshotNode,
    pub(super) current_index: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct SnapshotNode {
    path: String,
    created_index: u64,
    modified_index: u64,
    expire_time: String,
    value: String,
    /// `None` for a key.
    children: Option<BTreeMap<String, SnapshotNode>>,
}

/// Keys and directories by path.
#[derive(Default)]
pub(super) struct Nodes {
    keys: BTreeMap<Key, KeyVersion>,
    directories: BTreeMap<Key, DirVersion>,
}

impl Nodes {
    /// Adds a node with its children. Values go to `replay`.
    pub(super) fn add(
        &mut self,
        node: SnapshotNode,
        replay: &mut Replay<'_>,
    ) -> Result<(), ImportError> {
        let path = path(node.path.as_bytes())?;
        let deadline = deadline(&node.expire_time);
        let deadline = deadline.map_err(|error| invalid(format!("{}: {error}", node.path)))?;
        // Only the directories that always exist have index 0.
        let index = |index: u64| Revision::new(index.clamp(1, LAST_INDEX));
        let created = index(node.created_index);
        let modified = index(node.modified_index);
        let Some(children) = node.children else {
            self.add_key(path, created, modified, deadline, replay.add_value(node.value.into()));
            return Ok(());
        };
        if !path.is_root() {
            let version = directory(created, modified, deadline);
            self.directories.insert(Key::from(path.as_bytes()), version);
        }
        let mut children = children.into_values();
        children.try_for_each(|child| self.add(child, replay))
    }

    pub(super) fn add_key(
        &mut self,
        path: Path,
        created: Revision,
        modified: Revision,
        deadline: Option<Deadline>,
        value: Value,
    ) {
        let version = VersionFields {
            revision: modified,
            create: created,
            // The snapshot does not say how often the key was written.
            count: if created == modified { 1 } else { 2 },
            sub: 0,
            v2_event: V2Event::visible(Action::Set),
            value,
            expiry: Expiry::from_deadline(deadline),
        };
        self.keys.insert(Key::from(path.as_bytes()), version.into());
    }

    pub(super) fn any_below(&self, directory: &[u8]) -> bool {
        let mut paths = self.keys.keys().chain(self.directories.keys());
        paths.any(|path| path.starts_with(directory))
    }

    /// A store with these nodes, whose revision is `index`.
    pub(super) fn store(&self, index: u64) -> Result<Store, ImportError> {
        let head = Head {
            revision: Revision::new(index.clamp(1, LAST_INDEX)),
            compacted: -1,
            written: 0,
            ..Head::default()
        };
        let mut rows = Vec::new();
        head.rows(&mut |row| rows.push(Bytes::copy_from_slice(row)));
        let mut row = Vec::new();
        for (key, version) in &self.keys {
            key_row(key, &[version], &mut row);
            rows.push(Bytes::copy_from_slice(&row));
        }
        for (path, version) in &self.directories {
            dir_row(path, &[version], &mut row);
            rows.push(Bytes::copy_from_slice(&row));
        }
        let mut loader = Loader::default();
        let loaded = rows.into_iter().try_for_each(|row| loader.row(row));
        let state = loaded.and_then(|()| loader.finish()).map_err(invalid)?;
        Ok(state.into_store())
    }
}

pub(super) fn directory(
    created: Revision,
    modified: Revision,
    deadline: Option<Deadline>,
) -> DirVersion {
    DirVersion {
        revision: modified,
        sub: 0,
        v2_event: V2Event::covered(Action::Create),
        tombstone: false,
        created,
        modified,
        deadline: deadline.map(Box::new),
    }
}

/// Reads a node's expiration. One before [`FIRST_EXPIRATION_NS`] means never.
fn deadline(text: &str) -> Result<Option<Deadline>, prost_types::TimestampError> {
    let time: prost_types::Timestamp = text.parse()?;
    let ns = time.seconds.saturating_mul(SECOND_NS as i64).saturating_add(time.nanos.into());
    let ns = Some(ns).filter(|ns| *ns >= FIRST_EXPIRATION_NS).map(i64::unsigned_abs);
    Ok(ns.map(|ns| Deadline { at: ClusterTime(ns), expiration: UnixMs(ns / MS_NS) }))
}
