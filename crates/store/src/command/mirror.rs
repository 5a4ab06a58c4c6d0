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

pub(crate) use wire::decode_revision;

/// A command to a mirror.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Makes an empty cluster a mirror, or begins another copy of the same source.
    Begin {
        /// The id of the source's cluster.
        source: u64,
        /// Before this revision, keys are missing.
        complete_at: Revision,
    },
    /// Repeats writes of the source.
    Write(Batch),
    /// Makes the leases, as ids and TTLs in seconds, equal to those of the source. A lease with keys always stays,
    /// because the source reports their deletion first.
    Leases(Vec<(i64, i64)>),
    /// Accepts writes of clients from now on, if this is the latest revision.
    End {
        /// The revision at which both clusters were compared.
        revision: Revision,
        /// Written first. The source counts them apart from its revisions, so they cannot be written earlier.
        v2: V2Tree,
    },
    /// Refuses writes of clients again after the end. Then `Begin` completes their return to the source, or `End`
    /// cancels it.
    Freeze,
    /// Replaces all users and roles by those of the source, and ends all logins.
    Users(Box<Auth>),
}

/// The v2 store of the source.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct V2Tree {
    /// Its last index. The nodes get higher ones, so that the names of in-order keys keep increasing.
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
    /// The last compaction of the source; -1 if there was none. Repeated once this revision is reached.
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
            Self::Leases(leases) => check_leases(leases),
            Self::End { revision, v2 } => v2.check(*revision),
            Self::Begin { .. } | Self::Freeze | Self::Users(_) => Ok(()),
        }
    }

    /// Maximum bytes that it adds; `None` if the quota never refuses it.
    pub(crate) fn growth_bytes(&self) -> Option<u64> {
        let Self::Write(batch) = self else {
            return None;
        };
        let writes = batch.writes.iter();
        let bytes = writes
            .map(|write| VERSION_BYTES + (write.key.len() + write.value.bytes.len()) as u64)
            .sum::<u64>();
        Some(bytes + LEASE_BYTES * batch.leases.len() as u64)
    }
}

impl Batch {
    fn check(&self) -> Result<(), Refusal> {
        check_leases(&self.leases)?;
        let mut last = (self.after, u32::MAX);
        let mut keys = BTreeSet::new();
        for write in &self.writes {
            let at = (write.revision, write.sub);
            if at <= last {
                return Err(Refusal::Invalid("order of writes"));
            }
            if write.revision != last.0 {
                keys.clear();
            }
            if !keys.insert(&write.key) {
                return Err(Refusal::Invalid("key that is written twice at a revision"));
            }
            last = at;
            write.check()?;
        }
        let is_after = self.revision >= last.0 && self.revision.to_wire() < i64::MAX;
        if !is_after || self.compacted < -1 {
            return Err(Refusal::Invalid("revision"));
        }
        Ok(())
    }
}

impl V2Tree {
    fn check(&self, after: Revision) -> Result<(), Refusal> {
        let nodes = self.nodes.iter();
        let is_dir = BTreeMap::from_iter(nodes.map(|node| (node.path.as_bytes(), node.is_dir)));
        let is_valid = |path: &&[u8]| {
            !path.is_empty()
                && !path::ancestors(path).any(|above| is_dir.get(above) == Some(&false))
        };
        if is_dir.len() < self.nodes.len() || !is_dir.keys().all(is_valid) {
            return Err(Refusal::Invalid("path"));
        }
        match self.index.max(after.get()) < i64::MAX as u64 - self.nodes.len() as u64 {
            true => Ok(()),
            false => Err(Refusal::Invalid("revision")),
        }
    }
}

impl Write {
    fn check(&self) -> Result<(), Refusal> {
        if self.key.is_empty() {
            return Err(Refusal::Invalid("key"));
        }
        let is_deletion = self.version == 0;
        if is_deletion && (self.lease != 0 || !self.value.bytes.is_empty()) {
            return Err(Refusal::Invalid("deletion"));
        }
        let created = Revision::FIRST..=self.revision;
        if !is_deletion && !created.contains(&self.create) || self.version > self.revision.get() {
            return Err(Refusal::Invalid("version of a key"));
        }
        Ok(())
    }
}

fn check_leases(leases: &[(i64, i64)]) -> Result<(), Refusal> {
    let is_valid = |(id, ttl_s): &(i64, i64)| *id != 0 && *ttl_s > 0;
    match leases.iter().all(is_valid) {
        true => Ok(()),
        false => Err(Refusal::Invalid("lease")),
    }
}
