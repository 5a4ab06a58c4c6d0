//! Compacts history early if the disk is too small for it.
//!
//! The free space is no guide: it grows only two checkpoints after a compaction. So the decision
//! uses the *footprint* of the state: the segments that remain once all sparse ones are reclaimed.
//! If that leaves too little headroom, a [`Search`] takes the oldest change of whichever store is
//! then the largest, and subtracts the replaced value from its segment, until the footprint is
//! small enough.
//!
//! UPKEEP-6: history is compacted for disk space only if that ends the shortage, and only as far as
//!     needed.
//!
//! Source: docs/decisions/006-full-disk.md.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};

use quorate_store::{Change, KeyKind, Position, ReplicatedState, Revision, Store, StoreId, Value};

use super::shortage::{APPLY_MS, DiskSize, EarlyCompaction, Shortage, can_compact, previous};
use crate::clocks::Monotonic;
use crate::member::DiskUse;

/// Changes that are examined at one tick.
const SEARCH_CHANGES: usize = 10_000;
/// Pause after a search in vain, in milliseconds.
const RETRY_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct DiskUpkeep {
    search: Option<Search>,
    next_check_ms: u64,
}

#[derive(Debug)]
struct Search {
    segment_bytes: u64,
    /// The bytes of values in each segment, and the footprint, after the compactions so far.
    segments: BTreeMap<u32, u64>,
    footprint: u64,
    goal: u64,
    /// A footprint that is just enough to resume writes on a full disk, or to keep it from filling.
    fallback_goal: Option<u64>,
    cursors: BinaryHeap<Reverse<Cursor>>,
    compactions: BTreeMap<StoreId, Revision>,
}

/// The next change of one store.
#[derive(Debug, Eq, Ord, PartialEq, PartialOrd)]
struct Cursor {
    /// The size of the store after its compaction so far.
    store_bytes: Reverse<u64>,
    store: StoreId,
    position: Position,
    /// The store's revision when the search began.
    end: Revision,
}

enum SearchResult {
    Unfinished,
    Found,
    Insufficient,
    /// A store was compacted or deleted meanwhile.
    Outdated,
}

impl DiskUpkeep {
    pub(super) fn decide(
        &mut self,
        now: Monotonic,
        state: &ReplicatedState,
        disk: DiskSize,
        usage: DiskUse,
    ) -> Vec<EarlyCompaction> {
        if self.search.is_none() && now.0 >= self.next_check_ms {
            self.search = maybe_begin_search(state, disk, usage);
        }
        let Some(mut search) = self.search.take() else {
            return Vec::new();
        };
        match search.advance(state) {
            SearchResult::Unfinished => self.search = Some(search),
            SearchResult::Outdated => {}
            SearchResult::Found => {
                self.next_check_ms = now.0 + APPLY_MS;
                let compactions = search.compactions.into_iter();
                let compactions = compactions.map(|(store, revision)| EarlyCompaction {
                    store,
                    revision,
                    shortage: Shortage::Disk,
                });
                return compactions.collect();
            }
            SearchResult::Insufficient => {
                self.next_check_ms = now.0 + RETRY_MS;
                let goal = search.fallback_goal.filter(|goal| search.footprint <= *goal);
                self.search = goal.map(|goal| Search::new(state, usage.segment_bytes, goal));
            }
        }
        Vec::new()
    }
}

fn maybe_begin_search(state: &ReplicatedState, disk: DiskSize, usage: DiskUse) -> Option<Search> {
    // A member needs three checkpoints, the next segment and a spare one to be no longer low on
    // space. To stay so, it also needs the log between the checkpoints that free a segment, and a
    // margin.
    let interval = usage.checkpoint_interval.max(usage.segment_bytes);
    let min_headroom = 2 * usage.segment_bytes + 3 * interval;
    let headroom = min_headroom + 2 * interval + usage.segment_bytes;
    // Tenants are refused before the last eighth of the disk, so history must give way earlier.
    let max_footprint = disk.total_bytes.saturating_sub(headroom);
    let extra_headroom =
        if state.tenant_count() > 0 { (disk.total_bytes / 4).min(max_footprint / 2) } else { 0 };
    if disk.free_bytes >= headroom + extra_headroom {
        return None;
    }
    // Until the purge, the effect of an earlier compaction is unknown. Small ones of tenants do not
    // count, because some tenant may always have one.
    let compacted_bytes =
        |(_, store): (_, &Store)| store.live_bytes() - store.live_bytes_after_purge();
    let compacted_bytes: u64 = state.stores(StoreId(1)).map(compacted_bytes).sum();
    if !state.default_store().is_purged() || compacted_bytes >= usage.segment_bytes {
        return None;
    }
    let goal = max_footprint.saturating_sub(usage.segment_bytes);
    let mut search = Search::new(state, usage.segment_bytes, goal.saturating_sub(extra_headroom));
    search.fallback_goal = if usage.is_low_on_space {
        disk.total_bytes.checked_sub(min_headroom)
    } else {
        (search.footprint > max_footprint).then_some(goal)
    };
    (search.footprint > max_footprint - extra_headroom).then_some(search)
}

impl Search {
    fn new(state: &ReplicatedState, segment_bytes: u64, goal: u64) -> Self {
        let segments = state.bytes_by_segment();
        let footprints = segments.values().map(|bytes| footprint(*bytes, segment_bytes));
        let stores = state.stores(StoreId::DEFAULT);
        let cursors =
            stores.filter(|(_, store)| can_compact(state, store)).filter_map(|(id, store)| {
                let first = store.changes(store.oldest().next()).next()?;
                Some(Cursor::at(first, id, store.revision(), store.live_bytes()))
            });
        Self {
            segment_bytes,
            footprint: footprints.sum(),
            segments,
            goal,
            fallback_goal: None,
            cursors: cursors.collect(),
            compactions: BTreeMap::new(),
        }
    }

    fn advance(&mut self, state: &ReplicatedState) -> SearchResult {
        for _ in 0..SEARCH_CHANGES {
            if self.footprint <= self.goal {
                return SearchResult::Found;
            }
            let Some(Reverse(cursor)) = self.cursors.pop() else {
                return SearchResult::Insufficient;
            };
            let (revision, store) = (cursor.position.revision, state.get(cursor.store));
            let Some(store) = store.filter(|store| store.oldest() < revision) else {
                return SearchResult::Outdated;
            };
            let mut changes = store.changes_from(cursor.position);
            if let Some(change) = changes.next().filter(|_| revision < cursor.end) {
                let freed_bytes = self.subtract_replaced_value(cursor.store, store, change);
                let store_bytes = cursor.store_bytes.0.saturating_sub(freed_bytes);
                let next = changes
                    .next()
                    .map(|next| Cursor::at(next, cursor.store, cursor.end, store_bytes));
                self.cursors.extend(next);
            }
        }
        SearchResult::Unfinished
    }

    /// Returns its length.
    fn subtract_replaced_value(&mut self, id: StoreId, store: &Store, change: &Change) -> u64 {
        let replaced = store.version_at(&change.key, previous(change.revision));
        if let Some(replaced) = replaced.filter(|_| change.kind == KeyKind::Key)
            && let Value::Logged(at) = &replaced.value
            && let Some(bytes) = self.segments.get_mut(&at.segment)
        {
            self.footprint -= footprint(*bytes, self.segment_bytes);
            *bytes = bytes.saturating_sub(at.copy_bytes(&change.key));
            self.footprint += footprint(*bytes, self.segment_bytes);
            self.compactions.insert(id, change.revision);
            return at.copy_bytes(&change.key);
        }
        0
    }
}

impl Cursor {
    fn at(change: &Change, store: StoreId, end: Revision, store_bytes: u64) -> Reverse<Self> {
        let (revision, sub) = (change.revision, change.sub);
        Reverse(Self {
            store_bytes: Reverse(store_bytes),
            store,
            position: Position { revision, sub },
            end,
        })
    }
}

/// A segment is reclaimed only if less than half of it is live (`reclaim`).
fn footprint(value_bytes: u64, segment_bytes: u64) -> u64 {
    if value_bytes < segment_bytes / 2 { value_bytes } else { segment_bytes }
}
