//! Proves which commands a timeline can restore, before an old data directory is called safe to
//! delete (MOVED-1).

use std::collections::BTreeMap;

use quorate_member::extend_past;
use quorate_store::Ancestry;

use crate::copy::try_copy;
use crate::{BackupError, Folder, Repository};

impl Repository {
    /// Reads the last full copy in a folder of this location, and the log after it, and returns
    /// their past. Needs little memory.
    ///
    /// # Errors
    /// Those with which a restore of its end would fail.
    pub fn kept_past(&self, folder: &Folder) -> Result<Ancestry, BackupError> {
        folder.check_record()?;
        let repository = self.timeline(folder.id());
        let catalog = repository.catalog()?;
        let copy = catalog.copies.last().ok_or(BackupError::NoCopy)?;
        let state = try_copy(copy, repository.parts_of(copy), repository.digest_of(copy)?, &|| {})?;
        let mut kept = state.ancestry().clone();
        let mut last_index = copy.point.index;
        let overlapping = catalog.overlapping_chunks();
        let mut repeated = BTreeMap::new();
        for chunk in catalog.log.iter().filter(|chunk| chunk.end.index > copy.point.index) {
            for (index, entry) in (chunk.first..).zip(repository.entries_of(chunk)?) {
                if overlapping.contains(chunk)
                    && repeated.insert(index, entry.clone()).is_some_and(|other| other != entry)
                {
                    return Err(BackupError::corrupt(&chunk.name(), "another chunk differs"));
                }
                if index == last_index + 1 {
                    let (term, data) = entry;
                    extend_past(&mut kept, index, term, &data);
                    last_index = index;
                }
            }
        }
        // The count in the record is that of the last upload.
        if last_index >= folder.last_upload().index {
            kept.client_writes = kept.client_writes.max(folder.client_writes());
        }
        Ok(kept)
    }
}
