//! What a cluster recognizes its history by (BACKUP-4).
//!
//! A restored or rescued cluster has the id of its history in its first state. Any other cluster
//! derives one from a data directory's random id, and its leader then writes that to the state, so
//! that it outlasts the directory.

use quorate_store::{MemberInfo, Origin};

use crate::history::HistoryId;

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
}
