//! Finds the periods that a backup cannot restore, and reports them until the operator accepts
//! that.
//!
//! A gap has one of two causes. Entries are missing in the log, which a listing shows: each check
//! lists the log after the newest full copy, and a background search lists the rest. Or objects
//! have vanished or are corrupt, which only the leader that notices it can record (`window`).
//!
//! An acknowledgement is an object of its own. So any member can write it, also to a store that
//! forbids overwrites, and every later leader finds it.
//!
//! BACKUP-20: a leader reports a gap within the retention period until it is acknowledged,
//!     whichever leader has caused it. It does not confirm its backup before it has searched
//!     the whole log.

use std::ops::RangeInclusive;
use std::time::Duration;

use quorate_store::UnixMs;

use crate::catalog::{Catalog, LogChunk};
use crate::error::BackupError;
use crate::object::{Request, Response, name};
use crate::point::Point;
use crate::repository::Repository;
use crate::target::rfc3339;
use crate::window::Loss;

const ACKNOWLEDGED: &str = "acknowledged";

/// A gap that the operator has not acknowledged.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Gap {
    /// What an acknowledgement must name.
    pub id: GapId,
    /// Says what is missing, and since when the backup is restorable.
    pub description: String,
}

/// Identifies all gaps up to a point in the log.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct GapId {
    /// The backup is complete from the first full copy with at least this log index on.
    pub first_index: u64,
    /// When a leader noticed that objects were lost, in milliseconds; 0 if none were.
    pub noticed_ms: u64,
}

/// What a check has found out about the past of a folder.
#[derive(Clone, Debug, Default)]
pub(crate) struct Coverage {
    /// All listed full copies, oldest first.
    pub(crate) copies: Vec<Point>,
    /// The last missing entry after the newest one.
    pub(crate) missing_index: Option<u64>,
    pub(crate) loss: Option<Loss>,
}

/// What one leader knows about the gaps in its folder.
#[derive(Default)]
pub(crate) struct GapTracker {
    coverage: Coverage,
    /// The full copy that the uploaded log continues.
    base_copy: Option<Point>,
    /// The last missing entry before the newest full copy.
    older_missing_index: Option<u64>,
    /// The newest full copy when the running search began.
    searching: Option<Point>,
    /// The same for the last search that has ended.
    searched: Option<Point>,
    acknowledged: Vec<GapId>,
    next_listing: Duration,
}

impl GapTracker {
    /// Takes the result of the last check.
    pub(crate) fn update(&mut self, coverage: &Coverage, base_copy: Option<Point>) {
        self.base_copy = base_copy;
        if coverage.copies.last() != self.coverage.copies.last() {
            // It is before the newest copy now, until a search says otherwise.
            self.older_missing_index = self.older_missing_index.max(self.coverage.missing_index);
        }
        self.coverage.clone_from(coverage);
        if let [only] = coverage.copies[..] {
            self.older_missing_index = None;
            self.searched = Some(only);
        }
    }

    /// Whether the whole log was searched since this member became the leader.
    pub(crate) fn has_searched(&self) -> bool {
        self.searched.is_some()
    }

    /// Each full copy is followed by a search, which also finds chunks that were deleted.
    pub(crate) fn is_search_due(&self) -> bool {
        self.coverage.copies.len() > 1 && self.searched.as_ref() != self.coverage.copies.last()
    }

    pub(crate) fn begin_search(&mut self) {
        self.searching = self.coverage.copies.last().copied();
    }

    /// Takes the result of [`Repository::find_missing_entry`]; `None` if that has failed.
    pub(crate) fn end_search(&mut self, result: Option<Option<u64>>) {
        let Some(copy) = self.searching.take() else { return };
        let Some(missing_index) = result else {
            self.searched = None;
            return;
        };
        self.searched = Some(copy);
        if self.is_search_due() {
            self.older_missing_index = self.older_missing_index.max(missing_index);
        } else {
            self.older_missing_index = missing_index;
        }
    }

    /// Makes the next rounds search the log and list the acknowledgements again.
    pub(crate) fn distrust(&mut self) {
        self.searching = None;
        self.searched = None;
        self.next_listing = Duration::ZERO;
    }

    /// The request to the folder that lists the acknowledgements, unless that was done recently.
    pub(crate) fn list_acknowledgements(
        &mut self,
        now: Duration,
        pause: Duration,
    ) -> Option<Request> {
        if now < self.next_listing {
            return None;
        }
        self.next_listing = now + pause;
        Some(Request::list_page(ACKNOWLEDGED, 0))
    }

    pub(crate) fn take_acknowledgements(&mut self, listing: Response) {
        self.acknowledged = GapId::listed(listing);
    }

    /// The gap to report, if any.
    pub(crate) fn gap(&self, wall: UnixMs, retention: Option<Duration>) -> Option<Gap> {
        let mut missing_index = self.older_missing_index.max(self.coverage.missing_index);
        missing_index.take_if(|index| {
            self.is_expired(*index, wall, retention)
                || self.acknowledged.iter().any(|id| id.first_index >= *index)
        });
        let mut loss = self.coverage.loss;
        loss.take_if(|loss| {
            self.is_expired(loss.first_index, wall, retention)
                || self.acknowledged.iter().any(|id| id.includes(*loss))
        });
        let first_index = missing_index.max(loss.map(|loss| loss.first_index))?;
        let cause = match loss {
            Some(loss) => format!(
                "objects were deleted or damaged before their time, as of {}",
                rfc3339(UnixMs(loss.noticed_ms))
            ),
            None => "its log has a gap".to_owned(),
        };
        let description = format!("{cause}. {}", self.describe_remainder(first_index));
        let noticed_ms = loss.map_or(0, |loss| loss.noticed_ms);
        Some(Gap { id: GapId { first_index, noticed_ms }, description })
    }

    /// Says what can be restored after a gap.
    fn describe_remainder(&self, first_index: u64) -> String {
        if let Some(copy) = self.first_copy_from(first_index) {
            return format!("It is restorable since {copy}");
        }
        // Missing objects have returned, so no full copy is due. A listing cannot show that they
        // are intact.
        if let Some(copy) = self.base_copy {
            return format!(
                "The log since {copy} is complete again, and `quoratectl backup verify` checks \
                 its contents"
            );
        }
        "It is restorable again after the next full copy".to_owned()
    }

    /// Whether the whole retention period is after a gap. That only hides the gap, so a wrong
    /// clock has no lasting effect (BACKUP-6).
    fn is_expired(&self, first_index: u64, wall: UnixMs, retention: Option<Duration>) -> bool {
        let Some(copy) = self.first_copy_from(first_index) else { return false };
        let age = Duration::from_millis(wall.0.saturating_sub(copy.time.0));
        retention.is_some_and(|retention| age >= retention)
    }

    fn first_copy_from(&self, index: u64) -> Option<&Point> {
        self.coverage.copies.iter().find(|copy| copy.index >= index)
    }
}

impl GapId {
    fn listed(listing: Response) -> Vec<Self> {
        let numbers = listing.numbers(ACKNOWLEDGED).into_iter();
        numbers.map(|[first_index, noticed_ms]| Self { first_index, noticed_ms }).collect()
    }

    fn includes(self, loss: Loss) -> bool {
        self.noticed_ms == loss.noticed_ms && self.first_index >= loss.first_index
    }
}

/// These methods are for the folder of one timeline.
impl Repository {
    /// The last entry that is missing between the oldest full copy and the newest one.
    ///
    /// # Errors
    /// As [`Self::catalog`].
    pub fn find_missing_entry(&self) -> Result<Option<u64>, BackupError> {
        let catalog = self.catalog()?;
        let Some(oldest) = catalog.copies.first() else { return Ok(None) };
        let newest = catalog.copies.last().unwrap_or(oldest);
        let mut missing = missing_entries(oldest.point.index, &catalog.log);
        missing.retain(|entries| *entries.start() <= newest.point.index);
        Ok(missing.last().map(|entries| *entries.end()))
    }

    /// The gap in the log of this catalog that a leader would report.
    ///
    /// # Errors
    /// Those of the store.
    pub fn gap_in(
        &self,
        catalog: &Catalog,
        wall: UnixMs,
        retention: Option<Duration>,
    ) -> Result<Option<Gap>, BackupError> {
        let Some(oldest) = catalog.copies.first() else { return Ok(None) };
        let missing = missing_entries(oldest.point.index, &catalog.log);
        let coverage = Coverage {
            copies: catalog.copies.iter().map(|copy| copy.point).collect(),
            missing_index: missing.last().map(|entries| *entries.end()),
            loss: None,
        };
        let acknowledged = self.acknowledgements()?;
        Ok(GapTracker { coverage, acknowledged, ..GapTracker::default() }.gap(wall, retention))
    }

    pub(crate) fn acknowledgements(&self) -> Result<Vec<GapId>, BackupError> {
        Ok(GapId::listed(self.0.execute(Request::list_page(ACKNOWLEDGED, 0))?))
    }

    /// Records that the operator accepts a gap, and all earlier ones.
    ///
    /// # Errors
    /// Those of the store.
    pub fn acknowledge(&self, id: GapId) -> Result<(), BackupError> {
        self.put(&name(ACKNOWLEDGED, &[id.first_index, id.noticed_ms]), Vec::new())
    }
}

/// The entries after `index` that no chunk has, although one has a later entry. The chunks are
/// sorted by their last index, and may overlap.
pub(crate) fn missing_entries(mut index: u64, chunks: &[LogChunk]) -> Vec<RangeInclusive<u64>> {
    let mut missing: Vec<RangeInclusive<u64>> = Vec::new();
    for chunk in chunks {
        if chunk.first > index + 1 {
            missing.push(index + 1..=chunk.first - 1);
        }
        // A long chunk of another leader may have them.
        while let Some(entries) = missing.pop_if(|entries| *entries.end() >= chunk.first) {
            if *entries.start() < chunk.first {
                missing.push(*entries.start()..=chunk.first - 1);
            }
        }
        index = index.max(chunk.end.index);
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_missing_only_if_no_chunk_has_them() {
        let missing = |chunks: &[(u64, u64)]| {
            let chunks = chunks.iter().map(|&(first, index)| LogChunk {
                first,
                end: Point { index, ..Point::default() },
                writer: 0,
            });
            missing_entries(10, &chunks.collect::<Vec<_>>())
        };
        assert_eq!(missing(&[(1, 2), (8, 12), (13, 20), (15, 21)]), []);
        assert_eq!(missing(&[(12, 13), (16, 20)]), [11..=11, 14..=15]);
        assert_eq!(missing(&[(12, 13), (16, 20), (15, 21)]), [11..=11, 14..=14]);
        assert_eq!(missing(&[(12, 13), (16, 20), (9, 21)]), []);
    }
}
