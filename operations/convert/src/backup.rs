//! Presents the backups of formats 1 and 2 as timelines of today's format, one object at a time.
//!
//! So a restore, a rescue and a search of a backup work on them without knowing it. Members write
//! through a store that converts nothing, and begin their timelines beside these backups.
//!
//! CONVERT-7: no request to a converting store changes an older backup.
//! CONVERT-8: an older backup is replaced only by a timeline that names it, or that its own cluster
//!     has begun after its last upload.
//!
//! Format: docs/formats/backup.md.

mod folder;
mod objects;

use std::cell::RefCell;
use std::collections::BTreeMap;

use quorate_backup::{
    BackupError, FullCopy, MAX_TIMELINES, ObjectStore, Record, Repository, Request, Response,
    SizeLimit, StoreResult, prefix_of, timeline_of,
};
use quorate_store::{Replaced, TimelineId};

pub use self::folder::is_root_folder;
use self::folder::{OldFolder, RECORD};

/// The old builds had no limit. They wrote parts and chunks of about 4 MiB, unless a frame with all
/// leases or users was longer.
pub const SIZE_LIMIT: SizeLimit = SizeLimit { content_bytes: 256 << 20 };

/// Whether the content of an object with this format number is compressed.
///
/// # Errors
/// [`BackupError::Corrupt`] for a format that no older backup has.
pub fn is_compressed(name: &str, format: u8) -> Result<bool, BackupError> {
    match format {
        1 => Ok(false),
        2 => Ok(true),
        _ => Err(BackupError::corrupt(name, format!("it has format {format}, and not 1 or 2"))),
    }
}

/// A location in which all backups have today's format.
pub struct ConvertingStore {
    /// Reads only objects of today's format.
    current: Repository,
    /// Reads only objects of the older formats, without converting them.
    older: Repository,
    /// The timelines that were looked up; `None` for those of today's format.
    folders: RefCell<BTreeMap<TimelineId, Option<OldFolder>>>,
    /// The errors of the last listing's lookups. Each fails the next request to its timeline.
    failures: RefCell<BTreeMap<TimelineId, BackupError>>,
}

impl ConvertingStore {
    /// Both arguments are the same whole location.
    pub fn new(current: Repository, older: Repository) -> Self {
        Self { current, older, folders: RefCell::default(), failures: RefCell::default() }
    }

    /// The folders at the root, and one for each older backup that has no folder there.
    fn list_timelines(&self) -> StoreResult {
        let mut names = folder::list(&self.current, Request::ListFolders(String::new()))?;
        self.failures.borrow_mut().clear();
        // A record is only complete if all older backups are known (CONVERT-8).
        let mut lookups = BTreeMap::new();
        for id in names.iter().filter_map(|name| timeline_of(name)).take(MAX_TIMELINES) {
            lookups.insert(id, self.old_folder_of(&id.to_string()));
        }
        for (id, lookup) in OldFolder::find_numbered(&self.older, &names) {
            names.push(id.to_string());
            lookups.insert(id, lookup.map(Some));
        }
        // A folder that cannot be read must not hide the others (BACKUP-17).
        for (id, lookup) in lookups {
            match lookup {
                Ok(folder) => {
                    self.folders.borrow_mut().insert(id, folder);
                }
                Err(error) => {
                    self.failures.borrow_mut().insert(id, error);
                }
            }
        }
        Ok(Response::Names(names))
    }

    /// The older backup that an object or a folder belongs to.
    fn old_folder_of(&self, name: &str) -> Result<Option<OldFolder>, BackupError> {
        let Some(id) = timeline_in(name) else { return Ok(None) };
        if let Some(error) = self.failures.borrow_mut().remove(&id) {
            return Err(error);
        }
        if let Some(folder) = self.folders.borrow().get(&id) {
            return Ok(folder.clone());
        }
        let folder = OldFolder::find(&self.current, &self.older, id)?;
        self.folders.borrow_mut().insert(id, folder.clone());
        Ok(folder)
    }

    /// Adds to a record of today's format the older backups that its cluster has continued. The
    /// cluster does not know them: its members have converted without reading the location.
    fn add_replaced(&self, id: TimelineId, response: Response) -> StoreResult {
        let Response::Object(Some(content)) = &response else { return Ok(response) };
        let Some(mut record) = Record::decode(content.clone()) else { return Ok(response) };
        let folders: Vec<_> = self.folders.borrow().values().flatten().cloned().collect();
        for folder in folders {
            let is_named = record.timeline.replaced.iter().any(|other| other.id == folder.id);
            // A backup that cannot be read stays open, so the operator must choose.
            if is_named || folder.cluster_id() != Some(record.cluster_id) {
                continue;
            }
            // A conversion keeps the log's indexes. A cluster that has gone back to the old build
            // may still be at a lower index, so the times must agree, too. A wrong clock then
            // leaves the choice to the operator.
            let copies = self.current.timeline(id).copies()?;
            let Some(FullCopy { point: start, .. }) = copies.first() else { continue };
            let Ok(end) = folder.end() else { continue };
            if end.index <= start.index && end.time <= start.time {
                let replaced = Replaced { id: folder.id, client_writes: end.index };
                record.timeline.replaced.push(replaced);
            }
        }
        record.timeline.replaced.sort_unstable();
        Ok(Response::Object(Some(record.to_bytes().into())))
    }

    fn has_older_backups(&self) -> bool {
        self.folders.borrow().values().any(Option::is_some)
    }
}

impl ObjectStore for ConvertingStore {
    fn execute(&self, request: Request) -> StoreResult {
        self.execute_with_progress(request, &|| {})
    }

    fn execute_with_progress(&self, request: Request, on_progress: &dyn Fn()) -> StoreResult {
        match &request {
            Request::ListFolders(name) if name.is_empty() => return self.list_timelines(),
            Request::ListFolders(_) => {}
            Request::Get(name) | Request::GetAtMost(name, _) => {
                if let Some(folder) = self.old_folder_of(name)? {
                    return folder.get(name);
                }
                if let Some(id) = timeline_in(name)
                    && *name == prefix_of(id) + RECORD
                    && self.has_older_backups()
                {
                    return self.add_replaced(id, self.current.0.execute(request)?);
                }
            }
            Request::List(name, after) => {
                if let Some(folder) = self.old_folder_of(name)? {
                    return folder.list(name, after, Request::List);
                }
            }
            Request::ListPage(name, after) => {
                if let Some(folder) = self.old_folder_of(name)? {
                    return folder.list(name, after, Request::ListPage);
                }
            }
            Request::Put(name, _) => refuse_change(self.old_folder_of(name)?.as_ref())?,
            Request::Delete(names) => {
                for name in names {
                    refuse_change(self.old_folder_of(name)?.as_ref())?;
                }
            }
        }
        self.current.0.execute_with_progress(request, on_progress)
    }

    /// All names must be in the same timeline.
    fn get_all(&self, names: Vec<String>) -> Box<dyn Iterator<Item = StoreResult> + '_> {
        let folder = match names.first().map(|name| self.old_folder_of(name)) {
            Some(Ok(Some(folder))) => folder,
            Some(Ok(None)) | None => return self.current.0.get_all(names),
            Some(Err(_)) => {
                return Box::new(names.into_iter().map(|name| self.execute(Request::Get(name))));
            }
        };
        let stored_names = names.iter().map(|name| folder.stored_name(name)).collect();
        let responses = self.older.0.get_all(stored_names).zip(names);
        Box::new(responses.map(|(response, name)| objects::convert(&name, response)))
    }
}

/// The timeline whose folder is the first part of a name.
fn timeline_in(name: &str) -> Option<TimelineId> {
    timeline_of(name.split('/').next()?)
}

/// Refuses a put or a delete in an older backup (CONVERT-7).
fn refuse_change(folder: Option<&OldFolder>) -> Result<(), BackupError> {
    let Some(OldFolder { id, .. }) = folder else { return Ok(()) };
    Err(BackupError::Store(format!("timeline {id} is from an earlier build, and is read-only")))
}

#[cfg(test)]
mod tests;
