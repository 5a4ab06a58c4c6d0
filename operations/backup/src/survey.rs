//! Lets the founders of a cluster agree on a moment to restore, and restores exactly that moment.

use bytes::Bytes;
use quorate_log::{Disk, Journal};
use quorate_member::join::{Backup, RestorePoint};
use sha2::{Digest as _, Sha256};

use crate::catalog::LogChunk;
use crate::error::BackupError;
use crate::log::LogEntries;
use crate::record::Record;
use crate::repository::Repository;
use crate::restore::{Restored, restore};
use crate::target::RecoveryTarget;
use crate::timelines::{Folder, Timelines};

impl Repository {
    /// The end of the latest timeline of a whole location; `None` if it has no client's write.
    ///
    /// # Errors
    /// [`BackupError::EndsEarly`], [`BackupError::UnknownEnd`], [`BackupError::StaleRecord`],
    /// [`BackupError::NoCopy`], and those of [`crate::Timelines::latest`] and of the store.
    pub fn survey(&self) -> Result<Option<Backup>, BackupError> {
        let timelines = self.timelines()?;
        if !timelines.iter().any(Folder::has_data) {
            return Ok(None);
        }
        let latest = timelines.latest(RecoveryTarget::Latest)?.ok_or(BackupError::NoCopy)?;
        latest.check_end()?;
        latest.check_record()?;
        // A cluster with end markers shows by its uploads that it runs.
        if !latest.has_end_marker
            && let Some(record) = &latest.record
            && let Some(upload) = latest.last_upload
            && let Some(copy) = latest.tail.copies.last()
            && record.has_missed(upload, copy)
        {
            return Err(BackupError::StaleRecord(latest.id()));
        }
        let end = RestorePoint {
            timeline: latest.id(),
            index: latest.end().expect("it has a full copy").index,
            predecessors: timelines.predecessors(None),
        };
        Ok(Some(Backup { end, activity: activity(&timelines) }))
    }

    /// The term and command of each entry in a log chunk of a timeline.
    ///
    /// # Errors
    /// Those of the store; [`BackupError::Corrupt`].
    pub fn entries_of(&self, chunk: &LogChunk) -> Result<Vec<(u64, Bytes)>, BackupError> {
        Ok(LogEntries::decode(chunk, self.get(&chunk.name())?)?.entries)
    }
}

/// A number that changes with each upload to any timeline, and with each record (FOLDER-4).
fn activity(timelines: &Timelines) -> u64 {
    let mut hash = Sha256::new();
    for folder in timelines.iter() {
        hash.update(folder.last_index().to_le_bytes());
        hash.update(folder.record.as_ref().map(Record::to_bytes).unwrap_or_default());
    }
    u64::from_le_bytes(*hash.finalize()[..].first_chunk().expect("a hash has 32 bytes"))
}

/// Restores the state of a timeline at a log index, whatever was uploaded since.
///
/// # Errors
/// [`BackupError::IndexNotCovered`], and those of [`restore()`].
pub fn restore_index<D: Disk>(
    repository: &Repository,
    index: u64,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    let mut catalog = repository.catalog()?;
    catalog.recorded_end = None;
    catalog.record_damage = None;
    catalog.copies.retain(|copy| copy.point.index <= index);
    catalog.log.retain(|chunk| chunk.end.index <= index);
    let end = catalog.periods().pop();
    if end.is_none_or(|(_, end)| end.index != index) {
        return Err(BackupError::IndexNotCovered(index));
    }
    restore(repository, &catalog, RecoveryTarget::Latest, journal)
}
