//! Finds the changes of some keys since a revision, for watchers that resume.
//!
//! A short history is read change by change. In a long one, changes are found by key, and all
//! blocks of the map without new versions are skipped. So a watcher that resumes reads little more
//! than its own changes (P4).
//!
//! SINCE-1: a search finds the same changes as a walk of the history, in the same order, complete
//! up to a revision.

use alloc::vec::Vec;
use core::ops::RangeBounds;

use crate::chain::{Chain, Versioned};
use crate::map::KeyMap;
use crate::range::Bounds;
use crate::{Change, Position, Revision, Store};

/// Up to this many changes are read without a search.
pub(crate) const FEW: usize = 512;
/// They are also read so if one of this many changes after them is in the range.
const PROBED: usize = 128;
/// Approximate number of changes per search.
const TARGET_CHANGES: usize = 1_000;
/// Maximum number of blocks, keys and versions visited by a search. Beyond it, reading the whole
/// history is as fast.
const MAX_VISITED: usize = 16_384;

impl Store {
    /// Returns the changes in `bounds` from revision `from` on, in order, and the revision up to
    /// which they are complete. May include changes of other keys. Adds the number of visited
    /// blocks, keys and versions to `visited`.
    pub fn changes_for<'a>(
        &'a self,
        bounds: Bounds<'_>,
        from: Revision,
        visited: &mut usize,
    ) -> (impl Iterator<Item = Change<'a>> + use<'a>, Revision) {
        assert!(from >= self.oldest(), "changes before {from} may be purged");
        let start = self.history.index_of(Position::start_of(from));
        let mut found = None;
        let mut last = self.revision;
        let mut probed = self.history.range(self.history.len().min(start + FEW)).take(PROBED);
        // A search for a single key is cheaper than the probe.
        let is_match = |change: &Change<'_>| {
            change.revision > from && RangeBounds::<[u8]>::contains(&bounds, &change.key[..])
        };
        if bounds.0 != bounds.1
            && let Some(next) = probed.find(is_match)
        {
            // The range is busy. A watcher with large events stops after a few of them, and must
            // not search each time.
            last = next.revision.previous();
        } else if self.history.len() - start > FEW && from <= self.revision {
            // For fewer changes, a search costs more than reading them.
            let mut search = Search::new(Position::start_of(from), self.revision, TARGET_CHANGES);
            let ended = search.visit(&self.keys, bounds);
            *visited += search.visited;
            // If the search gave up, its partial result is dropped, and the history is read
            // instead.
            found = ended.map(|()| search);
        }
        let last = found.as_ref().map_or(last, |found| found.last);
        assert!(last >= from.min(self.revision), "no progress");
        // Exactly one of the two iterators exists. Chaining them gives both cases one type.
        let walked = found
            .is_none()
            .then(|| self.history.range(start).take_while(move |change| change.revision <= last));
        let found = found.map(|found| found.changes(self));
        let changes = walked.into_iter().flatten();
        (changes.chain(found.into_iter().flatten()), last)
    }
}

/// A search in progress.
pub(crate) struct Search {
    from: Position,
    /// Later changes are ignored, because enough were found before.
    last: Revision,
    found: Vec<Position>,
    target: usize,
    /// When this many are found, only about the first `target` are kept.
    room: usize,
    visited: usize,
}

impl Search {
    /// Searches for about `target` changes between a position and a revision.
    pub(crate) fn new(from: Position, last: Revision, target: usize) -> Self {
        assert!(from.revision <= last, "no change is in the future");
        assert!(target > 0, "a search finds at least one change");
        Self { from, last, found: Vec::new(), target, room: 2 * target, visited: 0 }
    }

    /// Searches the keys within `bounds`. Returns `None` if more than [`MAX_VISITED`] steps are
    /// needed.
    pub(crate) fn visit<V: Versioned>(
        &mut self,
        map: &KeyMap<Chain<V>>,
        bounds: Bounds<'_>,
    ) -> Option<()> {
        let before = self.from.revision.previous();
        for (block, written) in map.blocks(bounds) {
            self.count()?;
            // MAP-2: no key of this block has changed since. This is what makes the search fast.
            if written <= before {
                continue;
            }
            for (_, chain) in block {
                self.count()?;
                for version in chain.between(before, self.last) {
                    let revision = version.revision();
                    let sub = version.sub();
                    // `note` may have lowered `last` since this iterator was created.
                    if revision > self.last {
                        break;
                    }
                    self.count()?;
                    assert!(revision <= written, "MAP-2: no version is skipped");
                    self.note(Position { revision, sub });
                }
            }
        }
        Some(())
    }

    fn count(&mut self) -> Option<()> {
        self.visited += 1;
        (self.visited <= MAX_VISITED).then_some(())
    }

    fn note(&mut self, at: Position) {
        // The search goes by whole revisions, but may start within one.
        if at < self.from {
            return;
        }
        self.found.push(at);
        if self.found.len() == self.room {
            // Keys are visited in key order, so the earliest changes may come last. Keep the
            // earliest so far, and cut at a revision boundary: a revision is delivered whole (P4).
            let (_, last, _) = self.found.select_nth_unstable(self.target - 1);
            self.last = last.revision;
            self.found.retain(|at| at.revision <= self.last);
            assert!(self.found.len() >= self.target, "too few are kept");
            // A single revision may have very many changes.
            self.room = self.room.max(2 * self.found.len());
        }
    }

    /// The first change found.
    pub(crate) fn first(&self) -> Option<Position> {
        self.found.iter().min().copied()
    }

    /// The changes found, in order.
    fn changes(mut self, store: &Store) -> impl Iterator<Item = Change<'_>> {
        self.found.sort_unstable();
        self.found.into_iter().map(|at| {
            // The search has only positions. The changes themselves are in the history.
            let change = store.changes_from(at).next().filter(|change| change.position() == at);
            change.expect("CHANGE-2: each version has its change")
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use std::format;

    use super::*;
    use crate::tree::tests::{Draw, apply_at, put, random_operation};
    use crate::tree::{Path, Scan, Watch};
    use crate::{KeyKind, KeyRange, Operation};

    /// The changes that a watcher of `range` receives from `from` on, in as many steps as needed,
    /// and the cost: changes read and steps of the search.
    fn received(store: &Store, range: &KeyRange, mut from: Revision) -> (Vec<Position>, usize) {
        let mut received = Vec::new();
        let mut cost = 0;
        while let Some(bounds) = range.bounds().filter(|_| from <= store.revision()) {
            let (changes, last) = store.changes_for(bounds, from, &mut cost);
            for change in changes {
                cost += 1;
                assert!((from..=last).contains(&change.revision));
                if change.kind == KeyKind::Key && range.contains(change.key) {
                    received.push(change.position());
                }
            }
            from = last.next();
        }
        (received, cost)
    }

    fn range(start: &str, end: &str) -> KeyRange {
        KeyRange::from_parts(
            Bytes::copy_from_slice(start.as_bytes()),
            Bytes::copy_from_slice(end.as_bytes()),
        )
    }

    #[test]
    fn since_1_search_by_key_matches_a_scan_of_the_history() {
        for seed in 0..6 {
            let mut draw = Draw(seed);
            let mut store = Store::default();
            for step in 0..3_000 {
                apply_at(&mut store, step * 100, random_operation(&mut draw));
            }
            if seed % 2 == 1 {
                let revision = store.revision().to_wire() / 3;
                apply_at(&mut store, 300_000, Operation::Compact { revision });
                while store.purge(100) {}
            }
            let after = store.revision().get() - store.oldest().get();
            for _ in 0..60 {
                let from = store.oldest().get() + 1 + draw.below(after as usize) as u64;
                let from = Revision::new(from);
                let start = random_key(&mut draw);
                let end = random_key(&mut draw);
                let end = *draw.of(&["", "\0", &end]);
                let range = range(&start, end);
                let walked = store
                    .changes(from)
                    .filter(|change| change.kind == KeyKind::Key && range.contains(change.key));
                let walked: Vec<Position> = walked.map(|change| change.position()).collect();
                assert_eq!(received(&store, &range, from).0, walked, "{seed} {range:?} {from}");

                let watch = Watch {
                    path: Path::parse(start.into()).unwrap(),
                    recursive: draw.below(2) == 0,
                    accepted: store.revision(),
                };
                let matching = store.changes(from);
                let matching = matching.filter(|change| watch.matches(&store, *change));
                let matching: Vec<Position> = matching.map(|change| change.position()).collect();
                assert_eq!(scanned(&store, &watch, from).0, matching, "{seed} {watch:?} {from}");
            }
        }
    }

    fn random_key(draw: &mut Draw) -> std::string::String {
        let parts = 1 + draw.below(4);
        (0..parts).map(|_| *draw.of(&["/a", "/b", "/a-", "/c"])).collect()
    }

    /// The changes that a v2 watcher receives, and how many were read.
    fn scanned(store: &Store, watch: &Watch, from: Revision) -> (Vec<Position>, usize) {
        let mut found = Vec::new();
        let mut read_count = 0;
        let mut at = Position::start_of(from);
        loop {
            let mut budget = 2_000;
            let scan = watch.scan(store, &mut at, &mut budget);
            read_count += 2_000 - budget;
            match scan {
                Scan::Match(change) => found.push(change.position()),
                Scan::Pause => {}
                Scan::End => return (found, read_count),
            }
        }
    }

    const KEYS: usize = 20_000;
    const CHANGES: usize = 100_000;

    /// Writes the keys of 200 groups in mixed order, then random ones of the first half.
    fn busy_store() -> Store {
        let mut store = Store::default();
        let mut draw = Draw(1);
        for change in 0..CHANGES {
            let key = if change < KEYS { change * 7_919 % KEYS } else { draw.below(KEYS / 2) };
            put(&mut store, &format!("/{:03}/{key:05}", key % 200));
        }
        store
    }

    #[test]
    fn resuming_watchers_do_not_each_scan_the_history() {
        let store = busy_store();
        let from = Revision::new(KEYS as u64 + 2);
        let mut events = 0;
        let mut cost = 0;
        for key in 0..KEYS {
            let key = range(&format!("/{:03}/{key:05}", key % 200), "");
            let (received, visited) = received(&store, &key, from);
            events += received.len();
            cost += visited;
        }
        assert_eq!(events, CHANGES - KEYS);
        assert!(cost <= 2 * KEYS + 2 * events, "{cost} for single keys");

        let mut events = 0;
        let mut cost = 0;
        for group in 0..200 {
            let (received, visited) =
                received(&store, &range(&format!("/{group:03}/"), &format!("/{group:03}0")), from);
            events += received.len();
            cost += visited;
        }
        assert_eq!(events, CHANGES - KEYS);
        assert!(cost <= 4 * CHANGES, "{cost} for prefixes");
    }

    #[test]
    fn a_watcher_that_stops_after_each_event_does_not_search() {
        let store = busy_store();
        let range = range("/", "0");
        let mut visited = 0;
        for from in 2..5_000 {
            let (mut changes, _) =
                store.changes_for(range.bounds().unwrap(), Revision::new(from), &mut visited);
            assert_eq!(changes.next().unwrap().revision.get(), from);
        }
        assert_eq!(visited, 0);
    }

    #[test]
    fn search_skips_blocks_without_new_versions() {
        let mut store = busy_store();
        let from = store.revision().next();
        for _ in 0..2 * FEW {
            put(&mut store, "/elsewhere");
        }
        let (received, cost) = received(&store, &range("/0", "/3"), from);
        assert!(received.is_empty() && cost < KEYS / 50, "{cost}");
    }

    #[test]
    fn search_that_visits_too_much_falls_back_to_the_history() {
        let mut store = Store::default();
        let keys = 10 * MAX_VISITED;
        for key in (0..keys).rev() {
            put(&mut store, &format!("/{key:06}"));
        }
        let (received, _) = received(&store, &range("/", "0"), Revision::FIRST.next());
        assert_eq!(received.len(), keys);
        assert!(received.is_sorted());
    }
}
