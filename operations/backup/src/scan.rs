//! Lists the timelines of a location, each with its record and its last upload.
//!
//! Every reader and writer of a location begins with a scan. Every member scans routinely, so a
//! scan needs little memory whatever the location contains: it lists in pages, and keeps only a
//! summary of each timeline.
//!
//! Anybody who can write to the location can write a name. So a scan takes revisions and counts
//! only from a record, or from an object that it has read.

use std::mem;

use bytes::Bytes;
use quorate_store::{Timeline, TimelineId};

use crate::catalog::{FullCopy, LogChunk};
use crate::effect::MemberView;
use crate::error::BackupError;
use crate::limits::{MAX_TIMELINES, PAGE_NAMES, ROUTINE_BYTES};
use crate::log::LogEntries;
use crate::object::{
    Exchange, FULL, LOG, PARTS, RECORD, Request, Response, StoreResult, if_readable,
};
use crate::prefix::{add_prefix, prefix_of, strip_prefix, timeline_of};
use crate::record::RecordObject;
use crate::repository::Repository;
use crate::timelines::{Folder, Timelines};

/// The most full copies, and the most chunks, that are read to find a valid one.
const MAX_READ_OBJECTS: usize = 8;

/// One pass over a location. Its requests are to the whole location.
#[derive(Default)]
pub(crate) struct Scan {
    state: ScanState,
    /// The timeline that matters most. Once the folders are listed, `None` if it has none.
    own_id: Option<TimelineId>,
    /// In a member's routine scan: the index up to which it has its own log. No log is then listed
    /// further back than needed to find its end.
    applied_index: Option<u64>,
    /// The timelines that are left to read.
    pending: Vec<TimelineId>,
    current: Folder,
    /// Its last full copies that are left to read.
    unread_copies: Vec<FullCopy>,
    /// Its last chunks, as far as they are newer than its record and left to read.
    unread_chunks: Vec<LogChunk>,
    found: Vec<Folder>,
    /// Describes the first invalid object.
    invalid_object: Option<String>,
}

#[derive(Clone, Copy, Default)]
enum ScanState {
    #[default]
    Start,
    ListFolders,
    GetRecord,
    ListCopies,
    ListLog,
    GetChunk(LogChunk),
    GetCopy(FullCopy),
    ListParts,
}

impl Scan {
    /// The scan of a running member.
    pub(crate) fn routine(member: &MemberView<'_>) -> Self {
        Self {
            own_id: member.ancestry.timeline.as_ref().map(|timeline| timeline.id),
            applied_index: Some(member.applied.index),
            ..Self::default()
        }
    }

    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`],
    /// [`BackupError::TooManyFolders`].
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
    ) -> Result<Exchange<Timelines>, BackupError> {
        if let Err(error @ BackupError::Corrupt(..)) = &response {
            self.report(error);
        }
        let is_beside_own = self.own_id.is_some_and(|id| id != self.current.id());
        let may_be_older = self.own_id != Some(self.current.id())
            && self.current.record.is_none()
            && matches!(self.state, ScanState::GetRecord | ScanState::GetCopy(_));
        match self.advance(response) {
            // The folder of an earlier build. Only a converting store shows it (BACKUP-15).
            Err(BackupError::Older(_)) if may_be_older => {
                self.current = Folder::default();
                Ok(self.read_next())
            }
            // Anybody can write such an object, even without the key (BACKUP-17).
            Err(BackupError::Older(name) | BackupError::Newer(name)) if is_beside_own => {
                let reason = "it has a format that this version of Quorate does not read";
                self.invalid_object.get_or_insert(format!("{name}: {reason}"));
                self.current = Folder::default();
                Ok(self.read_next())
            }
            step => step,
        }
    }

    fn advance(&mut self, response: StoreResult) -> Result<Exchange<Timelines>, BackupError> {
        let id = self.current.id();
        let response = strip_prefix(id, response);
        let request;
        (self.state, request) = match self.state {
            ScanState::Start => {
                self.state = ScanState::ListFolders;
                return Ok(Exchange::Send(Request::ListFolders(String::new())));
            }
            ScanState::ListFolders => {
                let folders = match response {
                    // The member decides whether it is new, or not mounted (BACKUP-19).
                    Err(BackupError::NoDirectory(_)) if self.applied_index.is_some() => Vec::new(),
                    response => response?.names(),
                };
                self.choose_folders(&folders)?;
                return Ok(self.read_next());
            }
            ScanState::GetRecord => {
                self.take_record(response)?;
                (ScanState::ListCopies, Request::list_page(FULL, 0))
            }
            ScanState::ListCopies => self.take_copies(response?),
            ScanState::ListLog => match self.take_log(response?) {
                Some(request) => (ScanState::ListLog, request),
                None => return Ok(self.get_newest_chunk()),
            },
            ScanState::GetChunk(chunk) => {
                self.take_chunk(&chunk, response)?;
                return Ok(self.get_newest_chunk());
            }
            ScanState::GetCopy(copy) => match self.take_object(response)? {
                Some(_) => {
                    self.current.verified = copy.point;
                    self.list_log_after(copy)
                }
                None => self.get_newest_copy(),
            },
            ScanState::ListParts => {
                self.current.has_only_parts = !response?.numbers::<3>(PARTS).is_empty();
                return Ok(self.end_timeline());
            }
        };
        Ok(Exchange::Send(add_prefix(id, request)))
    }

    fn choose_folders(&mut self, folders: &[String]) -> Result<(), BackupError> {
        self.pending.extend(folders.iter().filter_map(|folder| timeline_of(folder)));
        self.own_id.take_if(|id| !self.pending.contains(id));
        if self.pending.len() <= MAX_TIMELINES && folders.len() < PAGE_NAMES {
            return Ok(());
        }
        let Some(own_id) = self.own_id else {
            return Err(BackupError::TooManyFolders(MAX_TIMELINES));
        };
        // A cluster that has begun its timeline needs no other one to continue it (BACKUP-17).
        self.report(&BackupError::TooManyFolders(MAX_TIMELINES));
        self.pending = vec![own_id];
        Ok(())
    }

    /// A record that cannot be read fails no scan: it may be another cluster's.
    fn take_record(&mut self, response: StoreResult) -> Result<(), BackupError> {
        if let Err(BackupError::Key(reason)) = response {
            self.current.key_error = Some(reason);
        }
        let id = self.current.id();
        let name = prefix_of(id) + RECORD;
        let mut object = RecordObject::read(&name, response)?;
        if matches!(&object, RecordObject::Valid(record) if record.timeline.id != id) {
            object = RecordObject::undecodable(&name);
        }
        let record = match object {
            RecordObject::Valid(record) => *record,
            RecordObject::Missing => return Ok(()),
            RecordObject::Damaged(damage) => {
                if self.current.key_error.is_none() {
                    self.invalid_object.get_or_insert_with(|| damage.clone());
                }
                self.current.record_damage = Some(damage);
                return Ok(());
            }
        };
        self.current.timeline = record.timeline.clone();
        self.current.last_upload = record.last_upload;
        self.current.verified = record.last_upload.unwrap_or_default().point;
        self.current.record = Some(record);
        Ok(())
    }

    fn take_copies(&mut self, page: Response) -> (ScanState, Request) {
        let rest = next_page(FULL, &page);
        self.unread_copies.extend(FullCopy::listed(page));
        self.unread_copies.drain(..self.unread_copies.len().saturating_sub(MAX_READ_OBJECTS));
        if let Some(request) = rest {
            return (ScanState::ListCopies, request);
        }
        // If none is valid, a restore of this one says why.
        self.current.tail.copies.extend(self.unread_copies.last());
        self.get_newest_copy()
    }

    /// The name of a copy decides where the log is listed, so one beyond the record must be valid.
    fn get_newest_copy(&mut self) -> (ScanState, Request) {
        match self.unread_copies.pop() {
            Some(copy) if copy.point.index <= self.current.verified.index => {
                self.list_log_after(copy)
            }
            Some(copy) => (ScanState::GetCopy(copy), Request::Get(copy.name())),
            None => self.list_log(0),
        }
    }

    fn list_log_after(&mut self, copy: FullCopy) -> (ScanState, Request) {
        self.current.tail.copies = vec![copy];
        self.list_log(copy.point.index)
    }

    fn list_log(&self, mut first: u64) -> (ScanState, Request) {
        if let Some(applied_index) = self.applied_index {
            first = first.max(self.current.verified.index);
            // The leader lists its own log afterwards.
            if self.own_id == Some(self.current.id()) {
                first = first.max(applied_index);
            }
        }
        (ScanState::ListLog, Request::list_page(LOG, first))
    }

    /// Returns the request for the next page, if there is one.
    fn take_log(&mut self, page: Response) -> Option<Request> {
        let rest = next_page(LOG, &page);
        let chunks = LogChunk::listed(page);
        let recorded_index = self.current.last_upload.map_or(0, |upload| upload.point.index);
        self.unread_chunks.extend(chunks.iter().filter(|chunk| chunk.end.index > recorded_index));
        self.unread_chunks.drain(..self.unread_chunks.len().saturating_sub(MAX_READ_OBJECTS));
        self.current.tail.log.extend(chunks);
        self.current.tail.summarize();
        rest
    }

    /// Reads a chunk whose name claims a later upload than the record.
    fn get_newest_chunk(&mut self) -> Exchange<Timelines> {
        let Some(chunk) = self.unread_chunks.pop() else {
            return self.list_parts();
        };
        self.state = ScanState::GetChunk(chunk);
        let request = Request::GetAtMost(chunk.name(), ROUTINE_BYTES);
        Exchange::Send(add_prefix(self.current.id(), request))
    }

    /// A lagging copy of the location may have nothing else of a timeline. That only matters to a
    /// restore or a rescue.
    fn list_parts(&mut self) -> Exchange<Timelines> {
        let is_routine = self.applied_index.is_some();
        if is_routine || self.current.record.is_some() || self.current.last_index() > 0 {
            return self.end_timeline();
        }
        self.state = ScanState::ListParts;
        Exchange::Send(add_prefix(self.current.id(), Request::list_page(PARTS, 0)))
    }

    fn take_chunk(&mut self, chunk: &LogChunk, response: StoreResult) -> Result<(), BackupError> {
        let Some(content) = self.take_object(response)? else { return Ok(()) };
        let Ok(entries) = LogEntries::decode(chunk, content) else { return Ok(()) };
        self.current.verified = self.current.verified.max(chunk.end);
        if let Some(end) = entries.upload_end(chunk) {
            self.current.last_upload = Some(end);
            self.unread_chunks.clear();
        }
        Ok(())
    }

    /// The content of an object, if it is valid.
    fn take_object(&mut self, response: StoreResult) -> Result<Option<Bytes>, BackupError> {
        if let Err(BackupError::Key(reason)) = response
            && self.current.record.is_none()
            && self.own_id != Some(self.current.id())
        {
            self.current.key_error = Some(reason);
        }
        // Only a restore of this timeline must fail (BACKUP-17).
        if let Err(BackupError::Unconvertible(_)) = response {
            return Ok(None);
        }
        Ok(if_readable(response)?.and_then(Response::object))
    }

    fn report(&mut self, error: &BackupError) {
        self.invalid_object.get_or_insert_with(|| error.to_string());
    }

    fn end_timeline(&mut self) -> Exchange<Timelines> {
        self.found.push(mem::take(&mut self.current));
        self.read_next()
    }

    fn read_next(&mut self) -> Exchange<Timelines> {
        let Some(id) = self.pending.pop() else {
            return Exchange::Done(Timelines::new(
                mem::take(&mut self.found),
                self.invalid_object.take(),
            ));
        };
        self.current.timeline = Timeline::new(id);
        self.unread_copies.clear();
        self.unread_chunks.clear();
        self.state = ScanState::GetRecord;
        Exchange::Send(add_prefix(id, Request::Get(RECORD.into())))
    }
}

impl Repository {
    /// Lists the timelines of this location.
    ///
    /// # Errors
    /// [`BackupError::Store`], [`BackupError::Older`], [`BackupError::Newer`],
    /// [`BackupError::TooManyFolders`].
    pub fn timelines(&self) -> Result<Timelines, BackupError> {
        self.timelines_for(None)
    }

    /// As [`Self::timelines`]. If the timeline `own_id` has a folder, no object in another one
    /// causes an error (BACKUP-17).
    ///
    /// # Errors
    /// As [`Self::timelines`].
    pub fn timelines_for(&self, own_id: Option<TimelineId>) -> Result<Timelines, BackupError> {
        let mut scan = Scan { own_id, ..Scan::default() };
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
