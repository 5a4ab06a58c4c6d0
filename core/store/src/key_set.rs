//! Sets of keys, stored as disjoint intervals: the keys that a txn deletes.

use alloc::collections::{BTreeMap, BTreeSet};
use bytes::Bytes;
use core::ops::Bound;

use crate::{KeyEnd, KeyRange};

/// Maps the start of each interval to its exclusive end, `None` for an interval without an end.
/// Intervals are merged, so looking up a key takes a single search.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct KeySet(BTreeMap<Bytes, Option<Bytes>>);

impl KeySet {
    /// Adds the keys of `range`.
    pub fn add(&mut self, range: &KeyRange) {
        if range.is_empty() {
            return;
        }
        let end = match &range.end {
            // A single key is the interval up to its successor, so adjacent keys and ranges merge.
            KeyEnd::Point => Some([&range.start[..], b"\0"].concat().into()),
            KeyEnd::Before(end) => Some(end.clone()),
            KeyEnd::Open => None,
        };
        self.add_interval(range.start.clone(), end);
    }

    pub(crate) fn join(&mut self, mut other: Self) {
        // Add the smaller set to the larger one.
        if self.0.len() < other.0.len() {
            core::mem::swap(self, &mut other);
        }
        for (start, end) in other.0 {
            self.add_interval(start, end);
        }
    }

    fn add_interval(&mut self, mut start: Bytes, mut end: Option<Bytes>) {
        let has_keys = end.as_ref().is_none_or(|end| start < *end);
        assert!(has_keys, "an interval is not empty");
        // If the previous interval reaches the new one, start there. The loop then merges it, too.
        let before = self.0.range(..=start.clone()).next_back();
        if let Some((first, its_end)) = before
            && reaches(its_end.as_ref(), &start)
        {
            start = first.clone();
        }
        // Merge the intervals that begin within the new one.
        while let Some((first, _)) = self
            .0
            .range::<Bytes, _>((Bound::Included(&start), Bound::Unbounded))
            .next()
            .filter(|(first, _)| reaches(end.as_ref(), first))
        {
            let first = first.clone();
            let its_end = self.0.remove(&first).expect("it was just found");
            // `None` is an open end, which wins.
            end = end.zip(its_end).map(|(one, other)| one.max(other));
        }
        self.0.insert(start, end);
    }

    /// Whether it contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        self.end_of(key).is_some()
    }

    /// Whether it contains any of `keys`.
    pub(crate) fn meets(&self, keys: &BTreeSet<Bytes>) -> bool {
        // Iterate over the smaller side, and search in the larger one.
        if keys.len() < self.0.len() {
            return keys.iter().any(|key| self.contains(key));
        }
        self.0.iter().any(|(start, end)| {
            let end = end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
            let mut within = keys.range::<Bytes, _>((Bound::Included(start), end));
            within.next().is_some()
        })
    }

    /// The end of the interval that contains `key`.
    fn end_of(&self, key: &[u8]) -> Option<&Option<Bytes>> {
        let bounds = (Bound::Unbounded, Bound::Included(key));
        // Only the last interval that starts at or before the key can contain it.
        let (_, end) = self.0.range::<[u8], _>(bounds).next_back()?;
        end.as_ref().is_none_or(|end| key < &end[..]).then_some(end)
    }
}

/// Whether an interval up to `end` touches one that starts at `start`.
fn reaches(end: Option<&Bytes>, start: &Bytes) -> bool {
    end.is_none_or(|end| end >= start)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange::from_parts(start.into(), end.into())
    }

    #[test]
    fn set_contains_exactly_the_keys_of_its_ranges() {
        let ranges = [
            range("b", ""),
            range("d", "f"),
            range("f", "g"),
            range("e", "ea"),
            range("k", "j"),
            range("m", "p"),
            range("a", "c"),
            range("n", "z"),
            range("x", "\0"),
            range("w", "\0"),
        ];
        let keys = "a b b\0 ba c d e f g h j k l m n o p w x y z z\0";
        // Rotate the ranges, so that each comes first and last once.
        for turn in 0..ranges.len() {
            let mut set = KeySet::default();
            for count in 1..=ranges.len() {
                let added = || ranges.iter().cycle().skip(turn).take(count);
                set.add(added().last().expect("one was added"));
                for key in keys.split(' ') {
                    let is_contained = added().any(|range| range.contains(key.as_bytes()));
                    assert_eq!(set.contains(key.as_bytes()), is_contained, "{key}");
                    assert_eq!(set.meets(&BTreeSet::from([Bytes::from(key)])), is_contained);
                }
                let mut ends = set.0.iter().zip(set.0.keys().skip(1));
                assert!(ends.all(|((_, end), start)| !reaches(end.as_ref(), start)));
            }
        }
    }
}
