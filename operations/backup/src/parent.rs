//! The object that says from which history, and at which revision, a cluster was restored.
//!
//! An origin names all histories that a cluster replaces, including trials and the writes that its
//! restore has discarded. Only the parent's writes up to the restore are the cluster's own past.
//!
//! FOLDER-6: the ancestors of a cluster have only writes that have led to its state.

use quorate_store::codec::{Read, Wire as _};
use quorate_store::{Revision, wire};

use crate::error::BackupError;
use crate::history::HistoryId;
use crate::object::{PARENT, Request, Response, if_readable};
use crate::owner::Owner;
use crate::repository::Repository;

struct Parent {
    /// The restored cluster. An attempt that was given up may have used the same folder.
    cluster_id: u64,
    history: u64,
    revision: u64,
}

wire! { struct Parent { cluster_id, history, revision } }

/// A history that has a part of a cluster's past.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Ancestor {
    /// Its id.
    pub history: HistoryId,
    /// The revision at which a restore has begun it; zero if none has.
    pub first: Revision,
    /// Its last revision that belongs to the cluster's past.
    pub last: Revision,
}

/// These methods are for the repository of a whole location.
impl Repository {
    /// Records that the cluster of history `id` was restored from `parent` at `revision`.
    ///
    /// # Errors
    /// Those of the store.
    pub fn record_parent(
        &self,
        id: HistoryId,
        cluster_id: u64,
        parent: HistoryId,
        revision: Revision,
    ) -> Result<(), BackupError> {
        let mut content = Vec::new();
        Parent { cluster_id, history: parent.0, revision: revision.get() }.encode(&mut content);
        self.history(id).put(PARENT, content)
    }

    /// The history that a cluster writes, followed by the one from which it was restored, and so on
    /// (FOLDER-6).
    ///
    /// # Errors
    /// As [`Self::of_cluster`].
    pub fn ancestors(&self, owner: &Owner) -> Result<Vec<Ancestor>, BackupError> {
        let histories = self.histories_for(owner)?;
        let mut history = histories.place(owner, false)?;
        let mut cluster_id = Some(owner.cluster_id);
        let mut origin = owner.origin.as_ref();
        let mut last = Revision::MAX_LOADED;
        let mut ancestors: Vec<Ancestor> = Vec::new();
        while ancestors.iter().all(|ancestor| ancestor.history != history) {
            let first = origin.map_or(0, |origin| origin.first_revision);
            let first = Revision::new(first.min(Revision::MAX_LOADED.get()));
            ancestors.push(Ancestor { history, first, last });
            let parent = self.parent_of(history)?;
            let Some(parent) = parent.filter(|parent| Some(parent.cluster_id) == cluster_id) else {
                break;
            };
            let Some(found) = histories.get(HistoryId(parent.history)) else { break };
            history = found.id;
            cluster_id = found.cluster_id();
            origin = found.origin();
            last = Revision::new(parent.revision.min(last.get()));
        }
        Ok(ancestors)
    }

    fn parent_of(&self, id: HistoryId) -> Result<Option<Parent>, BackupError> {
        let response = if_readable(self.history(id).0.execute(Request::Get(PARENT.into())))?;
        let content = response.and_then(Response::object);
        Ok(content.and_then(|content| Parent::decode(&mut Read::new(content)).ok()))
    }
}
