//! Deletes the objects that no moment within the retention period needs (BACKUP-5).
//!
//! The *base* is the newest intact full copy from before that period. Every moment of the period is
//! restored from the base or a later copy, so only objects that are older than the base are
//! deleted. This needs no coordination with other leaders: whatever they are still uploading is
//! either newer than the base and stays, or is not needed. That includes parts without a listed
//! copy. They look abandoned, but the write that lists their copy may still be in flight.
//!
//! A lifecycle rule may archive old copies, so that their cluster times cannot be read. The first
//! readable copy then dates them, by the times in their names.
//!
//! Only the writer whose copy has failed knows better, and passes its [`Leftovers`]. If it has not
//! tried to list the copy, the parts are deleted first. Otherwise the copy is listed last, when
//! there is space again: its parts could never expire while they keep the store full.

use std::time::Duration;

use quorate_planted::planted;
use quorate_store::{ClusterTime, TimelineId};

use crate::catalog::{FullCopy, LogChunk};
use crate::copy::cluster_time_of;
use crate::error::BackupError;
use crate::job::Leftovers;
use crate::object::{AsyncStore, ENDS, FULL, LOG, PARTS, Request, if_readable, name};
use crate::prefix::execute_in;

/// One pass over the folder of a timeline. If it fails, the next one deletes the rest.
#[derive(Debug, Default)]
pub struct Expiry {
    /// The start of the retention period. `None`: only the leftovers are deleted.
    pub(crate) oldest: Option<ClusterTime>,
    /// This process has not written the newest copy, which may be damaged. So it is not the base.
    pub(crate) distrusts_newest: bool,
    /// The regular time between two full copies.
    pub(crate) copy_interval: Duration,
    pub(crate) leftovers: Leftovers,
}

impl Expiry {
    /// `store` is that of the whole location. No other timeline is touched: its cluster times mean
    /// something else.
    ///
    /// # Errors
    /// [`BackupError::Store`].
    pub async fn run(
        &self,
        store: &mut impl AsyncStore,
        timeline: TimelineId,
    ) -> Result<(), BackupError> {
        if !self.leftovers.parts.is_empty() {
            // Parts that cannot be deleted expire with the next copy.
            let _ = store.execute(Request::Delete(self.leftovers.parts.clone())).await;
        }
        if self.oldest.is_some() {
            self.delete_expired(store, timeline).await?;
        }
        if let Some(listing) = self.leftovers.listing.clone() {
            // The schedule repeats it for as long as a copy is due.
            let _ = store.execute(listing).await;
        }
        Ok(())
    }

    async fn delete_expired(
        &self,
        store: &mut impl AsyncStore,
        id: TimelineId,
    ) -> Result<(), BackupError> {
        let copies = FullCopy::listed(execute_in(store, id, Request::list(FULL, 0)).await?);
        let mut parts = execute_in(store, id, Request::list(PARTS, 0)).await?.numbers(PARTS);
        // SeaweedFS 4.18 ends the listing of a versioned bucket at a page of deleted objects, and
        // those precede the oldest copy.
        let Some(first_index) = copies.first().map(|copy| copy.point.index) else { return Ok(()) };
        if parts.is_empty() {
            parts = execute_in(store, id, Request::list(PARTS, first_index)).await?.numbers(PARTS);
        }
        let Some(base) = self.find_base(store, id, &copies, &parts).await? else { return Ok(()) };

        // The copies go first, so that none is listed without its parts.
        let expired_copies = copies.iter().take_while(|copy| **copy != base);
        execute_in(store, id, Request::Delete(expired_copies.map(FullCopy::name).collect()))
            .await?;
        parts.retain(|[index, ..]| are_parts_expired(*index, &base, &copies));
        let names = parts.iter().map(|numbers| name(PARTS, numbers));
        execute_in(store, id, Request::Delete(names.collect())).await?;

        let mut log = LogChunk::listed(execute_in(store, id, Request::list(LOG, 0)).await?);
        if log.is_empty() {
            log = LogChunk::listed(execute_in(store, id, Request::list(LOG, first_index)).await?);
        }
        // The leader continues after the last chunk, even if a copy is newer.
        log.pop();
        log.retain(|chunk| chunk.end.index < base.point.index);
        execute_in(store, id, Request::Delete(log.iter().map(LogChunk::name).collect())).await?;
        delete_end_markers(store, id, first_index, base.point.index).await
    }

    /// `parts` has the index, time and number of each part.
    async fn find_base(
        &self,
        store: &mut impl AsyncStore,
        id: TimelineId,
        copies: &[FullCopy],
        parts: &[[u64; 3]],
    ) -> Result<Option<FullCopy>, BackupError> {
        let mut candidates: Vec<_> = copies.iter().filter(|copy| copy.is_complete(parts)).collect();
        let distrusted = if self.distrusts_newest { candidates.pop() } else { None };
        let mut base = None;
        // The copies after the base that the store refuses to read, with the last error.
        let mut archived = Vec::new();
        let mut refusal = None;
        for copy in candidates {
            let time = match read_cluster_time(store, id, copy).await {
                Ok(Some(time)) => time,
                // A corrupt copy cannot be the base.
                Ok(None) => continue,
                Err(error @ BackupError::Refused(_)) => {
                    archived.push(*copy);
                    refusal = Some(error);
                    continue;
                }
                Err(error) => return Err(error),
            };
            if Some(time) > self.oldest {
                if planted!(ExpiresBaseCopy) {
                    return Ok(Some(*copy));
                }
                return Ok(self.find_archived_base(&archived, copy, time).or(base));
            }
            base = Some(*copy);
            archived.clear();
            refusal = None;
        }
        let Some(refusal) = refusal else { return Ok(base) };
        // Even a copy that cannot be the base can date the others.
        let Some(newest) = distrusted else { return Err(refusal) };
        let time = read_cluster_time(store, id, newest).await?.ok_or(refusal)?;
        Ok(self.find_archived_base(&archived, newest, time).or(base))
    }

    /// The newest of the `archived` copies that is certainly before the retention period. The
    /// `readable` copy follows them, and has this cluster time.
    ///
    /// The times in names are from wall clocks (BACKUP-6). So the distance between two copies
    /// counts as one interval at most, and a margin of one interval absorbs a jump of a clock.
    fn find_archived_base(
        &self,
        archived: &[FullCopy],
        readable: &FullCopy,
        time: ClusterTime,
    ) -> Option<FullCopy> {
        let interval_ms = u64::try_from(self.copy_interval.as_millis()).ok()?;
        let mut time_ms = time.0.saturating_add(interval_ms);
        let mut later = readable;
        for copy in archived.iter().rev() {
            let distance_ms = later.point.time.0.saturating_sub(copy.point.time.0);
            time_ms = time_ms.checked_sub(distance_ms.min(interval_ms))?;
            if Some(ClusterTime(time_ms)) <= self.oldest {
                return Some(*copy);
            }
            later = copy;
        }
        None
    }
}

/// Returns `None` if the copy is corrupt, or has another key. The time in its name is from a wall
/// clock, so it is not used (BACKUP-6).
async fn read_cluster_time(
    store: &mut impl AsyncStore,
    id: TimelineId,
    copy: &FullCopy,
) -> Result<Option<ClusterTime>, BackupError> {
    let name = copy.part_name(0);
    let response = execute_in(store, id, Request::Get(name.clone())).await;
    if_readable(response.and_then(|response| cluster_time_of(&name, response.content(&name)?)))
}

/// Deletes the end markers before the base. `first_index` is the log index of the oldest copy.
async fn delete_end_markers(
    store: &mut impl AsyncStore,
    id: TimelineId,
    first_index: u64,
    base_index: u64,
) -> Result<(), BackupError> {
    let mut markers = execute_in(store, id, Request::list(ENDS, 0)).await?.numbers(ENDS);
    if markers.is_empty() {
        markers = execute_in(store, id, Request::list(ENDS, first_index)).await?.numbers(ENDS);
    }
    // A marker is named after an earlier upload, so the last one may still be needed.
    markers.pop();
    markers.retain(|[index, _]| *index < base_index);
    let names = markers.iter().map(|numbers| name(ENDS, numbers));
    execute_in(store, id, Request::Delete(names.collect())).await.map(drop)
}

/// Whether the parts with this log index are no longer needed.
fn are_parts_expired(index: u64, base: &FullCopy, copies: &[FullCopy]) -> bool {
    if planted!(DeletesPartsOfLateCopy) {
        let is_listed = copies.iter().any(|copy| copy.point.index == index);
        if !is_listed && copies.iter().any(|copy| copy.point.index > index) {
            return true;
        }
    }
    index < base.point.index
}
