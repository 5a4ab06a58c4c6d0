//! Lists the folder of one timeline for a reader.

use quorate_store::UnixMs;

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
        let (record, record_damage) = match self.record()? {
            RecordObject::Valid(record) => (Some(record), None),
            RecordObject::Missing => (None, None),
            RecordObject::Damaged(damage) => (None, Some(damage)),
        };
        let recorded_end = record.as_ref().and_then(|record| Some(record.last_upload?.point));
        let confirmed = record.and_then(|record| record.confirmed.0);
        let copies = self.copies()?;
        let mut log = self.list_log(0)?;
        // SeaweedFS 4.18 ends the listing of a versioned bucket at a page of deleted objects.
        for copy in [copies.first(), copies.last()].into_iter().flatten() {
            if log.last().map(|chunk| chunk.end.index) < recorded_end.map(|end| end.index) {
                log.retain(|chunk| chunk.end.index < copy.point.index);
                log.extend(self.list_log(copy.point.index)?);
            }
        }
        Ok(Catalog { copies, log, recorded_end, confirmed, record_damage, reader: None })
    }

    /// Lists the log from the first of these copies on.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn catalog_of(&self, copies: Vec<FullCopy>) -> Result<Catalog, BackupError> {
        let first = copies.first().map_or(0, |copy| copy.point.index);
        let confirmed = match self.record()? {
            RecordObject::Valid(record) => record.confirmed.0,
            RecordObject::Missing | RecordObject::Damaged(_) => None,
        };
        Ok(Catalog { copies, log: self.list_log(first)?, confirmed, ..Catalog::default() })
    }

    /// Waits until the backup reaches `time`, and then replaces `catalog`. A running cluster needs
    /// up to [`crate::PROOF_DELAY`]. `pause` lets some time pass, or returns false to give up.
    ///
    /// # Errors
    /// As [`Self::catalog`].
    pub fn await_time(
        &self,
        catalog: &mut Catalog,
        time: UnixMs,
        pause: &mut dyn FnMut() -> bool,
    ) -> Result<(), BackupError> {
        while catalog.proven_end().time < time && pause() {
            // The record is one request, and a listing can be thousands.
            let RecordObject::Valid(record) = self.record()? else { continue };
            let uploaded = record.last_upload.map(|upload| upload.point);
            if uploaded.into_iter().chain(record.confirmed.0).any(|point| point.time >= time) {
                *catalog = self.catalog()?;
                break;
            }
        }
        Ok(())
    }

    fn record(&self) -> Result<RecordObject, BackupError> {
        RecordObject::read(RECORD, self.0.execute(Request::Get(RECORD.into())))
    }

    fn list_log(&self, from: u64) -> Result<Vec<LogChunk>, BackupError> {
        self.0.execute(Request::list(LOG, from)).map(LogChunk::listed)
    }
}
