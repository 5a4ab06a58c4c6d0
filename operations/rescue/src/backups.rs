//! Decides which histories of a backup location a rescue reads.
//!
//! A rescue reads its own cluster's folder, and those of related histories that may have further
//! writes: a successor, or a predecessor that has kept running. If no source has a history in the
//! location, the disks may all be new, so it reads whatever a restore would offer.

use std::collections::BTreeSet;

use quorate_backup::{Histories, History as Folder, HistoryId};
use quorate_planted::planted;
use quorate_store::Origin;

use crate::source::Source;

/// The folders to read beside these sources.
pub(crate) fn to_read<'a>(location: &'a Histories, sources: &[Source]) -> Vec<&'a Folder> {
    if planted!(RescueReadsLatestBackup) {
        return location.open().last().into_iter().collect();
    }
    let ids = |source: &Source| history_ids(location, source);
    let related = location.related(sources.iter().flat_map(ids).collect());
    if !location.iter().any(|folder| related.contains(&folder.id.0)) {
        return location.open().collect();
    }
    let current = sources.iter().filter(|source| !source.is_optional);
    let mut folders: Vec<_> = current.filter_map(|source| location.of(&source.owner())).collect();
    folders.extend(location.open().filter(|folder| related.contains(&folder.id.0)));
    folders.sort_by_key(|folder| folder.id);
    folders.dedup_by_key(|folder| folder.id);
    folders
}

/// Whether an earlier restore or rescue has given up all that this folder has.
pub(crate) fn is_closed(folder: &Folder, location: &Histories, sources: &[Source]) -> bool {
    // A successor may not have taken a full copy yet.
    let mut origins = sources.iter().filter_map(|source| source.summary.origin.as_ref());
    origins.any(|origin| folder.is_closed_by(origin))
        || location.open().all(|open| open.id != folder.id)
}

/// Whether the location has only histories that are unrelated to these sources (FOLDER-1).
pub(crate) fn is_foreign(location: &Histories, sources: &[&Source]) -> bool {
    let related =
        location.related(sources.iter().flat_map(|one| history_ids(location, one)).collect());
    location.iter().next().is_some() && !location.iter().any(|one| related.contains(&one.id.0))
}

/// The history that a source writes, or is.
pub(crate) fn folder_id(location: &Histories, source: &Source) -> Option<HistoryId> {
    let found = source.folder.or_else(|| Some(location.of(&source.owner())?.id));
    found.or(source.summary.origin.as_ref().map(|origin| HistoryId(origin.history)))
}

/// The ids of a source's history and of its predecessors.
pub(crate) fn history_ids(location: &Histories, source: &Source) -> BTreeSet<u64> {
    let ancestors = source.summary.origin.iter().flat_map(Origin::histories);
    ancestors.chain(folder_id(location, source).map(|id| id.0)).collect()
}
