//! Lists the histories of a location, each with its record and its last upload.

use std::mem;

use crate::catalog::{FullCopy, LogChunk};
use crate::error::BackupError;
use crate::histories::{Histories, History};
use crate::history::{HistoryId, RESTORED};
use crate::object::{Exchange, FOLDERS, FULL, LOG, Request, Response, StoreResult, if_readable};
use crate::owner::{self, Owner};
use crate::record::{self, Record};
use crate::repository::Repository;

/// One pass over a location. Its requests are to the whole location.
#[derive(Default)]
pub(crate) struct Scan {
    state: ScanState,
    /// Histories whose log matters only from some index on. That keeps a leader's listings short.
    first_indexes: Vec<(HistoryId, u64)>,
    /// The folders that are left to read.
    pending: Vec<HistoryId>,
    current: History,
    found: Vec<History>,
}

#[derive(Clone, Copy, Default)]
enum ScanState {
    #[default]
    Start,
    ListFolders,
    GetOwner,
    GetRecord,
    ListCopies,
    ListLog,
}

impl Scan {
    /// A scan that skips the log that the cluster has replaced, and that of its own histories up to
    /// the indexes in `local`.
    pub(crate) fn for_cluster(
        owner: &Owner,
        local: impl IntoIterator<Item = (HistoryId, u64)>,
    ) -> Self {
        let replaced = owner.origin.iter().flat_map(|origin| &origin.replaced);
        let replaced = replaced.map(|one| (HistoryId(one.history), one.last_index));
        Self { first_indexes: replaced.chain(local).collect(), ..Self::default() }
    }

    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Newer`].
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<Histories>, BackupError> {
        let id = self.current.id;
        let response = id.strip_prefix(response);
        let request;
        (self.state, request) = match self.state {
            ScanState::Start => (ScanState::ListFolders, Request::ListFolders(String::new())),
            ScanState::ListFolders => {
                let folders = response?.names();
                self.pending.extend(folders.iter().filter_map(|name| HistoryId::of_folder(name)));
                if folders.iter().any(|name| FOLDERS.contains(&&name[..])) {
                    self.pending.push(HistoryId::ROOT);
                }
                if !folders.iter().any(|name| name == RESTORED) {
                    return Ok(self.read_next());
                }
                (ScanState::ListFolders, Request::ListFolders(RESTORED.into()))
            }
            ScanState::GetOwner => {
                self.current.owner = self.content(response)?;
                (ScanState::GetRecord, Request::Get(record::NAME.into()))
            }
            ScanState::GetRecord => {
                self.current.record = self.content(response)?.and_then(Record::decode);
                (ScanState::ListCopies, Request::list(FULL, 0))
            }
            ScanState::ListCopies => {
                self.current.tail.copies.extend(FullCopy::listed(response?).pop());
                let first = self.first_indexes.iter().find(|(history, _)| *history == id);
                let first = first.map_or(0, |(_, index)| *index).max(self.current.last_index());
                (ScanState::ListLog, Request::list(LOG, first))
            }
            ScanState::ListLog => {
                self.current.tail.log = LogChunk::listed(response?);
                let history = mem::take(&mut self.current);
                // Earlier versions created their directories before they had anything to write.
                if !id.is_numbered() || history.owner.is_some() || history.last_index() > 0 {
                    self.found.push(history);
                }
                return Ok(self.read_next());
            }
        };
        Ok(Exchange::Send(id.add_prefix(request)))
    }

    fn read_next(&mut self) -> Exchange<Histories> {
        let Some(id) = self.pending.pop() else {
            return Exchange::Done(Histories::new(mem::take(&mut self.found)));
        };
        self.current.id = id;
        self.state = ScanState::GetOwner;
        Exchange::Send(id.add_prefix(Request::Get(owner::NAME.into())))
    }

    /// An object that cannot be read counts as missing: it may be another cluster's.
    fn content(&mut self, response: StoreResult) -> Result<Option<bytes::Bytes>, BackupError> {
        if let Err(BackupError::Key(reason)) = response {
            self.current.key_error = Some(reason);
        }
        Ok(if_readable(response)?.and_then(Response::object))
    }
}

impl Repository {
    /// Lists the histories of this location.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Newer`].
    pub fn histories(&self) -> Result<Histories, BackupError> {
        let mut scan = Scan::default();
        self.run(|response| scan.step(response))
    }
}
