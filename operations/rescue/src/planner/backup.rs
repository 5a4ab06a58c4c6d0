//! Decides what the new cluster replaces in the backup location, and where its past is.

use std::collections::BTreeSet;

use quorate_backup::Folder;
use quorate_planted::planted;
use quorate_store::{Ancestor, Ancestry, Replaced};

use super::Planner;
use crate::backups;

/// What a rescue means for the server's backup location.
#[derive(Default)]
pub(super) struct BackupChange {
    /// The timelines that the new cluster replaces.
    pub(super) replaced: Vec<Replaced>,
    /// Those whose backups have its past.
    pub(super) ancestors: Vec<Ancestor>,
    /// The ids of the replaced timelines that have served, and are still open in the location.
    pub(super) ending_timelines: BTreeSet<String>,
    /// The location belongs to another cluster.
    pub(super) is_foreign: bool,
}

impl Planner<'_> {
    /// A cluster that keeps running keeps its backup location.
    pub(super) fn backup_change(&self, leaves_cluster_running: bool) -> BackupChange {
        let location = self.survey.location.as_ref().map(|(_, timelines)| timelines);
        let ancestry = self.rebuilt.state_machine.ancestry();
        let revision = self.revision();
        let mut change = BackupChange::default();
        let mut given_up = self.relatives.timelines();
        if self.survey.restore_source.is_some() {
            let parent = ancestry.timeline.as_ref();
            change.ancestors = parent.map_or(Vec::new(), |parent| parent.ancestors_up_to(revision));
        } else {
            change.ancestors = backups::ancestors(location, ancestry, revision);
            given_up.extend(
                ancestry.timeline.as_ref().map(|timeline| (timeline, ancestry.client_writes)),
            );
        }
        // A replaced machine commits the end of its log when it boots, without any client
        // (FOLDER-2).
        for (_, discarded) in self.discarded_states() {
            let Ancestry { timeline, client_writes, .. } = discarded.state_machine.ancestry();
            given_up.extend(timeline.as_ref().map(|timeline| (timeline, *client_writes)));
        }
        if leaves_cluster_running {
            given_up.clear();
        }
        change.replaced = backups::replaced(location, &given_up);
        let Some(location) = location else { return change };
        for folder in location.open() {
            // An interrupted attempt may have announced a timeline, which has never served.
            if folder.is_used() && change.replaced.iter().any(|replaced| replaced.id == folder.id())
            {
                change.ending_timelines.insert(folder.id().to_string());
            }
        }
        change.is_foreign =
            location.is_foreign_to(given_up.iter().map(|(timeline, _)| *timeline).collect());
        change
    }

    /// The folders that may have had writes which no source has (RESCUE-9).
    pub(super) fn lost_uploads(&self) -> Vec<&Folder> {
        let Some((_, location)) = &self.survey.location else { return Vec::new() };
        if planted!(TrustsListing) {
            return Vec::new();
        }
        let mut folders = Vec::new();
        for folder in self.survey.open_folders.iter().filter_map(|id| location.get(*id)) {
            let mut states = self.timelines.iter().filter_map(|timeline| timeline.rebuilt.as_ref());
            let is_kept =
                states.any(|state| backups::has_all_writes(state.state_machine.ancestry(), folder));
            // An intact listing is a source, and the plan lists what its damaged objects lose.
            let is_listed = folder.end().is_some() && folder.check_end().is_ok();
            if folder.damage().is_some() || !is_kept && !is_listed {
                folders.push(folder);
            }
        }
        folders
    }
}
