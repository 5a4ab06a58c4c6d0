//! Commands to a mirror, which repeat what its source did: see [`crate::mirror`].

mod wire;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bytes::Bytes;

use super::Blob;
use crate::Revision;
use crate::auth::Auth;
use crate::path::{self, Path};
use crate::quota::{LEASE_BYTES, VERSION_BYTES};
use crate::refusal::MirrorRefusal as Refusal;

/// A command to a mirror.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Makes an empty cluster a mirror, or begins another copy of the same source.
    Begin {
        /// The id of the source's cluster.
        source: u64,
        /// Before this revision, keys are missing.
        complete_at: Revision,
        /// Raises the mirror's attempt to this number (MIRROR-4).
        attempt: u64,
    },
    /// Repeats writes of the source.
    Write(Batch),
    /// Makes the leases, as ids and TTLs in seconds, equal to those of the source. A lease with
    /// keys always stays, because the source reports their deletion first.
    Leases(Vec<(i64, i64)>),
    /// Accepts writes of clients from now on, if this is the latest revision.
    End {
        /// The revision at which both clusters were compared.
        revision: Revision,
        /// Written first. The source counts them apart from its revisions, so they cannot be
        /// written earlier.
        v2: V2Tree,
        /// Must be the mirror's attempt. Attempt 0 pauses nothing, like the entries of older logs.
        attempt: u64,
    },
    /// Refuses writes of clients again after the end. Then `Begin` completes their return to the
    /// source, or `End` cancels it.
    Freeze,
    /// Replaces all users and roles by those of the source, and ends all logins.
    Users(Box<Auth>),
    /// Repeats changes of a source that has only v2 nodes, at its indexes.
    WriteV2(V2Batch),
    /// Lets paused leases and v2 TTLs expire, because no client uses the source any more.
    ResumeExpiry,
}

/// The difference between two states of the source's v2 store. The events in between are unknown,
/// so they count as compacted.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Batch {
    /// The latest revision before the batch.
    pub after: Revision,
    /// The latest revision after it. Not lower than that of the last write.
    pub revision: Revision,
    /// In the order of revision and path.
    pub writes: Vec<V2Write>,
}

/// A new version of a v2 node.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Write {
    /// The revision that wrote it: the `modifiedIndex` of a key.
    pub revision: Revision,
    /// Its `createdIndex`. Zero deletes the node and all below it.
    pub create: Revision,
    /// The path and the content.
    pub node: V2Node,
}

/// The v2 store of the source.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct V2Tree {
    /// Its last index. The nodes get higher ones, so that the names of in-order keys keep
    /// increasing.
    pub index: u64,
    /// Each is written at its own revision, in this order.
    pub nodes: Vec<V2Node>,
}

/// A key or directory of v2.
#[derive(Clone, Debug, PartialEq)]
pub struct V2Node {
    /// Not the root.
    pub path: Path,
    /// Whether it is a directory.
    pub is_dir: bool,
    /// Ignored for a directory.
    pub value: Blob,
    /// Remaining time to live in seconds; `None` for no limit.
    pub ttl_s: Option<u64>,
}

/// Successive revisions of the source.
#[derive(Clone, Debug, PartialEq)]
pub struct Batch {
    /// The latest revision before the batch.
    pub after: Revision,
    /// The latest revision after it. Not lower than that of the last write.
    pub revision: Revision,
    /// The last compaction of the source; -1 if there was none. Repeated once this revision is
    /// reached.
    pub compacted: i64,
    /// Leases that the writes need, as ids and TTLs in seconds. They may exist already.
    pub leases: Vec<(i64, i64)>,
    /// In the order of revision and `sub`.
    pub writes: Vec<Write>,
}

/// A new version of a key.
#[derive(Clone, Debug, PartialEq)]
pub struct Write {
    /// The revision that wrote it.
    pub revision: Revision,
    /// Its position among the writes of that revision.
    pub sub: u32,
    /// The key.
    pub key: Bytes,
    /// The revision that created the key. Ignored for a deletion.
    pub create: Revision,
    /// Writes since the creation, from 1; 0 for a deletion.
    pub version: u64,
    /// The attached lease; 0 for none.
    pub lease: i64,
    /// The value.
    pub value: Blob,
}

impl Change {
    /// Checks everything that does not depend on the state of the store.
    ///
    /// # Errors
    /// [`Refusal::Invalid`].
    pub fn check(&self) -> Result<(), Refusal> {
        match self {
            Self::Write(batch) => batch.check(),
            Self::WriteV2(batch) => batch.check(),
            Self::Leases(leases) => check_leases(leases),
            Self::End { revision, v2, .. } => v2.check(*revision),
            Self::Begin { .. } | Self::Freeze | Self::Users(_) | Self::ResumeExpiry => Ok(()),
        }
    }

    /// Maximum bytes that it adds; `None` if the quota never refuses it.
    pub(crate) fn growth_bytes(&self) -> Option<u64> {
        let bytes =
            |key: &[u8], value: &Blob| VERSION_BYTES + (key.len() + value.bytes.len()) as u64;
        match self {
            Self::Write(batch) => {
                let writes = batch.writes.iter().map(|write| bytes(&write.key, &write.value));
                Some(writes.sum::<u64>() + LEASE_BYTES * batch.leases.len() as u64)
            }
            Self::WriteV2(batch) => {
                let nodes = batch.writes.iter().map(|write| &write.node);
                Some(nodes.map(|node| bytes(node.path.as_bytes(), &node.value)).sum())
            }
            Self::Begin { .. }
            | Self::Leases(_)
            | Self::End { .. }
            | Self::Freeze
            | Self::ResumeExpiry
            | Self::Users(_) => None,
        }
    }
}

impl Batch {
    fn check(&self) -> Result<(), Refusal> {
        check_leases(&self.leases)?;
        // The highest `sub`, so that the first write must be of a later revision than `after`.
        let mut last = (self.after, u32::MAX);
        for write in &self.writes {
            let at = (write.revision, write.sub);
            if at <= last {
                return Err(Refusal::Invalid("order of writes"));
            }
            last = at;
            write.check()?;
        }
        // CHAIN-1 is asserted when the batch is applied, so it must be checked here.
        let revisions = self.writes.chunk_by(|one, next| one.revision == next.revision);
        for writes in revisions.filter(|writes| writes.len() > 1) {
            if writes.iter().map(|write| &write.key).collect::<BTreeSet<_>>().len() < writes.len() {
                return Err(Refusal::Invalid("key that is written twice at a revision"));
            }
        }
        // The limit leaves enough revisions for all later writes.
        let is_after = self.revision >= last.0 && self.revision <= Revision::MAX_ASSIGNED;
        if !is_after || self.compacted < -1 {
            return Err(Refusal::Invalid("revision"));
        }
        Ok(())
    }
}

impl V2Batch {
    fn check(&self) -> Result<(), Refusal> {
        if self.after >= self.revision || self.revision > Revision::MAX_ASSIGNED {
            return Err(Refusal::Invalid("revision"));
        }
        // Writes ascend by revision and path. No valid path is empty, so this precedes all of them.
        let mut last = (self.after.next(), &[][..]);
        // Keys and deleted nodes of the current revision.
        let mut leaves = BTreeSet::new();
        for V2Write { revision, create, node } in &self.writes {
            let path = node.path.as_bytes();
            if (*revision, path) <= last || *revision > self.revision || create > revision {
                return Err(Refusal::Invalid("order of writes"));
            }
            if *revision != last.0 {
                leaves.clear();
            }
            // Nothing can be written below a key or a deleted node at the same revision.
            if path.is_empty() || path::ancestors(path).any(|above| leaves.contains(above)) {
                return Err(Refusal::Invalid("path"));
            }
            if !node.is_dir || *create == Revision::ZERO {
                leaves.insert(path);
            }
            last = (*revision, path);
        }
        Ok(())
    }
}

impl V2Tree {
    fn check(&self, after: Revision) -> Result<(), Refusal> {
        let nodes = self.nodes.iter();
        let is_dir: BTreeMap<_, _> =
            nodes.map(|node| (node.path.as_bytes(), node.is_dir)).collect();
        let is_valid = |path: &&[u8]| {
            !path.is_empty()
                && !path::ancestors(path).any(|above| is_dir.get(above) == Some(&false))
        };
        // The map is shorter than the list if a path is given twice.
        if is_dir.len() < self.nodes.len() || !is_dir.keys().all(is_valid) {
            return Err(Refusal::Invalid("path"));
        }
        // The nodes get revisions above both numbers.
        if self.index.max(after.get()) <= Revision::MAX_ASSIGNED.get() {
            Ok(())
        } else {
            Err(Refusal::Invalid("revision"))
        }
    }
}

impl Write {
    fn check(&self) -> Result<(), Refusal> {
        if self.key.is_empty() {
            return Err(Refusal::Invalid("key"));
        }
        // A watcher's position after this write is `sub + 1`.
        if self.sub == u32::MAX {
            return Err(Refusal::Invalid("order of writes"));
        }
        let is_deletion = self.version == 0;
        if is_deletion && (self.lease != 0 || !self.value.bytes.is_empty()) {
            return Err(Refusal::Invalid("deletion"));
        }
        let created = Revision::FIRST..=self.revision;
        // A key has at most one version per revision, so its count cannot exceed the revision.
        if !is_deletion && !created.contains(&self.create) || self.version > self.revision.get() {
            return Err(Refusal::Invalid("version of a key"));
        }
        Ok(())
    }
}

fn check_leases(leases: &[(i64, i64)]) -> Result<(), Refusal> {
    let is_valid = |(id, ttl_s): &(i64, i64)| *id != 0 && *ttl_s > 0;
    if leases.iter().all(is_valid) { Ok(()) } else { Err(Refusal::Invalid("lease")) }
}
