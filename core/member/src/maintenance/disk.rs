//! Compacts history early if the disk is too small for it.
//!
//! The free space is no guide: it grows only two checkpoints after a compaction. So the decision
//! uses the *footprint* of the state: the segments that remain once all sparse ones are reclaimed.
//! If that leaves too little headroom, a [`Search`] takes the oldest changes, and subtracts each
//! replaced value from its segment, until the footprint is small enough.
//!
//! MAINTENANCE-6: history is compacted for disk space only if that ends the shortage, and only as
//!     far as needed.
//!
//! Source: docs/decisions/006-full-disk.md.

use std::collections::BTreeMap;

use quorate_planted::test_assert;
use quorate_store::{Change, KeyKind, Position, ReplicatedState, Revision, Store};

use super::compactor::Demand;
use super::shortage::{DiskSize, EarlyCompaction, Shortage, previous};
use crate::clocks::Monotonic;
use crate::member::DiskUse;

/// Changes that are examined at one tick.
const SEARCH_CHANGES: usize = 10_000;
/// Pause after an unsuccessful search, in milliseconds.
const RETRY_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct DiskMaintenance {
    search: Option<Search>,
    next_check_ms: u64,
}

#[derive(Debug)]
struct Search {
    segment_bytes: u64,
    /// The bytes of values in each segment, and the footprint, after the compaction so far.
    segments: BTreeMap<u32, u64>,
    footprint: u64,
    goal: u64,
    /// A footprint that is just enough to resume writes on a full disk, or to keep it from filling.
    fallback_goal: Option<u64>,
    /// The next change to examine; `None` if there is none.
    next: Option<Position>,
    /// The revision of the last change that frees a value.
    compaction: Option<Revision>,
    /// The store's revision when the search began.
    end: Revision,
}

enum SearchResult {
    Unfinished,
    Found,
    Insufficient,
    /// The store was compacted meanwhile.
    Outdated,
}

impl DiskMaintenance {
    /// Continues the search for the oldest revision that the disk can afford.
    pub(super) fn demand(
        &mut self,
        now: Monotonic,
        state: &ReplicatedState,
        disk: DiskSize,
        usage: DiskUse,
    ) -> Option<Demand> {
        if self.search.is_none() && now.0 >= self.next_check_ms {
            self.search = maybe_begin_search(state, disk, usage);
        }
        let mut search = self.search.take()?;
        match search.advance(state.store()) {
            SearchResult::Unfinished => self.search = Some(search),
            SearchResult::Outdated => {}
            SearchResult::Found => {
                let footprint_of = |bytes: &u64| footprint(*bytes, search.segment_bytes);
                test_assert!(
                    search.segments.values().map(footprint_of).sum::<u64>() <= search.goal,
                    "MAINTENANCE-6: the compaction ends the shortage"
                );
                let revision = search.compaction.filter(|at| *at > state.store().oldest())?;
                let compaction = EarlyCompaction { revision, shortage: Shortage::Disk };
                // The leader does not know this disk.
                return Some(Demand { compaction, is_urgent: true });
            }
            SearchResult::Insufficient => {
                self.next_check_ms = now.0 + RETRY_MS;
                let goal = search.fallback_goal.filter(|goal| search.footprint <= *goal);
                self.search = goal.map(|goal| Search::new(state, usage.segment_bytes, goal));
            }
        }
        None
    }
}

fn maybe_begin_search(state: &ReplicatedState, disk: DiskSize, usage: DiskUse) -> Option<Search> {
    // A member needs three checkpoints, the next segment and a spare one to be no longer low on
    // space. To stay so, it also needs the log between the checkpoints that free a segment, and a
    // margin.
    let interval = usage.checkpoint_interval.max(usage.segment_bytes);
    let min_headroom = 2 * usage.segment_bytes + 3 * interval;
    let headroom = min_headroom + 2 * interval + usage.segment_bytes;
    // Until the purge, the effect of an earlier compaction is unknown.
    if disk.free_bytes >= headroom || !state.store().is_purged() {
        return None;
    }
    let max_footprint = disk.total_bytes.saturating_sub(headroom);
    let goal = max_footprint.saturating_sub(usage.segment_bytes);
    let mut search = Search::new(state, usage.segment_bytes, goal);
    if search.footprint <= max_footprint {
        return None;
    }
    search.fallback_goal =
        if usage.is_low_on_space { disk.total_bytes.checked_sub(min_headroom) } else { Some(goal) };
    Some(search)
}

impl Search {
    fn new(state: &ReplicatedState, segment_bytes: u64, goal: u64) -> Self {
        let segments = state.bytes_by_segment().clone();
        let footprints = segments.values().map(|bytes| footprint(*bytes, segment_bytes));
        let store = state.store();
        let first = store.changes(store.oldest().next()).next();
        Self {
            segment_bytes,
            footprint: footprints.sum(),
            segments,
            goal,
            fallback_goal: None,
            next: first.map(|change| change.position()),
            compaction: None,
            end: store.revision(),
        }
    }

    fn advance(&mut self, store: &Store) -> SearchResult {
        for _ in 0..SEARCH_CHANGES {
            if self.footprint <= self.goal {
                return SearchResult::Found;
            }
            let Some(position) = self.next.take() else {
                return SearchResult::Insufficient;
            };
            if store.oldest() >= position.revision {
                return SearchResult::Outdated;
            }
            let mut changes = store.changes_from(position);
            if position.revision < self.end
                && let Some(change) = changes.next()
            {
                self.subtract_replaced_value(store, change);
                self.next = changes.next().map(|change| change.position());
            }
        }
        SearchResult::Unfinished
    }

    fn subtract_replaced_value(&mut self, store: &Store, change: Change<'_>) {
        if change.kind == KeyKind::Key
            && let Some(replaced) = store.version_at(change.key, previous(change.revision))
            && let Some(at) = replaced.location()
            && let Some(bytes) = self.segments.get_mut(&at.segment)
        {
            self.footprint -= footprint(*bytes, self.segment_bytes);
            *bytes = bytes.saturating_sub(at.copy_bytes(change.key));
            self.footprint += footprint(*bytes, self.segment_bytes);
            self.compaction = Some(change.revision);
        }
    }
}

/// A segment is reclaimed only if less than half of it is live (`reclaim`).
fn footprint(value_bytes: u64, segment_bytes: u64) -> u64 {
    if value_bytes < segment_bytes / 2 { value_bytes } else { segment_bytes }
}
