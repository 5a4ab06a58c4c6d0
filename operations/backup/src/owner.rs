//! What a cluster recognizes its history by (BACKUP-4).
//!
//! A restored or rescued cluster has the id of its history in its first state. Any other cluster
//! derives one from a data directory's random id, and its leader then writes that to the state, so
//! that it outlasts the directory.
//!
//! That needs all members to be up to date. Until then, and in a numbered history, the object
//! `owner` has the cluster id and all directories.

use quorate_store::{MemberInfo, Origin};
use sha2::{Digest as _, Sha256};

use crate::history::HistoryId;

pub(crate) const NAME: &str = "owner";
const HASH_BYTES: usize = 32;
/// Precedes the cluster id, so that both have the length of a hash. Earlier builds wrote neither.
const CLUSTER_TAG: &[u8; 24] = b"cluster\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

/// A cluster that writes a backup.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Owner {
    /// Its id. Clusters with the same settings have the same one.
    pub cluster_id: u64,
    /// The secret ids of the data directories of its members that have started, by member id.
    pub directories: Vec<u128>,
    /// Its origin, if its state has one.
    pub origin: Option<Origin>,
}

impl Owner {
    /// The cluster with this id, these members and this origin.
    pub fn new<'a>(
        cluster_id: u64,
        members: impl IntoIterator<Item = &'a MemberInfo>,
        origin: Option<&Origin>,
    ) -> Self {
        let directories = members.into_iter().map(|member| member.storage.directory);
        let directories = directories.filter(|id| *id != 0).collect();
        Self { cluster_id, directories, origin: origin.cloned() }
    }

    /// The ids that its history may have. A new one gets the first.
    pub fn ids(&self) -> Vec<HistoryId> {
        if let Some(origin) = &self.origin {
            return vec![HistoryId(origin.history)];
        }
        let derive =
            |id: &u128| HistoryId::derive([self.cluster_id, (id >> 64) as u64, *id as u64]);
        self.directories.iter().map(derive).collect()
    }

    /// Stand-ins for the id of its history, for a successor that cannot read the location. They
    /// match the folder whose `owner` has one of these directories.
    pub fn aliases(&self) -> Vec<HistoryId> {
        aliases(&self.encode()).collect()
    }

    /// The content of `owner`.
    pub fn encode(&self) -> Vec<u8> {
        let hashes = self.directories.iter().flat_map(|id| Sha256::digest(id.to_le_bytes()));
        let hashes: Vec<_> = hashes.collect();
        [&CLUSTER_TAG[..], &self.cluster_id.to_le_bytes(), &hashes].concat()
    }

    /// Whether a stored `owner` has this cluster id, and one of these directories.
    pub(crate) fn is(&self, stored: &[u8]) -> bool {
        let content = self.encode();
        let (cluster, members) = content.split_at(HASH_BYTES);
        let is_local = |hash| members.chunks(HASH_BYTES).any(|member| member == hash);
        (stored.starts_with(cluster) || !stored.starts_with(CLUSTER_TAG))
            && stored.chunks(HASH_BYTES).any(is_local)
    }
}

/// See [`Owner::aliases`].
pub(crate) fn aliases(stored: &[u8]) -> impl Iterator<Item = HistoryId> {
    let hashes = stored.chunks(HASH_BYTES).filter(|hash| !hash.starts_with(CLUSTER_TAG));
    hashes.map(|hash| HistoryId::derive(hash.iter().map(|byte| u64::from(*byte))))
}

/// The cluster id in a stored `owner`. Earlier builds wrote none.
pub(crate) fn cluster_id(stored: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*stored.strip_prefix(CLUSTER_TAG)?.first_chunk()?))
}
