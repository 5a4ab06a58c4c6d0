//! Finds out where a leader continues the log in its folder.
//!
//! [`Tail::list`] lists the newest full copy and the log after it. [`OwnFolder::compare`] then
//! compares the last upload with the member's own log, which has three outcomes:
//!
//! - The member has the same entry: the log continues after it.
//! - The member lacks that entry: unless another member continues the log (`delegation`), it starts
//!   anew, after a gap, with a new full copy.
//! - The entry differs, or its epoch is not the member's: the cluster has lost writes, or a copy of
//!   it has run. It must not mix its writes with those in the folder (BACKUP-4). So it
//!   finds the last upload that both have, and the cluster begins a new timeline there.
//!
//! A copy that runs at the same time has also uploaded other entries under indexes that this member
//! has used. So chunks that overlap are compared, too. Those of a former leader pass.
//!
//! BACKUP-11: a leader that finds other entries in its folder branches, and stays backed up. A gap,
//!     or an object that is damaged or only a name, causes no branch.

use quorate_planted::planted;
use quorate_store::{TimelineId, Value};

use crate::catalog::{Catalog, FullCopy, LogChunk, UploadEnd};
use crate::error::BackupError;
use crate::host::{Host, MemberView};
use crate::limits::ROUTINE_BYTES;
use crate::log::LogEntries;
use crate::object::{AsyncStore, FULL, LOG, PARTS, Request, Response, StoreResult, if_readable};
use crate::point::Point;
use crate::prefix::{add_prefix, strip_prefix};
use crate::session::Session;

/// The most chunks beyond the member's log that a comparison reads. Any valid one is a fork.
const MAX_LATER_CHUNKS: usize = 16;

/// The index of a fork that no chunk shows, so that it excludes none from the common past.
const UNKNOWN_FORK_INDEX: u64 = u64::MAX;

/// The end of a folder.
pub(crate) struct Tail {
    /// Only the newest full copy, unless it is incomplete or unreadable, and the end of the log, at
    /// least from that copy on.
    pub(crate) catalog: Catalog,
    /// All listed full copies, oldest first.
    pub(crate) listed_copies: Vec<Point>,
    /// The log index from which the log was listed.
    pub(crate) from_index: u64,
}

/// The folder of the cluster's timeline. Its requests name objects relative to that.
pub(crate) struct OwnFolder<'a, H> {
    pub(crate) session: &'a mut Session<H>,
    pub(crate) id: TimelineId,
    /// Receives the description of a corrupt object.
    pub(crate) invalid_object: &'a mut Option<String>,
}

/// How a leader continues.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Resumption {
    /// After this state, with which the log in the folder ends.
    After(Point),
    /// The folder has no log yet.
    NewLog,
    /// The member cannot continue the log in the folder, and needs a new full copy.
    Gap {
        /// The end of the last chunk, if that is corrupt.
        corrupt_index: Option<u64>,
    },
    /// The folder has entries that the member does not have. None was seen before this index.
    Fork(u64),
}

impl Tail {
    /// `uploaded_index` is that of the last known upload, or 0. If the folder `lacks_record`, only
    /// the copy can show that the key is wrong (BACKUP-7).
    pub(crate) async fn list(
        folder: &mut impl AsyncStore,
        uploaded_index: u64,
        lacks_record: bool,
    ) -> Result<Self, BackupError> {
        let listed = FullCopy::listed(folder.execute(Request::list(FULL, 0)).await?);
        let mut from = listed.last().map_or(0, |copy| copy.point.index);
        let parts = folder.execute(Request::list(PARTS, from)).await?.numbers(PARTS);
        let mut log = LogChunk::listed(folder.execute(Request::list(LOG, from)).await?);
        while log.is_empty() && from > 0 {
            // The copy was uploaded before the entries that lead to it. A listing from the start
            // comes last, because SeaweedFS 4.18 ends it at a page of delete markers.
            from = if uploaded_index < from { uploaded_index } else { 0 };
            log = LogChunk::listed(folder.execute(Request::list(LOG, from)).await?);
        }
        let mut catalog = Catalog { log, ..Catalog::default() };
        if let Some(copy) = listed.last().filter(|copy| copy.is_complete(&parts)) {
            let response = folder.execute(Request::Get(copy.name())).await;
            if lacks_record && let Err(BackupError::Key(reason)) = response {
                return Err(BackupError::Key(reason));
            }
            if if_readable(response)?.and_then(Response::object).is_some() {
                catalog.copies.push(*copy);
            }
        }
        let listed_copies = listed.iter().map(|copy| copy.point).collect();
        Ok(Self { catalog, listed_copies, from_index: from })
    }
}

impl<H: Host> OwnFolder<'_, H> {
    /// Compares the listed log with that of the member, which must have caught up since the
    /// listing. `recorded` is the last upload according to the folder's record.
    pub(crate) async fn compare(
        &mut self,
        catalog: &mut Catalog,
        recorded: Option<UploadEnd>,
    ) -> Result<Resumption, BackupError> {
        let applied_index = self.session.member.applied.index;
        // The index at which each foreign chunk begins.
        let mut forks = Vec::new();
        if has_foreign_end(catalog, recorded, &self.session.member) {
            forks.push(UNKNOWN_FORK_INDEX);
        }
        let mut resumption = Resumption::NewLog;
        let last_entries = self.read_last_chunk(&mut catalog.log, applied_index).await?;
        if let Some(last) = catalog.log.last() {
            let member = &self.session.member;
            resumption = match last_entries {
                None => Resumption::Gap { corrupt_index: Some(last.end.index) },
                Some(entries) if is_foreign(last, &entries, applied_index, member) => {
                    forks.push(last.first);
                    Resumption::Fork(last.first)
                }
                Some(_) if member.backlog.get(last.end.index).is_some() => {
                    Resumption::After(last.end)
                }
                Some(_) => Resumption::Gap { corrupt_index: None },
            };
        }
        // After a fork, too: the cluster must branch before the first of the other entries.
        for chunk in overlapping_chunks(catalog).iter().rev() {
            if let Some(entries) = self.read_chunk(chunk).await?
                && is_foreign(chunk, &entries, applied_index, &self.session.member)
            {
                forks.push(chunk.first);
            }
        }
        Ok(forks.into_iter().min().map_or(resumption, Resumption::Fork))
    }

    /// Bisects the log before a fork for the last upload that is known to belong to the member's
    /// past.
    pub(crate) async fn find_common_upload(
        &mut self,
        fork_index: u64,
    ) -> Result<Option<UploadEnd>, BackupError> {
        // The chunks between the last own one and the first other one that were read so far.
        let mut chunks = LogChunk::listed(self.execute(Request::list(LOG, 0)).await?);
        let end_index = fork_index.min(self.session.member.applied.index + 1);
        chunks.retain(|chunk| chunk.end.index < end_index);
        let mut common = None;
        while !chunks.is_empty() {
            let middle = chunks.len() / 2;
            let chunk = chunks[middle];
            let Some(entries) = self.read_chunk(&chunk).await? else {
                chunks.truncate(middle);
                continue;
            };
            let member = &self.session.member;
            if has_other_entries(&chunk, &entries, member) {
                chunks.truncate(middle);
                continue;
            }
            match entries.upload_end(&chunk) {
                Some(end) if end.compare(&member.ancestry).is_same_log() => {
                    common = Some(end);
                    chunks.drain(..=middle);
                }
                Some(_) => chunks.truncate(middle),
                // It is only a part of an upload, so its neighbours decide.
                None => {
                    chunks.remove(middle);
                }
            }
        }
        Ok(common)
    }

    /// First removes invalid chunks beyond the member's log, because anybody can write a name.
    async fn read_last_chunk(
        &mut self,
        log: &mut Vec<LogChunk>,
        applied_index: u64,
    ) -> Result<Option<LogEntries>, BackupError> {
        let mut removed_chunks = 0;
        while let Some(chunk) = log.last() {
            let entries = self.read_chunk(chunk).await?;
            if entries.is_some() || chunk.end.index <= applied_index {
                return Ok(entries);
            }
            log.pop();
            removed_chunks += 1;
            if removed_chunks == MAX_LATER_CHUNKS {
                log.retain(|chunk| chunk.end.index <= applied_index);
            }
        }
        Ok(None)
    }

    /// Returns `None` if the chunk is missing or corrupt.
    async fn read_chunk(&mut self, chunk: &LogChunk) -> Result<Option<LogEntries>, BackupError> {
        // Only its last entry can make a chunk long, and this member may know that length.
        let last_entry = self.session.member.backlog.get(chunk.end.index);
        let max_bytes = ROUTINE_BYTES + last_entry.map_or(0, |(_, entry)| u64::from(entry.len));
        let response = self.execute(Request::GetAtMost(chunk.name(), max_bytes)).await;
        let content = response.and_then(|response| response.content(&chunk.name()));
        match content.and_then(|content| LogEntries::decode(chunk, content)) {
            Err(BackupError::Corrupt(..)) => Ok(None),
            decoded => decoded.map(Some),
        }
    }
}

impl<H: Host> AsyncStore for OwnFolder<'_, H> {
    async fn execute(&mut self, request: Request) -> StoreResult {
        let response = self.session.execute(add_prefix(self.id, request)).await;
        if let Err(error @ BackupError::Corrupt(..)) = &response {
            *self.invalid_object = Some(error.to_string());
        }
        strip_prefix(self.id, response)
    }
}

/// Whether the record or the newest copy shows entries that the member does not have.
fn has_foreign_end(catalog: &Catalog, recorded: Option<UploadEnd>, member: &MemberView) -> bool {
    // The listing has read that copy's object.
    if catalog.copies.iter().any(|copy| copy.point.index > member.applied.index) {
        return true;
    }
    recorded.is_some_and(|upload| {
        upload.point.index > member.applied.index || upload.is_foreign_to(&member.ancestry)
    })
}

/// Those since the newest copy, without the last one.
fn overlapping_chunks(catalog: &Catalog) -> Vec<LogChunk> {
    if planted!(IgnoresChunksOfClone) {
        return Vec::new();
    }
    let mut chunks = catalog.overlapping_chunks();
    chunks.retain(|chunk| Some(chunk) != catalog.log.last());
    chunks
}

/// `applied_index` is the member's index when it had just caught up.
fn is_foreign(
    chunk: &LogChunk,
    entries: &LogEntries,
    applied_index: u64,
    member: &MemberView,
) -> bool {
    // Equal entries are not enough: copies begin a term with the same empty one.
    chunk.end.index > applied_index
        || has_other_entries(chunk, entries, member)
        || entries.upload_end(chunk).is_some_and(|end| end.is_foreign_to(&member.ancestry))
}

/// Compares a chunk with the entries that the member still has. Only they show a copy of a leader's
/// memory, which has the same epoch.
fn has_other_entries(chunk: &LogChunk, entries: &LogEntries, member: &MemberView) -> bool {
    (chunk.first..).zip(&entries.entries).any(|(index, (term, command))| {
        let local = member.backlog.get(index);
        local.is_some_and(|(local_term, at)| *term != local_term || !Value::verifies(&at, command))
    })
}
