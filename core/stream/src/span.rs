//! The range of a watcher, in one allocation that the watcher and the index share.
//!
//! A member may have a million watchers. A [`KeyRange`] takes 72 bytes, and up to four allocations.

use std::cmp::Ordering;
use std::ops::{Bound, RangeBounds};

use bytes::Bytes;
use quorate_store::{Bounds, Key, KeyEnd, KeyRange};

/// The start, the end as a request has it, and the length of the start as `u32`.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct Span(Key);

impl Span {
    /// `range` must not be empty.
    pub(crate) fn new(range: &KeyRange) -> Self {
        assert!(!range.is_empty(), "an empty range cannot be watched");
        let end = match &range.end {
            KeyEnd::Point => &[][..],
            KeyEnd::Open => &[0],
            KeyEnd::Before(end) => end,
        };
        let length = u32::try_from(range.start.len()).expect("a request is below 4 GiB");
        Self([&range.start, end, &length.to_le_bytes()].concat().into())
    }

    /// `key` and `range_end` of the request.
    pub(crate) fn parts(&self) -> (&[u8], &[u8]) {
        let (keys, length) = self.0.split_last_chunk().expect("it has a length");
        keys.split_at(u32::from_le_bytes(*length) as usize)
    }

    pub(crate) fn start(&self) -> &[u8] {
        self.parts().0
    }

    pub(crate) fn is_point(&self) -> bool {
        self.parts().1.is_empty()
    }

    pub(crate) fn bounds(&self) -> Bounds<'_> {
        let (start, end) = self.parts();
        let end = match end {
            [] => Bound::Included(start),
            [0] => Bound::Unbounded,
            end => Bound::Excluded(end),
        };
        (Bound::Included(start), end)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        RangeBounds::<[u8]>::contains(&self.bounds(), key)
    }

    /// Whether `key` is at or after its end. Not for a single key.
    pub(crate) fn ends_before(&self, key: &[u8]) -> bool {
        matches!(self.bounds().1, Bound::Excluded(end) if end <= key)
    }

    /// Its end, in a form by which an open one is the greatest.
    pub(crate) fn end(&self) -> (bool, &[u8]) {
        let (_, end) = self.parts();
        (end == [0], end)
    }

    pub(crate) fn to_range(&self) -> KeyRange {
        let (start, end) = self.parts();
        KeyRange::from_parts(Bytes::copy_from_slice(start), Bytes::copy_from_slice(end))
    }
}

impl Ord for Span {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_start = self.start().cmp(other.start());
        by_start.then_with(|| self.end().cmp(&other.end()))
    }
}

impl PartialOrd for Span {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
