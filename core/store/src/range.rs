//! Ranges of keys in requests.

use bytes::Bytes;
use core::ops::Bound;

use crate::Refusal;

/// A single key or a half-open interval of keys.
///
/// Source: etcd API v3, `RangeRequest.key`, `RangeRequest.range_end`.
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct KeyRange {
    /// The first key.
    pub start: Bytes,
    /// The end.
    pub end: KeyEnd,
}

/// Bounds for an ordered map.
pub type Bounds<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);

/// The end of a [`KeyRange`].
#[derive(Clone, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub enum KeyEnd {
    /// Only the start key.
    #[default]
    Point,
    /// Up to this key, exclusive.
    Before(Bytes),
    /// All keys at or after the start.
    Open,
}

impl KeyRange {
    /// Converts `key` and `range_end` of a request. An empty `range_end` means only `key`, a single
    /// zero byte all keys from `key` on.
    ///
    /// # Errors
    /// [`Refusal::EmptyKey`].
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Result<Self, Refusal> {
        if key.is_empty() {
            return Err(Refusal::EmptyKey);
        }
        Ok(Self::from_parts(key, range_end))
    }

    /// As [`Self::from_wire`], but allows an empty start.
    pub fn from_parts(start: Bytes, range_end: Bytes) -> Self {
        let end = match &range_end[..] {
            [] => KeyEnd::Point,
            [0] => KeyEnd::Open,
            _ => KeyEnd::Before(range_end),
        };
        Self { start, end }
    }

    /// The single key `key`.
    pub fn point(key: Bytes) -> Self {
        Self { start: key, end: KeyEnd::Point }
    }

    /// Whether it contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            KeyEnd::Point => key == self.start,
            KeyEnd::Before(end) => key >= &self.start[..] && key < &end[..],
            KeyEnd::Open => key >= &self.start[..],
        }
    }

    /// Whether it cannot contain any key.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, KeyEnd::Before(end) if *end <= self.start)
    }

    /// The part after `key`.
    pub fn after(&self, key: &[u8]) -> Self {
        assert!(self.contains(key), "the last key read is in the range");
        Self {
            // Appending a zero byte gives the very next key.
            start: [key, b"\0"].concat().into(),
            end: match &self.end {
                // An empty range: the end is before the start.
                KeyEnd::Point => KeyEnd::Before(Bytes::new()),
                other => other.clone(),
            },
        }
    }

    /// The part from `key` on.
    pub(crate) fn starting_at(&self, key: &[u8]) -> Self {
        assert!(self.contains(key), "the next key is in the range");
        Self { start: Bytes::copy_from_slice(key), end: self.end.clone() }
    }

    /// Bounds for an ordered map. `None` if empty, because a map would panic.
    pub fn bounds(&self) -> Option<Bounds<'_>> {
        if self.is_empty() {
            return None;
        }
        let start = Bound::Included(&self.start[..]);
        Some(match &self.end {
            KeyEnd::Point => (start, start),
            KeyEnd::Before(end) => (start, Bound::Excluded(&end[..])),
            KeyEnd::Open => (start, Bound::Unbounded),
        })
    }
}
