//! Blocking access to the objects at one location, for restores and full copies.

use std::rc::Rc;

use bytes::Bytes;

use crate::catalog::{Catalog, FullCopy, LogChunk};
use crate::error::BackupError;
use crate::object::{
    Exchange, FULL, LOG, ObjectStore, RECORD, Request, Response, StoreResult, if_readable,
};
use crate::record::Record;

/// The objects of one backup. Its methods block, and must not be called from an async task.
#[derive(Clone)]
pub struct Repository(pub Rc<dyn ObjectStore>);

impl Repository {
    /// Lists everything.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`].
    pub fn catalog(&self) -> Result<Catalog, BackupError> {
        // First, so that the listing has all that it names.
        let record = if_readable(self.0.execute(Request::Get(RECORD.into())))?;
        let record = record.and_then(Response::object).and_then(Record::decode);
        let recorded_end = record.and_then(|record| record.last_upload).map(|end| end.point);
        let copies = self.copies()?;
        let mut log = self.list_log(0)?;
        // SeaweedFS 4.18 ends the listing of a versioned bucket at a page of deleted objects.
        for copy in [copies.first(), copies.last()].into_iter().flatten() {
            if log.last().map(|chunk| chunk.end.index) < recorded_end.map(|end| end.index) {
                log.retain(|chunk| chunk.end.index < copy.point.index);
                log.extend(self.list_log(copy.point.index)?);
            }
        }
        Ok(Catalog { copies, log, recorded_end, reader: None })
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

    /// Executes the requests of a state machine until it is done.
    ///
    /// # Errors
    /// Those of `step`.
    pub fn run<T>(
        &self,
        mut step: impl FnMut(StoreResult) -> Result<Exchange<T>, BackupError>,
    ) -> Result<T, BackupError> {
        let mut response = Ok(Response::Done);
        loop {
            match step(response)? {
                Exchange::Send(request) => response = self.0.execute(request),
                Exchange::Done(result) => return Ok(result),
            }
        }
    }

    /// Lists the full copies, the oldest first.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn copies(&self) -> Result<Vec<FullCopy>, BackupError> {
        self.0.execute(Request::list(FULL, 0)).map(FullCopy::listed)
    }

    pub(crate) fn put(&self, name: &str, content: Vec<u8>) -> Result<(), BackupError> {
        self.0.execute(Request::put(name, content)).map(drop)
    }

    /// The content of an object that must exist.
    pub(crate) fn get(&self, name: &str) -> Result<Bytes, BackupError> {
        self.0.execute(Request::Get(name.into()))?.content(name)
    }

    /// As [`Self::get`], if the content has at most `max_bytes`.
    pub(crate) fn get_at_most(&self, name: &str, max_bytes: u64) -> Result<Bytes, BackupError> {
        self.0.execute(Request::GetAtMost(name.into(), max_bytes))?.content(name)
    }

    /// As [`Self::get`] for each name, in order. Downloads ahead.
    pub(crate) fn get_all(
        &self,
        names: impl Iterator<Item = String>,
    ) -> impl Iterator<Item = Result<Bytes, BackupError>> {
        let names: Vec<_> = names.into_iter().collect();
        let responses = self.0.get_all(names.clone()).zip(names);
        responses.map(|(response, name)| response?.content(&name))
    }

    pub(crate) fn delete(&self, names: impl Iterator<Item = String>) -> Result<(), BackupError> {
        self.0.execute(Request::Delete(names.collect())).map(drop)
    }
}
