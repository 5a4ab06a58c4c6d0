//! Deletes the objects that no moment within the retention period needs (BACKUP-5).
//!
//! The *base* is the newest intact full copy from before that period. Every moment of the period is
//! restored from the base or a later copy, so only objects that are older than the base are
//! deleted. This needs no coordination with other leaders: whatever they are still uploading is
//! either newer than the base and stays, or is not needed. That includes parts without a listed
//! copy. They look abandoned, but the write that lists their copy may still be in flight.
//!
//! Only the writer whose copy has failed knows better, and passes its [`Leftovers`]. If it has not
//! tried to list the copy, the parts are deleted first. Otherwise the copy is listed last, when
//! there is space again: its parts could never expire while they keep the store full.

use quorate_planted::{planted, test_assert};
use quorate_store::ClusterTime;

use crate::catalog::{FullCopy, LogChunk};
use crate::copy::cluster_time_of;
use crate::error::BackupError;
use crate::job::Leftovers;
use crate::object::{Exchange, FULL, LOG, PARTS, Request, StoreResult, if_readable, name};
use crate::prefix::{add_prefix, strip_prefix};
use quorate_store::TimelineId;

/// One pass over the repository. If it fails, the next one deletes the rest.
#[derive(Debug, Default)]
pub struct Expiry {
    state: ExpiryState,
    /// No other timeline is touched: its cluster times mean something else.
    timeline: TimelineId,
    /// The start of the retention period. `None`: only the leftovers are deleted.
    oldest: Option<ClusterTime>,
    /// This process has not written the newest copy, which may be damaged. So it is not the base.
    distrusts_newest: bool,
    leftovers: Leftovers,
    copies: Vec<FullCopy>,
    /// Index, time and number of each part.
    parts: Vec<[u64; 3]>,
    /// Position of the base in `copies`.
    base: Option<usize>,
    /// The listing in flight is a second attempt.
    is_relisting: bool,
}

#[derive(Clone, Copy, Debug, Default)]
enum ExpiryState {
    #[default]
    Start,
    ListCopies,
    ListParts,
    /// Reads the cluster time of the copy at this position.
    GetFirstPart(usize),
    /// These three have the log index of the base.
    DeleteCopies(u64),
    DeleteParts(u64),
    ListLog(u64),
    DeleteLog,
    PutListing,
}

impl Expiry {
    pub(crate) fn new(oldest: Option<ClusterTime>, leftovers: Leftovers) -> Self {
        Self { oldest, leftovers, ..Self::default() }
    }

    pub(crate) fn distrust_newest(mut self, distrusts: bool) -> Self {
        self.distrusts_newest = distrusts;
        self
    }

    pub(crate) fn in_timeline(self, timeline: TimelineId) -> Self {
        Self { timeline, ..self }
    }

    /// Takes the outcome of the previous request to the whole location; see [`Exchange`].
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub fn step(&mut self, response: StoreResult) -> Result<Exchange<()>, BackupError> {
        if !self.leftovers.parts.is_empty() {
            let parts = std::mem::take(&mut self.leftovers.parts);
            return Ok(Exchange::Send(Request::Delete(parts)));
        }
        let timeline = self.timeline;
        Ok(match self.advance(strip_prefix(timeline, response))? {
            Exchange::Send(request) => Exchange::Send(add_prefix(timeline, request)),
            Exchange::Done(()) => {
                self.state = ExpiryState::PutListing;
                self.leftovers.listing.take().map_or(Exchange::Done(()), Exchange::Send)
            }
        })
    }

    fn advance(&mut self, response: StoreResult) -> Result<Exchange<()>, BackupError> {
        let request;
        (self.state, request) = match (self.state, response) {
            (ExpiryState::GetFirstPart(position), response) => {
                return self.examine_copy(position, response);
            }
            // Parts that could not be deleted expire with the next copy.
            (ExpiryState::Start, _) if self.oldest.is_none() => return Ok(Exchange::Done(())),
            (ExpiryState::Start, _) => (ExpiryState::ListCopies, Request::list(FULL, 0)),
            (ExpiryState::PutListing, _) => return Ok(Exchange::Done(())),
            (_, Err(error)) => return Err(error),
            (ExpiryState::ListCopies, Ok(response)) => {
                self.copies = FullCopy::listed(response);
                (ExpiryState::ListParts, Request::list(PARTS, 0))
            }
            (ExpiryState::ListParts, Ok(response)) => {
                self.parts = response.numbers(PARTS);
                if let Some(request) = self.relist(PARTS, self.parts.is_empty()) {
                    return Ok(Exchange::Send(request));
                }
                return Ok(self.get_copy(0));
            }
            (ExpiryState::DeleteCopies(base), _) => {
                let parts = self.parts.iter().filter(|[index, ..]| self.is_expired(*index, base));
                let names = parts.map(|numbers| name(PARTS, numbers)).collect();
                (ExpiryState::DeleteParts(base), Request::Delete(names))
            }
            (ExpiryState::DeleteParts(base), _) => {
                (ExpiryState::ListLog(base), Request::list(LOG, 0))
            }
            (ExpiryState::ListLog(base), Ok(response)) => {
                let mut log = LogChunk::listed(response);
                if let Some(request) = self.relist(LOG, log.is_empty()) {
                    return Ok(Exchange::Send(request));
                }
                // The leader continues after the last chunk, even if a copy is newer.
                log.pop();
                log.retain(|chunk| chunk.end.index < base);
                let names = log.iter().map(LogChunk::name).collect();
                (ExpiryState::DeleteLog, Request::Delete(names))
            }
            (ExpiryState::DeleteLog, _) => return Ok(Exchange::Done(())),
        };
        Ok(Exchange::Send(request))
    }

    /// Repeats an empty listing from the oldest copy on. SeaweedFS 4.18 ends the listing of a
    /// versioned bucket at a page of deleted objects, and those precede that copy.
    fn relist(&mut self, folder: &str, is_empty: bool) -> Option<Request> {
        self.is_relisting = is_empty && !self.is_relisting && !self.copies.is_empty();
        self.is_relisting.then(|| Request::list(folder, self.copies[0].point.index))
    }

    /// Whether the parts with this log index are no longer needed. `base` is the index of the base.
    fn is_expired(&self, index: u64, base: u64) -> bool {
        if planted!(DeletesPartsOfLateCopy) {
            let is_listed = self.copies.iter().any(|copy| copy.point.index == index);
            if !is_listed && self.copies.iter().any(|copy| copy.point.index > index) {
                return true;
            }
        }
        index < base
    }

    /// Reads the age of the first complete copy from a position on.
    fn get_copy(&mut self, from: usize) -> Exchange<()> {
        let is_complete = |position: &usize| self.copies[*position].is_complete(&self.parts);
        let mut candidates = (from..self.copies.len()).filter(is_complete);
        if self.distrusts_newest {
            candidates.next_back();
        }
        let Some(position) = candidates.next() else {
            return self.delete_copies();
        };
        self.state = ExpiryState::GetFirstPart(position);
        Exchange::Send(Request::Get(self.copies[position].part_name(0)))
    }

    fn examine_copy(
        &mut self,
        position: usize,
        response: StoreResult,
    ) -> Result<Exchange<()>, BackupError> {
        // BACKUP-6: the time in the name of the copy is from a wall clock, so it is not used.
        let name = self.copies[position].part_name(0);
        let time = response.and_then(|response| cluster_time_of(&name, response.content(&name)?));
        let Some(time) = if_readable(time)? else {
            // An unreadable copy cannot be the base.
            return Ok(self.get_copy(position + 1));
        };
        if Some(time) <= self.oldest {
            self.base = Some(position);
            return Ok(self.get_copy(position + 1));
        }
        // This copy is within the retention period, so the search for the base ends.
        if planted!(ExpiresBaseCopy) {
            self.base = Some(position);
        }
        Ok(self.delete_copies())
    }

    /// The copies go first, so that none is listed without its parts.
    fn delete_copies(&mut self) -> Exchange<()> {
        let Some(base) = self.base else {
            return Exchange::Done(());
        };
        assert!(self.oldest.is_some(), "BACKUP-5: without a retention period, no copy expires");
        test_assert!(self.copies[base].is_complete(&self.parts), "BACKUP-5: the base is complete");
        self.state = ExpiryState::DeleteCopies(self.copies[base].point.index);
        let names = self.copies[..base].iter().map(FullCopy::name);
        Exchange::Send(Request::Delete(names.collect()))
    }
}
