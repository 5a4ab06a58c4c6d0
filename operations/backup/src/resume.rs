//! Finds out where a leader continues the log in a repository.
//!
//! [`TailListing`] lists the newest full copy and the log after it. [`Comparison`] then compares
//! the last uploaded entry with the member's own, which has three outcomes:
//!
//! - They are equal: the log continues after it.
//! - The member no longer has that entry: the log starts anew, after a gap, with a new full copy.
//! - They differ: the cluster has lost writes, or a clone of it is running. It must not mix its
//!   history with the one in the repository (BACKUP-4). It records the conflict there, because
//!   later it may no longer have the entry that proves it.
//!
//! A clone has also uploaded other entries under indexes that this member has used. So chunks that
//! overlap are compared, too. Those of a former leader pass; one of a clone may lie between the
//! full copy and the end of the log, which therefore needs a new copy.
//!
//! BACKUP-11: of a cluster and its clone, one is refused, and the other one takes a new full copy.

use std::mem;

use quorate_planted::planted;
use quorate_store::Value;

use crate::backlog::Backlog;
use crate::catalog::{Catalog, FullCopy, LogChunk, Point};
use crate::error::BackupError;
use crate::limits::ROUTINE_BYTES;
use crate::log::LogEntries;
use crate::object::{CONFLICT, Exchange, FULL, LOG, PARTS, Request, StoreResult, if_readable};

/// Lists only the newest full copy, unless it is incomplete or has another key, and the end of the
/// log, at least from that copy on.
#[derive(Default)]
pub(crate) struct TailListing {
    state: ListingState,
    catalog: Catalog,
    /// The log index at which the listing of the log starts.
    from: u64,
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
    pub(crate) fn new(checks_key: bool) -> Self {
        Self { checks_key, ..Self::default() }
    }

    pub(crate) fn step(&mut self, response: StoreResult) -> Result<Exchange<Catalog>, BackupError> {
        let Catalog { copies, log } = &mut self.catalog;
        let request;
        (self.state, request) = match self.state {
            ListingState::Start => (ListingState::ListCopies, Request::list(FULL, 0)),
            ListingState::ListCopies => {
                copies.extend(FullCopy::listed(response?).pop());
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
                if log.is_empty() && mem::take(&mut self.from) > 0 {
                    // The copy was uploaded before the entries that lead to it.
                    (ListingState::ListLog, Request::list(LOG, 0))
                } else if let Some(copy) = copies.first() {
                    (ListingState::GetCopy, Request::Get(copy.name()))
                } else {
                    return Ok(Exchange::Done(mem::take(&mut self.catalog)));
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
                return Ok(Exchange::Done(mem::take(&mut self.catalog)));
            }
        };
        Ok(Exchange::Send(request))
    }
}

/// Compares the log in a repository with that of the member.
pub(crate) struct Comparison {
    state: ComparisonState,
    catalog: Catalog,
    /// The member's state after it has caught up.
    applied: Point,
    /// The chunks that are left to compare, newest first.
    pending: Vec<LogChunk>,
    /// Whether the member cannot vouch for the uploaded log, so that it needs a new full copy.
    pub(crate) distrusts_log: bool,
}

#[derive(Clone, Copy)]
enum ComparisonState {
    Start,
    GetChunk(LogChunk),
    /// `is_proven`: this comparison has found a conflict itself.
    GetConflict {
        is_proven: bool,
    },
    PutConflict,
}

/// The catalog, and the state after which the log continues.
type ComparisonStep = Result<Exchange<(Catalog, Point)>, BackupError>;

impl Comparison {
    pub(crate) fn new(catalog: Catalog, applied: Point) -> Self {
        let copied = catalog.copies.last().map_or(0, |copy| copy.point.index);
        let overlaps = |pair: &&[LogChunk]| {
            if planted!(IgnoresChunksOfClone) {
                return false;
            }
            pair[1].first.max(copied) <= pair[0].end.index
        };
        let overlapping = catalog.log.windows(2).filter(overlaps).flatten();
        let mut pending: Vec<_> = overlapping.chain(catalog.log.last()).rev().copied().collect();
        pending.dedup();
        Self { state: ComparisonState::Start, pending, catalog, applied, distrusts_log: false }
    }

    /// # Errors
    /// [`BackupError::NewerWrites`] if the repository has entries that this cluster has not.
    pub(crate) fn step(&mut self, response: StoreResult, backlog: &Backlog) -> ComparisonStep {
        let last_index = self.catalog.last_index();
        match self.state {
            ComparisonState::Start if last_index > self.applied.index => self.get_conflict(true),
            ComparisonState::Start if self.pending.is_empty() => self.start_new_log(),
            ComparisonState::Start => self.get_next_chunk(backlog),
            ComparisonState::GetChunk(chunk) => {
                let matches_log = matches_log(&chunk, response, backlog)?;
                self.distrusts_log |= matches_log == Some(false);
                // Only the last chunk decides whether the log continues.
                if !self.pending.is_empty() {
                    return self.get_next_chunk(backlog);
                }
                match matches_log {
                    Some(false) => self.get_conflict(true),
                    Some(true) => self.continue_after(chunk.end),
                    None => self.get_next_chunk(backlog),
                }
            }
            ComparisonState::GetConflict { is_proven } => {
                // A recorded conflict holds until the log grows.
                let content = last_index.to_le_bytes().to_vec();
                if response?.object().is_some_and(|found| found == content) {
                    self.distrusts_log = true;
                    return Err(BackupError::NewerWrites(self.end().to_string()));
                }
                if is_proven {
                    self.state = ComparisonState::PutConflict;
                    return Ok(Exchange::Send(Request::put(CONFLICT, content)));
                }
                let after_revision = self.catalog.log.last().map(|chunk| chunk.end.revision);
                tracing::warn!(after_revision, "cannot resume backup log: taking a full copy");
                self.distrusts_log = true;
                self.start_new_log()
            }
            // The conflict matters more than a failure to record it, which the next round retries.
            ComparisonState::PutConflict => Err(BackupError::NewerWrites(self.end().to_string())),
        }
    }

    /// The newest state in the repository.
    pub(crate) fn end(&self) -> Point {
        self.catalog.end()
    }

    fn get_next_chunk(&mut self, backlog: &Backlog) -> ComparisonStep {
        while let Some(chunk) = self.pending.pop() {
            if let Some((_, last_entry)) = backlog.get(chunk.end.index) {
                // Only its last entry can make a chunk long, and this member knows that length.
                let max_bytes = ROUTINE_BYTES + u64::from(last_entry.len);
                self.state = ComparisonState::GetChunk(chunk);
                return Ok(Exchange::Send(Request::GetAtMost(chunk.name(), max_bytes)));
            }
        }
        // The last chunk could not be compared.
        self.get_conflict(false)
    }

    fn get_conflict(&mut self, is_proven: bool) -> ComparisonStep {
        self.distrusts_log |= is_proven;
        self.state = ComparisonState::GetConflict { is_proven };
        Ok(Exchange::Send(Request::Get(CONFLICT.into())))
    }

    fn start_new_log(&mut self) -> ComparisonStep {
        if planted!(GapAfterFirstCopy) {
            return self.continue_after(self.applied);
        }
        // BACKUP-10: a new log includes the current entry. Otherwise it could stay empty, and the
        // next check would start it anew, after the first full copy.
        let mut end = self.applied;
        end.index -= 1;
        self.continue_after(end)
    }

    fn continue_after(&mut self, end: Point) -> ComparisonStep {
        Ok(Exchange::Done((mem::take(&mut self.catalog), end)))
    }
}

/// Whether the entries of a chunk are the member's, as far as it has them. `None` if it is corrupt,
/// or the member has none.
fn matches_log(
    chunk: &LogChunk,
    response: StoreResult,
    backlog: &Backlog,
) -> Result<Option<bool>, BackupError> {
    let content = response.and_then(|response| response.content(&chunk.name()));
    let entries = match content.and_then(|content| LogEntries::decode(chunk, content)) {
        Err(BackupError::Corrupt(..)) => return Ok(None),
        decoded => decoded?.entries,
    };
    // The last entry is not enough: clones begin a term with the same empty one.
    let compared = (chunk.first..).zip(entries).filter_map(|(index, (term, command))| {
        let (local_term, at) = backlog.get(index)?;
        Some(term == local_term && Value::verifies(&at, &command))
    });
    Ok(compared.min())
}
