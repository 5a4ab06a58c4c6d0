//! Lists the folder of one timeline for a reader.

use crate::catalog::{Catalog, FullCopy, LogChunk};
use crate::error::BackupError;
use crate::object::{LOG, RECORD, Request};
use crate::record::RecordObject;
use crate::repository::Repository;

impl Repository {
    /// Lists everything.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`].
    pub fn catalog(&self) -> Result<Catalog, BackupError> {
        // First, so that the listing has all that it names.
        let response = self.0.execute(Request::Get(RECORD.into()));
        let (recorded_end, record_damage) = match RecordObject::read(RECORD, response)? {
            RecordObject::Valid(record) => (record.last_upload.map(|end| end.point), None),
            RecordObject::Missing => (None, None),
            RecordObject::Damaged(damage) => (None, Some(damage)),
        };
        let copies = self.copies()?;
        let mut log = self.list_log(0)?;
        // SeaweedFS 4.18 ends the listing of a versioned bucket at a page of deleted objects.
        for copy in [copies.first(), copies.last()].into_iter().flatten() {
            if log.last().map(|chunk| chunk.end.index) < recorded_end.map(|end| end.index) {
                log.retain(|chunk| chunk.end.index < copy.point.index);
                log.extend(self.list_log(copy.point.index)?);
            }
        }
        Ok(Catalog { copies, log, recorded_end, record_damage, reader: None })
    }

    /// Lists the log from the first of these copies on.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn catalog_of(&self, copies: Vec<FullCopy>) -> Result<Catalog, BackupError> {
        let first = copies.first().map_or(0, |copy| copy.point.index);
        Ok(Catalog { copies, log: self.list_log(first)?, ..Catalog::default() })
    }

    fn list_log(&self, from: u64) -> Result<Vec<LogChunk>, BackupError> {
        self.0.execute(Request::list(LOG, from)).map(LogChunk::listed)
    }
}
