//! Chooses the timeline from which a restore takes its point in time.

use quorate_store::{Timeline, TimelineId};

use crate::catalog::Catalog;
use crate::error::BackupError;
use crate::repository::Repository;
use crate::target::RecoveryTarget;
use crate::timelines::Timelines;

/// These methods are for the repository of a whole location.
impl Repository {
    /// Chooses a timeline that has a full copy, to restore `at`. The default is the latest one,
    /// except for a point before it began: then it is the ancestor that has this point.
    ///
    /// # Errors
    /// [`BackupError::NoCopy`], [`BackupError::NoTimeline`], [`BackupError::NoTimelineAt`], and
    /// those of [`Timelines::latest`] and of the store.
    pub fn select(
        &self,
        timelines: &Timelines,
        choice: Option<TimelineId>,
        at: RecoveryTarget,
    ) -> Result<(TimelineId, Catalog), BackupError> {
        let chosen = match choice {
            Some(id) => timelines.get(id).ok_or(BackupError::NoTimeline(id))?,
            None => timelines.latest(at)?.ok_or(BackupError::NoCopy)?,
        };
        let mut catalog = self.timeline(chosen.id()).catalog()?;
        if catalog.record_damage.is_some() && chosen.record_damage.is_some() {
            // Only the scan names the object with its folder.
            catalog.record_damage.clone_from(&chosen.record_damage);
        }
        let start = catalog.copies.first().ok_or(BackupError::NoCopy)?.point;
        let Timeline { first_revision, ancestors, replaced, .. } = &chosen.timeline;
        // A converted cluster continues the revisions of the older backup that it replaces.
        let is_continuation = *first_revision == 0;
        let is_earlier = match at {
            RecoveryTarget::Latest => false,
            RecoveryTarget::Revision(revision) if is_continuation => revision < start.revision,
            RecoveryTarget::Revision(revision) => revision < *first_revision,
            RecoveryTarget::Time(time) => time < start.time,
        };
        // The history in its first copy may reach further back.
        if choice.is_some() || !is_earlier || replaced.is_empty() {
            return Ok((chosen.id(), catalog));
        }
        // Of all timelines that it replaces, one may be a trial that the operator has given up.
        let mut candidates: Vec<_> = ancestors.iter().map(|ancestor| ancestor.id).collect();
        if let [only] = replaced[..] {
            candidates = vec![only.id];
        }
        for id in candidates {
            let catalog = self.timeline(id).catalog()?;
            if catalog.covers(at) {
                return Ok((id, catalog));
            }
        }
        if is_continuation {
            return Ok((chosen.id(), catalog));
        }
        Err(BackupError::NoTimelineAt(at))
    }
}
