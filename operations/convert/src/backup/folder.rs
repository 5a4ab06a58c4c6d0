//! Finds the older backups of a location, and translates the names of their objects.
//!
//! 66da0ce8 named a folder by its id, as we do. Before that, backups had numbers: the first was at
//! the root of the location, and the others were in `restored/NUMBER`.

use quorate_backup::{
    BackupError, Point, Record, Repository, Request, Response, StoreResult, prefix_of, timeline_of,
};
use quorate_store::codec::{DecodeError, Read, Wire as _};
use quorate_store::{Replaced, Timeline, TimelineId, UnixMs};

use super::objects::{self, LOG, numbers};

pub(super) const RECORD: &str = "record";
const OWNER: &str = "owner";
const FULL: &str = "full";
const RESTORED: &str = "restored";
/// Precedes the cluster id in `owner`.
const CLUSTER_TAG: &[u8] = b"cluster\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0";
/// The id of a numbered backup is its number with these bits, which every timeline's id has.
const ID_BITS: u64 = 0xc << 60;
/// Each restore took the next number. A folder with a higher one, such as a date, is an operator's.
const MAX_NUMBER: u64 = 1_024;
/// Today's name of a log chunk ends with a number of its writer.
const WRITER: &str = "-0";

/// One backup in an older format.
#[derive(Clone)]
pub(super) struct OldFolder {
    pub(super) id: TimelineId,
    /// What precedes the stored names of its objects.
    prefix: String,
    /// Set if it has a number instead of an id.
    number: Option<u64>,
    /// The whole location.
    store: Repository,
}

impl OldFolder {
    /// The backup with this id, if it has an older format.
    pub(super) fn find(
        current: &Repository,
        older: &Repository,
        id: TimelineId,
    ) -> Result<Option<Self>, BackupError> {
        if let number @ 1..=MAX_NUMBER = id.0 & !ID_BITS {
            return Self::numbered(older, number);
        }
        let folder = Self { id, prefix: prefix_of(id), number: None, store: older.clone() };
        if let Some(is_older) = has_older_format(current, prefix_of(id) + RECORD)? {
            return Ok(is_older.then_some(folder));
        }
        // The record is missing or corrupt.
        for name in folder.stored_names(FULL, 0)?.into_iter().rev() {
            if let Some(is_older) = has_older_format(current, name)? {
                return Ok(is_older.then_some(folder));
            }
        }
        Ok((folder.end()?.index > 0).then_some(folder))
    }

    /// The numbered backups of a location whose root has these folders, with an error for each
    /// that may exist, but cannot be listed.
    pub(super) fn find_numbered(
        older: &Repository,
        root_folders: &[String],
    ) -> Vec<(TimelineId, Result<Self, BackupError>)> {
        let mut folders = Vec::new();
        let mut candidates = Vec::new();
        if root_folders.iter().any(|name| name == FULL || name == LOG) {
            candidates.push(1);
        }
        if root_folders.iter().any(|name| name == RESTORED) {
            match list(older, Request::ListFolders(RESTORED.to_owned())) {
                Ok(names) => candidates.extend(names.iter().filter_map(|name| number_of(name))),
                // The first backup there has this number.
                Err(error) => folders.push((id_of(2), Err(error))),
            }
        }
        for number in candidates {
            if let Some(lookup) = Self::numbered(older, number).transpose() {
                folders.push((id_of(number), lookup));
            }
        }
        folders
    }

    /// `None` unless it has a full copy or a log chunk. Other programs use these names, too.
    fn numbered(older: &Repository, number: u64) -> Result<Option<Self>, BackupError> {
        let prefix = if number == 1 { String::new() } else { format!("{RESTORED}/{number}/") };
        let folder = Self { id: id_of(number), prefix, number: Some(number), store: older.clone() };
        Ok((folder.end()?.index > 0).then_some(folder))
    }

    /// Reads and converts the object that has this name today.
    pub(super) fn get(&self, name: &str) -> StoreResult {
        if *name == prefix_of(self.id) + RECORD {
            return Ok(Response::Object(self.record()?.map(|record| record.to_bytes().into())));
        }
        objects::convert(name, self.store.0.execute(Request::Get(self.stored_name(name))))
    }

    /// Executes a listing whose arguments and results are today's names.
    pub(super) fn list(
        &self,
        folder: &str,
        after: &str,
        request: fn(String, String) -> Request,
    ) -> StoreResult {
        let request = request(self.stored_name(folder), self.stored_name(after));
        let mut names = Vec::new();
        for stored in list(&self.store, request)? {
            let relative = stored.trim_prefix(&self.prefix);
            let suffix = if relative.starts_with(LOG) { WRITER } else { "" };
            names.push(prefix_of(self.id) + relative + suffix);
        }
        Ok(Response::Names(names))
    }

    /// The stored name of the object or folder that has this name today.
    pub(super) fn stored_name(&self, name: &str) -> String {
        let relative = name.trim_prefix(&prefix_of(self.id));
        let suffix = if relative.starts_with(LOG) { WRITER } else { "" };
        self.prefix.clone() + relative.trim_suffix(suffix)
    }

    /// The id of its cluster; `None` if no readable object has it.
    pub(super) fn cluster_id(&self) -> Option<u64> {
        let record = self.record().ok().flatten()?;
        Some(record.cluster_id)
    }

    /// The newest state in the name of an object; zeros if there is none.
    pub(super) fn end(&self) -> Result<Point, BackupError> {
        let mut end = Point::default();
        for (folder, number_count) in [(FULL, 5), (LOG, 4)] {
            for name in self.stored_names(folder, end.index)? {
                let numbers = numbers(&name);
                if let [index, revision, time, ..] = numbers[..]
                    && numbers.len() == number_count
                {
                    end = end.max(Point { index, revision, time: UnixMs(time) });
                }
            }
        }
        Ok(end)
    }

    /// The sorted names in one of its folders, from a log index on.
    fn stored_names(&self, folder: &str, from: u64) -> Result<Vec<String>, BackupError> {
        let folder = format!("{}{folder}", self.prefix);
        let after = format!("{folder}/{from:020}");
        let mut names = list(&self.store, Request::List(folder, after))?;
        names.sort_unstable();
        Ok(names)
    }

    /// Builds a record in the current format. As in a chunk, it uses log indexes as write counts.
    fn record(&self) -> Result<Option<Record>, BackupError> {
        let name = self.prefix.clone() + if self.number.is_some() { OWNER } else { RECORD };
        let Response::Object(content) = self.store.0.execute(Request::Get(name.clone()))? else {
            unreachable!("a get returns an object");
        };
        let end = self.end()?;
        let Some(number) = self.number else {
            let record = content.map(|content| self.convert_record(Read::new(content), end));
            return record.transpose().map_err(|error| BackupError::corrupt(&name, error));
        };
        let cluster_id = content.as_ref().and_then(|owner| owner.strip_prefix(CLUSTER_TAG));
        let cluster_id = cluster_id.and_then(<[u8]>::first_chunk).copied().unwrap_or_default();
        let mut timeline = Timeline::new(self.id);
        // The old builds stopped a backup once the location had a higher number.
        for earlier in 1..number {
            timeline.replaced.push(Replaced { id: id_of(earlier), client_writes: u64::MAX });
        }
        Ok(Some(Record::new(u64::from_le_bytes(cluster_id), timeline, end.time.0, 0)))
    }

    fn convert_record(&self, mut read: Read, end: Point) -> Result<Record, DecodeError> {
        let cluster_id = read.u64()?;
        let _id = read.u64()?;
        let first_revision = read.u64()?;
        // Ids and last indexes, encoded as today's ids and counts.
        let mut replaced = Vec::<Replaced>::decode(&mut read)?;
        for earlier in &mut replaced {
            earlier.id = id_of(earlier.id.0);
        }
        replaced.sort_unstable();
        let timeline = Timeline { first_revision, replaced, ..Timeline::new(self.id) };
        // The old builds did not replace it after each upload, so its age says nothing.
        let wall_ms = read.u64()?.max(end.time.0);
        Ok(Record::new(cluster_id, timeline, wall_ms, read.u64()?))
    }
}

/// Whether a backup of any format may have this folder at the root of its location.
pub fn is_root_folder(name: &str) -> bool {
    timeline_of(name).is_some() || [FULL, LOG, RESTORED].contains(&name)
}

/// The number of the backup in this folder of `restored`.
fn number_of(name: &str) -> Option<u64> {
    let [number @ 2..=MAX_NUMBER] = numbers(name)[..] else { return None };
    Some(number)
}

/// Executes a listing.
pub(super) fn list(store: &Repository, request: Request) -> Result<Vec<String>, BackupError> {
    let Response::Names(names) = store.0.execute(request)? else {
        unreachable!("a listing returns names");
    };
    Ok(names)
}

/// Today's id for an old id or number.
fn id_of(old: u64) -> TimelineId {
    TimelineId(old | ID_BITS)
}

/// `None` if the object is missing or corrupt.
fn has_older_format(current: &Repository, name: String) -> Result<Option<bool>, BackupError> {
    match current.0.execute(Request::Get(name)) {
        Err(BackupError::Older(_)) => Ok(Some(true)),
        Ok(Response::Object(None)) | Err(BackupError::Corrupt(..)) => Ok(None),
        // The format is checked before the key.
        Ok(_) | Err(BackupError::Key(_) | BackupError::Newer(_)) => Ok(Some(false)),
        Err(error) => Err(error),
    }
}
