//! The folders of a location in which a running cluster may look up its own past.
//!
//! A timeline replaces trials, and the writes that its restore has discarded. Only its ancestors,
//! each up to one revision, have led to its state.
//!
//! FOLDER-6: the ancestors of a cluster have only writes that have led to its state.

use quorate_store::{Ancestor, Ancestry, Revision};

use crate::error::BackupError;
use crate::repository::Repository;

/// These methods are for the repository of a whole location.
impl Repository {
    /// The objects of the timeline that a cluster writes, even if there are none yet.
    ///
    /// # Errors
    /// [`BackupError::OtherCluster`], and those of the store.
    pub fn of_cluster(&self, ancestry: &Ancestry) -> Result<Self, BackupError> {
        let timeline = ancestry.timeline.as_ref().ok_or(BackupError::NoCopy)?;
        self.timelines_for(Some(timeline.id))?.check_access(timeline, false)?;
        Ok(self.timeline(timeline.id))
    }

    /// The timeline of a cluster, followed by those of its ancestors that this location has
    /// (FOLDER-6).
    ///
    /// # Errors
    /// [`BackupError::Unproven`], and as [`Self::of_cluster`].
    pub fn ancestors(&self, ancestry: &Ancestry) -> Result<Vec<Ancestor>, BackupError> {
        let timeline = ancestry.timeline.as_ref().ok_or(BackupError::NoCopy)?;
        let timelines = self.timelines_for(Some(timeline.id))?;
        timelines.check_access(timeline, false)?;
        // The leader may not have noticed a fork yet.
        if let Some(folder) = timelines.get(timeline.id)
            && folder.last_index() > 0
            && !folder.compare(ancestry).is_same_log()
        {
            return Err(BackupError::Unproven(timeline.id));
        }
        let mut ancestors = vec![Ancestor {
            id: timeline.id,
            first_revision: timeline.first_revision,
            last_revision: Revision::MAX_LOADED.get(),
        }];
        let listed = timeline.ancestors.iter().take_while(|one| timelines.may_have(one.id));
        ancestors.extend(listed);
        Ok(ancestors)
    }
}

/// The position of the one of [`Repository::ancestors`] whose folder has this revision.
pub fn position_of_revision(ancestors: &[Ancestor], revision: u64) -> usize {
    ancestors.iter().rposition(|ancestor| revision <= ancestor.last_revision).unwrap_or(0)
}
