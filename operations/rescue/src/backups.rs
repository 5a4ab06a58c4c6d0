//! Decides which timelines of a backup location a rescue reads, and which it replaces.
//!
//! A rescue reads its own cluster's folder, and those of related timelines that may have further
//! writes: a successor, a branch, or a predecessor that is still in use. If no source has a
//! timeline in the location, the disks may all be new, so it reads whatever a restore would offer.

use std::collections::BTreeMap;

use quorate_backup::{Folder, Timelines};
use quorate_planted::planted;
use quorate_store::{Ancestor, Ancestry, Comparison, Replaced, Timeline};

use crate::source::Source;

/// The folders to read beside these sources. Some may have no full copy.
pub(crate) fn to_read<'a>(location: &'a Timelines, sources: &[Source]) -> Vec<&'a Folder> {
    let mut folders = location.open();
    if planted!(RescueReadsLatestBackup) {
        return folders.pop().into_iter().collect();
    }
    let related = location.related(sources.iter().filter_map(Source::timeline).collect());
    // A cluster that was never used leaves a folder, too.
    if related.iter().all(|id| location.get(*id).is_some_and(|folder| !folder.has_data())) {
        return folders;
    }
    folders.retain(|folder| related.contains(&folder.id()));
    for source in sources.iter().filter(|source| !source.is_optional) {
        folders.extend(source.timeline().and_then(|timeline| location.get(timeline.id)));
    }
    folders.sort_by_key(|folder| folder.id());
    folders.dedup_by_key(|folder| folder.id());
    folders
}

/// Whether an earlier restore or rescue has given up all that this folder has.
pub(crate) fn is_closed(folder: &Folder, location: &Timelines, sources: &[Source]) -> bool {
    // A successor may not have reached the location yet.
    let mut timelines = sources.iter().filter_map(Source::timeline);
    timelines.any(|timeline| folder.is_closed_by(timeline))
        || location.open().iter().all(|open| open.id() != folder.id())
}

/// Whether a state has all writes that a folder is known to have had.
pub(crate) fn has_all_writes(state: &Ancestry, folder: &Folder) -> bool {
    let is_same = state.timeline.as_ref().is_some_and(|timeline| timeline.id == folder.id());
    let comparison = folder.compare(state);
    // Without writes of its own, a folder has only those with which its timeline has begun.
    let is_unused = comparison == Comparison::Unknown && is_same && !folder.has_own_writes();
    (comparison.is_same_log() || is_unused) && state.client_writes >= folder.client_writes()
}

/// What a new cluster replaces if it gives up these timelines, each with its clients' writes.
/// `location` is `None` if it was not read.
pub(crate) fn replaced(
    location: Option<&Timelines>,
    timelines: &[(&Timeline, u64)],
) -> Vec<Replaced> {
    let mut all = Vec::new();
    for (timeline, client_writes) in timelines {
        all.push(Replaced { id: timeline.id, client_writes: *client_writes });
        all.extend(&timeline.replaced);
    }
    if let Some(location) = location {
        let related = location.related(timelines.iter().map(|(timeline, _)| *timeline).collect());
        let folders = location.predecessors(None).replaced.into_iter();
        all.extend(folders.filter(|folder| related.contains(&folder.id)));
    }
    // Of several counts for one timeline, the highest comes last, and stays.
    all.sort_unstable();
    let by_id: BTreeMap<_, _> = all.into_iter().map(|replaced| (replaced.id, replaced)).collect();
    by_id.into_values().collect()
}

/// The ancestors of a cluster that continues a state from a disk, which is at `revision`.
///
/// The disk may have been rolled back, and members that the rescue misses may still upload. So its
/// folder counts only as far as it is known to be the past of this state (FOLDER-6).
pub(crate) fn ancestors(
    location: Option<&Timelines>,
    state: &Ancestry,
    revision: u64,
) -> Vec<Ancestor> {
    let Some(timeline) = &state.timeline else { return Vec::new() };
    let mut last_revision = timeline.first_revision;
    if let Some(folder) = location.and_then(|location| location.get(timeline.id))
        && folder.compare(state).is_same_log()
    {
        last_revision = folder.last_upload().revision;
    }
    timeline.ancestors_up_to(last_revision.min(revision))
}
