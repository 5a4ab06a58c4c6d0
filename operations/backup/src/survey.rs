//! Lets the founders of a cluster agree on a moment to restore, and restores exactly that moment.

use bytes::Bytes;
use quorate_log::{Disk, Journal};
use quorate_member::join::{Backup, RestorePoint};
use sha2::{Digest as _, Sha256};

use crate::catalog::LogChunk;
use crate::error::BackupError;
use crate::log::LogEntries;
use crate::repository::Repository;
use crate::restore::{Restored, restore};
use crate::target::RecoveryTarget;

impl Repository {
    /// The end of the latest timeline of a whole location; `None` if it has no client's write.
    ///
    /// # Errors
    /// [`BackupError::EndsEarly`], [`BackupError::UnknownEnd`], [`BackupError::StaleRecord`],
    /// [`BackupError::NoCopy`], and those of [`crate::Timelines::latest`] and of the store.
    pub fn survey(&self) -> Result<Option<Backup>, BackupError> {
        let timelines = self.timelines()?;
        if !timelines.has_writes() {
            return Ok(None);
        }
        let latest = timelines.latest(RecoveryTarget::Latest)?.ok_or(BackupError::NoCopy)?;
        latest.check_end()?;
        latest.check_record()?;
        if let Some(record) = &latest.record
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
        let records = timelines.iter().flat_map(|folder| &folder.record);
        let hash = Sha256::digest(records.flat_map(|record| record.to_bytes()).collect::<Vec<_>>());
        let bytes = hash[..].first_chunk().expect("a hash has 32 bytes");
        Ok(Some(Backup { end, activity: u64::from_le_bytes(*bytes) }))
    }

    /// The term and command of each entry in a log chunk of a timeline.
    ///
    /// # Errors
    /// Those of the store; [`BackupError::Corrupt`].
    pub fn entries_of(&self, chunk: &LogChunk) -> Result<Vec<(u64, Bytes)>, BackupError> {
        Ok(LogEntries::decode(chunk, self.get(&chunk.name())?)?.entries)
    }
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
