//! Lets the founders of a cluster agree on a moment to restore, and restores exactly that moment.

use bytes::Bytes;
use quorate_log::{Disk, Journal};
use sha2::{Digest as _, Sha256};

use crate::catalog::{Catalog, LogChunk};
use crate::error::BackupError;
use crate::generation::Generation;
use crate::heartbeat;
use crate::log::LogEntries;
use crate::object::{LOG, Request};
use crate::repository::Repository;
use crate::restore::{Restored, restore};
use crate::target::RecoveryTarget;

/// The newest moment of a location that can be restored.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Survey {
    /// The newest generation with a full copy.
    pub generation: Generation,
    /// The last log index that this copy and the log after it lead to.
    pub index: u64,
    /// Changes while any cluster writes to the location (GENERATION-3). A registration does not
    /// change it, so founders do not disturb each other.
    pub activity: u64,
}

impl Repository {
    /// Examines a whole location. Returns `None` if it has no full copy.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Key`].
    pub fn survey(&self) -> Result<Option<Survey>, BackupError> {
        let generation = self.newest_generation()?;
        let tail = self.generation(generation).tail()?;
        let Some((_, end)) = tail.periods().pop() else {
            return Ok(None);
        };
        let heartbeat = match self.0.execute(Request::Get(heartbeat::NAME.into())) {
            // A running cluster replaces it.
            Err(BackupError::Corrupt(..)) => None,
            response => response?.object(),
        };
        // Earlier versions write no heartbeat, but their uploads count.
        let uploads = [generation.0, tail.last_index()].map(u64::to_le_bytes);
        let hash = Sha256::new_with_prefix(uploads.concat());
        let hash = hash.chain_update(heartbeat.unwrap_or_default()).finalize();
        let bytes = hash[..].first_chunk().expect("a hash has 32 bytes");
        Ok(Some(Survey { generation, index: end.index, activity: u64::from_le_bytes(*bytes) }))
    }

    /// The term and command of each entry in a log chunk of a generation.
    ///
    /// # Errors
    /// Those of the store; [`BackupError::Corrupt`].
    pub fn entries_of(&self, chunk: &LogChunk) -> Result<Vec<(u64, Bytes)>, BackupError> {
        Ok(LogEntries::decode(chunk, self.get(&chunk.name())?)?.entries)
    }

    /// Lists the newest full copy of a generation, and the log from there on.
    pub(crate) fn tail(&self) -> Result<Catalog, BackupError> {
        let copy = self.copies()?.pop();
        let from = copy.map_or(0, |copy| copy.point.index);
        Ok(Catalog {
            copies: copy.into_iter().collect(),
            log: LogChunk::listed(self.0.execute(Request::list(LOG, from))?),
        })
    }
}

/// Restores the state of a generation at [`Survey::index`], whatever was uploaded since.
///
/// # Errors
/// [`BackupError::IndexNotCovered`], and those of [`restore()`].
pub fn restore_index<D: Disk>(
    repository: &Repository,
    index: u64,
    journal: &mut Journal<D>,
) -> Result<Restored, BackupError> {
    let mut catalog = repository.catalog()?;
    catalog.copies.retain(|copy| copy.point.index <= index);
    catalog.log.retain(|chunk| chunk.end.index <= index);
    let end = catalog.periods().pop();
    if end.is_none_or(|(_, end)| end.index != index) {
        return Err(BackupError::IndexNotCovered(index));
    }
    restore(repository, &catalog, RecoveryTarget::Latest, journal)
}
