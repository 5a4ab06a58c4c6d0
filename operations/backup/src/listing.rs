//! Lists the folder of one timeline for a reader.

use quorate_store::UnixMs;

use crate::catalog::{Catalog, FullCopy, LogChunk};
use crate::end_marker::EndMarkers;
use crate::error::BackupError;
use crate::object::{LOG, RECORD, Request};
use crate::record::RecordObject;
use crate::repository::{Repository, run_blocking};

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
        let recorded = record.as_ref().and_then(|record| record.last_upload);
        let confirmed = record.and_then(|record| record.confirmed.0);
        let copies = self.copies()?;
        let copy_index = copies.last().map_or(0, |copy| copy.point.index);
        let markers = run_blocking(EndMarkers::read(&mut self.clone(), recorded, copy_index))?;
        let recorded_end = markers.last_upload.or(recorded).map(|upload| upload.point);
        let record_damage = record_damage.or(markers.damage);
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
            if self.has_reached(time, catalog.last_index())? {
                *catalog = self.catalog()?;
                break;
            }
        }
        Ok(())
    }

    /// Whether the record, or a chunk after `listed_index`, has this time or a later one. That
    /// takes two requests, and a new catalog can take thousands.
    fn has_reached(&self, time: UnixMs, listed_index: u64) -> Result<bool, BackupError> {
        if let RecordObject::Valid(record) = self.record()? {
            let uploaded = record.last_upload.map(|upload| upload.point);
            if uploaded.into_iter().chain(record.confirmed.0).any(|point| point.time >= time) {
                return Ok(true);
            }
        }
        Ok(self.list_log(listed_index + 1)?.iter().any(|chunk| chunk.end.time >= time))
    }

    fn record(&self) -> Result<RecordObject, BackupError> {
        RecordObject::read(RECORD, self.0.execute(Request::Get(RECORD.into())))
    }

    fn list_log(&self, from: u64) -> Result<Vec<LogChunk>, BackupError> {
        self.0.execute(Request::list(LOG, from)).map(LogChunk::listed)
    }
}
