//! Finds out where a leader continues the log in its folder.
//!
//! [`TailListing`] lists the newest full copy and the log after it. [`Comparison`] then compares
//! the last upload with the member's own log, which has three outcomes:
//!
//! - The member has the same entry: the log continues after it.
//! - The member no longer has that entry: the log starts anew, after a gap, with a new full copy.
//! - The entry differs, or its epoch is not the member's: the cluster has lost writes, or a copy of
//!   it has run. It must not mix its writes with those in the folder (BACKUP-4). [`BranchSearch`]
//!   finds the last upload that both have, and the cluster begins a new timeline there.
//!
//! A copy that runs at the same time has also uploaded other entries under indexes that this member
//! has used. So chunks that overlap are compared, too. Those of a former leader pass.
//!
//! BACKUP-11: a leader that finds other entries in its folder branches, and stays backed up. A gap,
//!     or an object that is damaged or only a name, causes no branch.

use std::mem;

use quorate_planted::planted;
use quorate_store::{Ownership, Value};

use crate::catalog::{Catalog, FullCopy, LogChunk, UploadEnd};
use crate::effect::MemberView;
use crate::error::BackupError;
use crate::limits::ROUTINE_BYTES;
use crate::log::LogEntries;
use crate::object::{Exchange, FULL, LOG, PARTS, Request, StoreResult, if_readable};
use crate::point::Point;

/// The most chunks beyond the member's log that a comparison reads. Any valid one is a fork.
const MAX_LATER_CHUNKS: usize = 16;

/// The end of a folder.
#[derive(Default)]
pub(crate) struct Tail {
    /// Only the newest full copy, unless it is incomplete or unreadable, and the end of the log, at
    /// least from that copy on.
    pub(crate) catalog: Catalog,
    /// All listed full copies, oldest first.
    pub(crate) listed_copies: Vec<Point>,
}

/// Lists a [`Tail`].
#[derive(Default)]
pub(crate) struct TailListing {
    state: ListingState,
    tail: Tail,
    /// The log index at which the listing of the log starts.
    from: u64,
    /// The log index of the last known upload; 0 if there is none.
    uploaded_index: u64,
    /// The record is missing, so only the copy can show that the key is wrong (BACKUP-7).
    checks_key: bool,
}

#[derive(Clone, Copy, Default)]
enum ListingState {
    #[default]
    Start,
    ListCopies,
    ListParts,
    ListLog,
    GetCopy,
}

impl TailListing {
    pub(crate) fn new(checks_key: bool, uploaded_index: u64) -> Self {
        Self { uploaded_index, checks_key, ..Self::default() }
    }

    pub(crate) fn step(&mut self, response: StoreResult) -> Result<Exchange<Tail>, BackupError> {
        let Catalog { copies, log, .. } = &mut self.tail.catalog;
        let request;
        (self.state, request) = match self.state {
            ListingState::Start => (ListingState::ListCopies, Request::list(FULL, 0)),
            ListingState::ListCopies => {
                let listed = FullCopy::listed(response?);
                self.tail.listed_copies = listed.iter().map(|copy| copy.point).collect();
                copies.extend(listed.last());
                self.from = copies.first().map_or(0, |copy| copy.point.index);
                (ListingState::ListParts, Request::list(PARTS, self.from))
            }
            ListingState::ListParts => {
                let parts = response?.numbers(PARTS);
                copies.retain(|copy| copy.is_complete(&parts));
                (ListingState::ListLog, Request::list(LOG, self.from))
            }
            ListingState::ListLog => {
                *log = LogChunk::listed(response?);
                if log.is_empty() && self.from > 0 {
                    // The copy was uploaded before the entries that lead to it. A listing from the
                    // start comes last, because SeaweedFS 4.18 ends it at a page of delete markers.
                    let is_earlier = self.uploaded_index < self.from;
                    self.from = if is_earlier { self.uploaded_index } else { 0 };
                    (ListingState::ListLog, Request::list(LOG, self.from))
                } else if let Some(copy) = copies.first() {
                    (ListingState::GetCopy, Request::Get(copy.name()))
                } else {
                    return Ok(Exchange::Done(mem::take(&mut self.tail)));
                }
            }
            ListingState::GetCopy => {
                if self.checks_key
                    && let Err(BackupError::Key(reason)) = response
                {
                    return Err(BackupError::Key(reason));
                }
                let content = if_readable(response)?.and_then(|response| response.object());
                if content.is_none() {
                    copies.clear();
                }
                return Ok(Exchange::Done(mem::take(&mut self.tail)));
            }
        };
        Ok(Exchange::Send(request))
    }
}

/// Compares the log in a folder with that of the member, which must have caught up since the
/// listing.
pub(crate) struct Comparison {
    state: ComparisonState,
    pub(crate) tail: Tail,
    /// The member's state after it has caught up.
    applied: Point,
    /// The last upload according to the folder's record.
    recorded: Option<UploadEnd>,
    /// The overlapping chunks that are left to compare.
    pending: Vec<LogChunk>,
    later_chunks: usize,
    /// The end of the last chunk, if that is corrupt.
    pub(crate) corrupt_index: Option<u64>,
    /// The result so far.
    resumption: Resumption,
}

#[derive(Clone, Copy)]
enum ComparisonState {
    Start,
    GetLast(LogChunk),
    GetOverlapping(LogChunk),
}

/// How a leader continues.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Resumption {
    /// After this state, with which the log in the folder ends.
    After(Point),
    /// The folder has no log yet.
    NewLog,
    /// The member cannot continue the log in the folder, and needs a new full copy.
    Gap,
    /// The folder has entries that the member does not have. None was seen before this index.
    Fork(u64),
}

impl Comparison {
    pub(crate) fn new(tail: Tail, applied: Point, recorded: Option<UploadEnd>) -> Self {
        Self {
            state: ComparisonState::Start,
            tail,
            applied,
            recorded,
            pending: Vec::new(),
            later_chunks: 0,
            corrupt_index: None,
            resumption: Resumption::NewLog,
        }
    }

    pub(crate) fn step(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Resumption>, BackupError> {
        let chunk = match self.state {
            ComparisonState::Start => {
                if self.has_foreign_end(member) {
                    self.note_fork(u64::MAX);
                }
                return Ok(self.get_last(member));
            }
            ComparisonState::GetLast(chunk) | ComparisonState::GetOverlapping(chunk) => chunk,
        };
        let entries = decode(&chunk, response)?;
        let is_later = chunk.end.index > self.applied.index;
        let ownership = entries.as_ref().map(|entries| ownership(&chunk, entries, member));
        if ownership == Some(Ownership::Foreign) || is_later && entries.is_some() {
            self.note_fork(chunk.first);
        }
        if matches!(self.state, ComparisonState::GetOverlapping(_)) {
            return Ok(self.get_overlapping(member));
        }
        if is_later && entries.is_none() {
            // Anybody can write a name. The chunk before it may be valid.
            self.tail.catalog.log.pop();
            self.later_chunks += 1;
            return Ok(self.get_last(member));
        }
        if self.resumption == Resumption::NewLog {
            self.corrupt_index = entries.is_none().then_some(chunk.end.index);
            let can_continue = entries.is_some() && member.backlog.get(chunk.end.index).is_some();
            self.resumption =
                if can_continue { Resumption::After(chunk.end) } else { Resumption::Gap };
        }
        // After a fork, too: the cluster must branch before the first of the other entries.
        self.pending = self.overlapping_chunks();
        Ok(self.get_overlapping(member))
    }

    fn note_fork(&mut self, index: u64) {
        self.resumption = match self.resumption {
            Resumption::Fork(known) => Resumption::Fork(known.min(index)),
            Resumption::After(_) | Resumption::NewLog | Resumption::Gap => Resumption::Fork(index),
        };
    }

    /// Whether the record or the newest copy shows entries that the member does not have.
    fn has_foreign_end(&self, member: &MemberView<'_>) -> bool {
        // The listing has read that copy's object.
        if self.tail.catalog.copies.iter().any(|copy| copy.point.index > self.applied.index) {
            return true;
        }
        self.recorded.is_some_and(|upload| {
            upload.point.index > self.applied.index
                || member.ancestry.epochs.ownership(upload.epoch) == Ownership::Foreign
        })
    }

    fn get_last(&mut self, member: &MemberView<'_>) -> Exchange<Resumption> {
        let log = &mut self.tail.catalog.log;
        if self.later_chunks == MAX_LATER_CHUNKS {
            log.retain(|chunk| chunk.end.index <= self.applied.index);
        }
        let Some(chunk) = log.last() else {
            return Exchange::Done(self.resumption);
        };
        self.state = ComparisonState::GetLast(*chunk);
        Exchange::Send(get(chunk, member))
    }

    /// Those since the newest copy, without the last one.
    fn overlapping_chunks(&self) -> Vec<LogChunk> {
        if planted!(IgnoresChunksOfClone) {
            return Vec::new();
        }
        let catalog = &self.tail.catalog;
        let mut chunks = catalog.overlapping_chunks();
        chunks.retain(|chunk| Some(chunk) != catalog.log.last());
        chunks
    }

    fn get_overlapping(&mut self, member: &MemberView<'_>) -> Exchange<Resumption> {
        let Some(chunk) = self.pending.pop() else {
            return Exchange::Done(self.resumption);
        };
        self.state = ComparisonState::GetOverlapping(chunk);
        Exchange::Send(get(&chunk, member))
    }
}

/// Bisects the log in a folder for the last upload that belongs to the member's past.
#[derive(Default)]
pub(crate) struct BranchSearch {
    state: SearchState,
    /// The chunks between the last own one and the first other one that were read so far.
    chunks: Vec<LogChunk>,
    found: Option<UploadEnd>,
    /// See [`Resumption::Fork`].
    fork_index: u64,
}

#[derive(Clone, Copy, Default)]
enum SearchState {
    #[default]
    Start,
    ListLog,
    /// Reads the chunk at this position.
    GetChunk(usize),
}

impl BranchSearch {
    pub(crate) fn before(fork_index: u64) -> Self {
        Self { fork_index, ..Self::default() }
    }

    /// Ends with `None` if no upload is known to be the member's.
    pub(crate) fn step(
        &mut self,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<Exchange<Option<UploadEnd>>, BackupError> {
        match self.state {
            SearchState::Start => {
                self.state = SearchState::ListLog;
                return Ok(Exchange::Send(Request::list(LOG, 0)));
            }
            SearchState::ListLog => {
                self.chunks = LogChunk::listed(response?);
                let end = self.fork_index.min(member.applied.index + 1);
                self.chunks.retain(|chunk| chunk.end.index < end);
            }
            SearchState::GetChunk(position) => self.narrow(position, response, member)?,
        }
        let middle = self.chunks.len() / 2;
        let Some(chunk) = self.chunks.get(middle) else {
            return Ok(Exchange::Done(self.found));
        };
        self.state = SearchState::GetChunk(middle);
        Ok(Exchange::Send(get(chunk, member)))
    }

    fn narrow(
        &mut self,
        position: usize,
        response: StoreResult,
        member: &MemberView<'_>,
    ) -> Result<(), BackupError> {
        let chunk = self.chunks[position];
        let Some(entries) = decode(&chunk, response)? else {
            self.chunks.truncate(position);
            return Ok(());
        };
        match (ownership(&chunk, &entries, member), entries.upload_end(&chunk)) {
            (Ownership::Own, Some(end)) => {
                self.found = Some(end);
                self.chunks.drain(..=position);
            }
            // It is only a part of an upload, so its neighbours decide.
            (Ownership::Own | Ownership::Unknown, None) => drop(self.chunks.remove(position)),
            (Ownership::Unknown, Some(_)) | (Ownership::Foreign, _) => {
                self.chunks.truncate(position);
            }
        }
        Ok(())
    }
}

fn get(chunk: &LogChunk, member: &MemberView<'_>) -> Request {
    // Only its last entry can make a chunk long, and this member may know that length.
    let last_bytes = member.backlog.get(chunk.end.index).map_or(0, |(_, entry)| entry.len);
    Request::GetAtMost(chunk.name(), ROUTINE_BYTES + u64::from(last_bytes))
}

/// Returns `None` if the chunk is missing or corrupt.
fn decode(chunk: &LogChunk, response: StoreResult) -> Result<Option<LogEntries>, BackupError> {
    let content = response.and_then(|response| response.content(&chunk.name()));
    match content.and_then(|content| LogEntries::decode(chunk, content)) {
        Err(BackupError::Corrupt(..)) => Ok(None),
        decoded => decoded.map(Some),
    }
}

/// Whether a chunk belongs to the member's past, by the entries that it still has, and by its
/// epochs.
fn ownership(chunk: &LogChunk, entries: &LogEntries, member: &MemberView<'_>) -> Ownership {
    for (index, (term, command)) in (chunk.first..).zip(&entries.entries) {
        if let Some((local_term, at)) = member.backlog.get(index)
            && (*term != local_term || !Value::verifies(&at, command))
        {
            return Ownership::Foreign;
        }
    }
    // Equal entries are not enough: copies begin a term with the same empty one.
    let epoch = entries.upload_end(chunk).map(|end| end.epoch);
    epoch.map_or(Ownership::Unknown, |epoch| member.ancestry.epochs.ownership(epoch))
}
