//! Lists the histories of a location, each with its record and its last upload.
//!
//! Every reader and writer of a location begins with a scan, so this is where a backup in an older
//! format is refused (BACKUP-15). Every member scans routinely, so a scan needs little memory
//! whatever the location contains: it lists in pages, and keeps only a summary of each history.

use std::mem;

use crate::catalog::{FullCopy, LogChunk};
use crate::error::BackupError;
use crate::histories::{Histories, History};
use crate::history::HistoryId;
use crate::limits::{MAX_HISTORIES, PAGE_NAMES, ROUTINE_BYTES};
use crate::object::{Exchange, FULL, LOG, RECORD, Request, Response, StoreResult, if_readable};
use crate::owner::Owner;
use crate::record::Record;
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
    /// The ids that the history of the scanning cluster may have; once the folders are listed, only
    /// those that exist.
    own_ids: Vec<HistoryId>,
    /// Those of [`OLDER_FOLDERS`] that exist, and are left to inspect.
    older_folders: Vec<&'static str>,
    /// The histories that are left to read.
    pending: Vec<HistoryId>,
    current: History,
    found: Vec<History>,
    /// Describes the first invalid object.
    invalid_object: Option<String>,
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
        Self {
            first_indexes: replaced.chain(local).collect(),
            own_ids: owner.ids(),
            ..Self::default()
        }
    }

    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`],
    /// [`BackupError::TooManyFolders`].
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<Histories>, BackupError> {
        if let Err(error @ BackupError::Corrupt(..)) = &response {
            self.report(error);
        }
        let is_beside_own = !self.own_ids.is_empty() && !self.own_ids.contains(&self.current.id);
        match self.advance(response) {
            // Anybody can write such an object, even without the key (BACKUP-17).
            Err(BackupError::Older(name) | BackupError::Newer(name)) if is_beside_own => {
                let reason = "it has a format that this version of Quorate does not read";
                self.invalid_object.get_or_insert(format!("{name}: {reason}"));
                self.current = History::default();
                Ok(self.read_next())
            }
            step => step,
        }
    }

    fn advance(&mut self, response: StoreResult) -> Result<Exchange<Histories>, BackupError> {
        let id = self.current.id;
        let response = id.strip_prefix(response);
        let request;
        (self.state, request) = match self.state {
            ScanState::Start => {
                self.state = ScanState::ListFolders;
                return Ok(Exchange::Send(Request::ListFolders(String::new())));
            }
            ScanState::ListFolders => {
                self.choose_folders(&response?.names())?;
                return Ok(self.read_next());
            }
            ScanState::ListOlderFolder(folder) => {
                if has_older_layout(folder, response?) {
                    return Err(BackupError::Older(format!("{folder}/")));
                }
                return Ok(self.read_next());
            }
            ScanState::GetRecord => {
                self.take_record(response)?;
                (ScanState::ListCopies, Request::list_page(FULL, 0))
            }
            ScanState::ListCopies => self.take_copies(response?),
            ScanState::ListLog => match self.take_log(response?) {
                Some(next) => next,
                None => return Ok(self.end_history()),
            },
            ScanState::GetNewestObject => {
                if_readable(response)?;
                return Ok(self.end_history());
            }
        };
        Ok(Exchange::Send(id.add_prefix(request)))
    }

    fn choose_folders(&mut self, folders: &[String]) -> Result<(), BackupError> {
        for folder in folders {
            self.pending.extend(HistoryId::of_folder(folder));
            self.older_folders.extend(OLDER_FOLDERS.iter().find(|older| *older == folder));
        }
        // The log is listed last, because it may be long.
        self.older_folders.sort_unstable_by_key(|folder| *folder != LOG);
        self.own_ids.retain(|id| self.pending.contains(id));
        if self.pending.len() <= MAX_HISTORIES && folders.len() < PAGE_NAMES {
            return Ok(());
        }
        if self.own_ids.is_empty() {
            return Err(BackupError::TooManyFolders(MAX_HISTORIES));
        }
        // A cluster that has begun its history needs no other one to continue it (BACKUP-17).
        self.report(&BackupError::TooManyFolders(MAX_HISTORIES));
        self.pending.clone_from(&self.own_ids);
        Ok(())
    }

    /// A record that cannot be read counts as missing: it may be another cluster's.
    fn take_record(&mut self, response: StoreResult) -> Result<(), BackupError> {
        if let Err(BackupError::Key(reason)) = response {
            self.current.key_error = Some(reason);
        }
        if let Some(content) = if_readable(response)?.and_then(Response::object) {
            self.current.record = Record::decode(content);
            if self.current.record.is_none() {
                let name = self.current.id.prefix() + RECORD;
                self.report(&BackupError::corrupt(&name, "it cannot be decoded"));
            }
        }
        Ok(())
    }

    fn take_copies(&mut self, page: Response) -> (ScanState, Request) {
        let rest = next_page(FULL, &page);
        if let Some(newest) = FullCopy::listed(page).pop() {
            self.current.tail.copies = vec![newest];
        }
        if let Some(request) = rest {
            return (ScanState::ListCopies, request);
        }
        let first = self.first_indexes.iter().find(|(history, _)| *history == self.current.id);
        let first = first.map_or(0, |(_, index)| *index).max(self.current.last_index());
        (ScanState::ListLog, Request::list_page(LOG, first))
    }

    /// Returns `None` at the end of the history.
    fn take_log(&mut self, page: Response) -> Option<(ScanState, Request)> {
        let rest = next_page(LOG, &page);
        let History { record, tail, .. } = &mut self.current;
        tail.log.extend(LogChunk::listed(page));
        tail.summarize();
        if let Some(request) = rest {
            return Some((ScanState::ListLog, request));
        }
        if record.is_some() {
            return None;
        }
        let newest_copy = tail.copies.last().map(FullCopy::name);
        let name = tail.log.last().map(LogChunk::name).or(newest_copy)?;
        Some((ScanState::GetNewestObject, Request::GetAtMost(name, ROUTINE_BYTES)))
    }

    fn report(&mut self, error: &BackupError) {
        self.invalid_object.get_or_insert_with(|| error.to_string());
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
                _ => Request::list_page(folder, 0),
            });
        }
        let Some(id) = self.pending.pop() else {
            return Exchange::Done(Histories::new(
                mem::take(&mut self.found),
                self.invalid_object.take(),
            ));
        };
        self.current.id = id;
        self.state = ScanState::GetRecord;
        Exchange::Send(id.add_prefix(Request::Get(RECORD.into())))
    }
}

impl Repository {
    /// Lists the histories of this location.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`],
    /// [`BackupError::TooManyFolders`].
    pub fn histories(&self) -> Result<Histories, BackupError> {
        let mut scan = Scan::default();
        self.run(|response| scan.step(response))
    }

    /// The histories as a member of this cluster sees them (BACKUP-17).
    pub(crate) fn histories_for(&self, owner: &Owner) -> Result<Histories, BackupError> {
        let mut scan = Scan::for_cluster(owner, []);
        self.run(|response| scan.step(response))
    }
}

/// The request for the rest of a folder, if this page of its listing is full.
fn next_page(folder: &str, page: &Response) -> Option<Request> {
    let Response::Names(names) = page else { unreachable!("a listing has names") };
    if names.len() < PAGE_NAMES {
        return None;
    }
    Some(Request::ListPage(folder.into(), names.iter().max()?.clone()))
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
