//! Searches for several keys side by side, so that their cache misses overlap.
//!
//! In a large map, a search waits for memory about ten times, and each address depends on the
//! previous load. Here, one step is taken for all keys before the next one. The loads of a step are
//! independent, and no branch depends on them, so the CPU waits for them together. An ordinary
//! search then finds everything in the cache.

use alloc::vec::Vec;
use core::hint::black_box;
use core::ops::Range;

use super::{KeyMap, SortedArray};
use crate::Key;

/// The numbers of a [`SortedArray`] that share a cache line.
const NUMBERS_PER_LINE: usize = 16;

/// A binary search in progress.
struct Search<'a, 'k, T> {
    key: &'k [u8],
    array: &'a SortedArray<T>,
    /// The entries before these are at or before the key, and those after them are greater.
    candidates: Range<usize>,
}

impl<V> KeyMap<V> {
    /// Loads what a search for these keys reads. Returns their values, or those of neighbours.
    pub(crate) fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<&V> {
        if self.groups.entries.is_empty() {
            return Vec::new();
        }
        let in_groups =
            keys.map(|key| (key, &self.groups.entries[self.groups.covering(key)].1.blocks));
        let blocks = search_all(in_groups);
        let in_blocks = blocks.iter().map(|search| (search.key, &search.result().keys));
        search_all(in_blocks).iter().map(Search::result).collect()
    }
}

impl<'a, T> Search<'a, '_, T> {
    /// The entry that the next step compares; once the search has ended, the one that it has found.
    fn next_entry(&self) -> &'a (Key, T) {
        let Range { start, end } = self.candidates;
        let position = if start < end { start.midpoint(end) } else { start.saturating_sub(1) };
        &self.array.entries[position]
    }

    fn step(&mut self) {
        let middle = self.candidates.start.midpoint(self.candidates.end);
        if self.array.entries[middle].0[..] <= *self.key {
            self.candidates.start = middle + 1;
        } else {
            self.candidates.end = middle;
        }
    }

    /// The last entry at or before the key, or else the first one.
    fn result(&self) -> &'a T {
        &self.next_entry().1
    }
}

/// Searches for each key in its array.
fn search_all<'a, 'k, T>(
    arrays: impl Iterator<Item = (&'k [u8], &'a SortedArray<T>)>,
) -> Vec<Search<'a, 'k, T>> {
    let searches = arrays.map(|(key, array)| Search { key, array, candidates: 0..0 });
    let mut searches: Vec<_> = searches.collect();
    for Search { array, .. } in &searches {
        black_box((array.start.len(), array.next.len(), array.entries.len()));
    }
    for Search { array, .. } in &searches {
        black_box(array.start.first().copied());
        black_box(array.next.last().copied());
        for number in array.next.iter().step_by(NUMBERS_PER_LINE) {
            black_box(*number);
        }
    }
    for search in &mut searches {
        search.candidates = search.array.candidates(search.key);
    }
    let mut pending: Vec<_> = searches.iter_mut().collect();
    loop {
        pending.retain(|search| !search.candidates.is_empty());
        if pending.is_empty() {
            return searches;
        }
        for search in &pending {
            touch_key(&search.next_entry().0);
        }
        pending.iter_mut().for_each(|search| search.step());
    }
}

/// Loads the first and the last cache line of a key.
#[inline]
pub(crate) fn touch_key(key: &Key) {
    black_box(key.last().copied());
}
