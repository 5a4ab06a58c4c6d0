//! Lists the histories of a location, each with its record and its last upload.
//!
//! Every reader and writer of a location begins with a scan, so this is where a backup in an older
//! format is refused (BACKUP-15).

use std::mem;

use crate::catalog::{FullCopy, LogChunk};
use crate::error::BackupError;
use crate::histories::{Histories, History};
use crate::history::HistoryId;
use crate::object::{Exchange, FULL, LOG, Request, Response, StoreResult, if_readable};
use crate::owner::Owner;
use crate::record::{self, Record};
use crate::repository::Repository;

/// An older layout had histories at the root of the location, and in `restored/NUMBER`.
const RESTORED: &str = "restored";
/// Folders at the root that may belong to that layout.
const OLDER_FOLDERS: [&str; 3] = [FULL, LOG, RESTORED];

/// One pass over a location. Its requests are to the whole location.
#[derive(Default)]
pub(crate) struct Scan {
    state: ScanState,
    /// Histories whose log matters only from some index on. That keeps a leader's listings short.
    first_indexes: Vec<(HistoryId, u64)>,
    /// Those of [`OLDER_FOLDERS`] that exist, and are left to inspect.
    older_folders: Vec<&'static str>,
    /// The histories that are left to read.
    pending: Vec<HistoryId>,
    current: History,
    found: Vec<History>,
}

#[derive(Clone, Copy, Default)]
enum ScanState {
    #[default]
    Start,
    ListFolders,
    ListOlderFolder(&'static str),
    GetRecord,
    ListCopies,
    ListLog,
    /// Without a record, only another object shows the format of a history.
    GetNewestObject,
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
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`].
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<Histories>, BackupError> {
        let id = self.current.id;
        let response = id.strip_prefix(response);
        let request;
        (self.state, request) = match self.state {
            ScanState::Start => {
                self.state = ScanState::ListFolders;
                return Ok(Exchange::Send(Request::ListFolders(String::new())));
            }
            ScanState::ListFolders => {
                for folder in response?.names() {
                    self.pending.extend(HistoryId::of_folder(&folder));
                    self.older_folders.extend(OLDER_FOLDERS.iter().find(|older| **older == folder));
                }
                // The log is listed last, because it may be long.
                self.older_folders.sort_unstable_by_key(|folder| *folder != LOG);
                return Ok(self.read_next());
            }
            ScanState::ListOlderFolder(folder) => {
                if has_older_layout(folder, response?) {
                    return Err(BackupError::Older(format!("{folder}/")));
                }
                return Ok(self.read_next());
            }
            ScanState::GetRecord => {
                // A record that cannot be read counts as missing: it may be another cluster's.
                if let Err(BackupError::Key(reason)) = response {
                    self.current.key_error = Some(reason);
                }
                let content = if_readable(response)?.and_then(Response::object);
                self.current.record = content.and_then(Record::decode);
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
                let History { record, tail, .. } = &self.current;
                let newest_copy = tail.copies.last().map(FullCopy::name);
                match (record, tail.log.last().map(LogChunk::name).or(newest_copy)) {
                    (None, Some(name)) => (ScanState::GetNewestObject, Request::Get(name)),
                    (Some(_), _) | (None, None) => return Ok(self.end_history()),
                }
            }
            ScanState::GetNewestObject => {
                if_readable(response)?;
                return Ok(self.end_history());
            }
        };
        Ok(Exchange::Send(id.add_prefix(request)))
    }

    fn end_history(&mut self) -> Exchange<Histories> {
        self.found.push(mem::take(&mut self.current));
        self.read_next()
    }

    fn read_next(&mut self) -> Exchange<Histories> {
        if let Some(folder) = self.older_folders.pop() {
            self.state = ScanState::ListOlderFolder(folder);
            return Exchange::Send(match folder {
                RESTORED => Request::ListFolders(folder.into()),
                _ => Request::list(folder, 0),
            });
        }
        let Some(id) = self.pending.pop() else {
            return Exchange::Done(Histories::new(mem::take(&mut self.found)));
        };
        self.current.id = id;
        self.state = ScanState::GetRecord;
        Exchange::Send(id.add_prefix(Request::Get(record::NAME.into())))
    }
}

impl Repository {
    /// Lists the histories of this location.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`].
    pub fn histories(&self) -> Result<Histories, BackupError> {
        let mut scan = Scan::default();
        self.run(|response| scan.step(response))
    }
}

/// Whether the listing of one of [`OLDER_FOLDERS`] shows a backup, and not another program's files.
fn has_older_layout(folder: &str, listing: Response) -> bool {
    match folder {
        FULL => !FullCopy::listed(listing).is_empty(),
        LOG => !LogChunk::listed(listing).is_empty(),
        _ => {
            let names = listing.names();
            let mut children = names.iter().filter_map(|name| name.split_once('/'));
            children.any(|(_, child)| child.parse::<u64>().is_ok())
        }
    }
}
