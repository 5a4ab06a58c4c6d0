//! One permission of a role, and the positions in the key space that checks compare it with.

use alloc::vec::Vec;
use bytes::Bytes;
use core::fmt;

use crate::allocation::shared_bytes;
use crate::codec::{DecodeError, Read, Wire, Write as _};
use crate::{Key, KeyEnd, KeyRange};

/// The permitted access to a range. At least one field is true.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct Access {
    /// Read keys and values.
    pub read: bool,
    /// Put and delete.
    pub write: bool,
}

/// One kind of access. Its value is the number of its bit in an encoded [`Access`].
#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Read = 0,
    Write = 1,
}

impl Access {
    /// Whether `action` is permitted.
    pub(super) fn field_mut(&mut self, action: Action) -> &mut bool {
        match action {
            Action::Read => &mut self.read,
            Action::Write => &mut self.write,
        }
    }
}

/// A range and its access, encoded as in a role's row. So it takes one allocation, and hashing the
/// row needs no encoding.
#[derive(Clone, Eq, PartialEq)]
pub(super) struct Permission(Key);

/// The exclusive end of an interval of keys.
#[derive(Clone, Copy, Eq, Ord, PartialEq, PartialOrd)]
pub(super) enum End<'a> {
    Before(&'a [u8]),
    Open,
}

/// A position between two keys.
#[derive(Clone, Copy)]
pub(super) enum Cut<'a> {
    /// Just after this key.
    After(&'a [u8]),
    /// At the end of an interval.
    At(End<'a>),
}

const LENGTH_BYTES: usize = size_of::<u32>();

impl Permission {
    pub(super) fn new(range: &KeyRange, access: Access) -> Self {
        let mut bytes = Vec::new();
        range.encode(&mut bytes);
        access.encode(&mut bytes);
        Self(bytes.into())
    }

    /// The memory of a permission for `range`, without the nodes that refer to it, in bytes.
    pub(super) fn memory_bytes_for(range: &KeyRange) -> u64 {
        let end_len = match &range.end {
            KeyEnd::Point => 0,
            KeyEnd::Before(end) => end.len(),
            KeyEnd::Open => 1,
        };
        shared_bytes(2 * LENGTH_BYTES + range.start.len() + end_len + 1)
    }

    pub(super) fn memory_bytes(&self) -> u64 {
        shared_bytes(self.0.len())
    }

    pub(super) fn encoded(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn start(&self) -> &[u8] {
        let (length, rest) = self.0.split_first_chunk().expect("it begins with a length");
        &rest[..u32::from_le_bytes(*length) as usize]
    }

    /// `range_end`, as a request has it.
    fn range_end(&self) -> &[u8] {
        &self.0[2 * LENGTH_BYTES + self.start().len()..self.0.len() - 1]
    }

    pub(super) fn end(&self) -> End<'_> {
        match self.range_end() {
            // A single key ends before itself with a zero byte appended. The next byte after the
            // key is such a byte: the length of the empty `range_end`.
            [] => End::Before(&self.0[LENGTH_BYTES..=LENGTH_BYTES + self.start().len()]),
            [0] => End::Open,
            end => End::Before(end),
        }
    }

    /// Sorts as [`KeyRange`] does, which is the order in a row.
    pub(super) fn sort_key(&self) -> (&[u8], Option<End<'_>>) {
        let is_point = self.range_end().is_empty();
        (self.start(), (!is_point).then(|| self.end()))
    }

    /// The [`Self::sort_key`] of a permission for `range`.
    pub(super) fn sort_key_for(range: &KeyRange) -> (&[u8], Option<End<'_>>) {
        let end = match &range.end {
            KeyEnd::Point => None,
            KeyEnd::Before(end) => Some(End::Before(end)),
            KeyEnd::Open => Some(End::Open),
        };
        (&range.start, end)
    }

    pub(super) fn range(&self) -> KeyRange {
        let start = Bytes::copy_from_slice(self.start());
        KeyRange::from_parts(start, Bytes::copy_from_slice(self.range_end()))
    }

    pub(super) fn access(&self) -> Access {
        Access { read: self.has_bit(Action::Read), write: self.has_bit(Action::Write) }
    }

    /// Whether it permits `action` for any key. An imported range may be empty.
    pub(super) fn permits(&self, action: Action) -> bool {
        self.has_bit(action) && End::Before(self.start()) < self.end()
    }

    pub(super) fn has_bit(&self, action: Action) -> bool {
        self.0[self.0.len() - 1] & (1 << action as u8) != 0
    }
}

impl fmt::Debug for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}: {:?}", self.range(), self.access())
    }
}

impl Cut<'_> {
    /// Whether `key` is before the cut.
    pub(super) fn is_after(self, key: &[u8]) -> bool {
        match self {
            Self::After(last) => key <= last,
            Self::At(end) => End::Before(key) < end,
        }
    }

    /// Whether an interval with this end reaches up to the cut.
    pub(super) fn is_reached_by(self, end: End<'_>) -> bool {
        match self {
            Self::After(last) => End::Before(last) < end,
            Self::At(cut) => cut <= end,
        }
    }
}

impl Wire for Access {
    fn encode(&self, out: &mut Vec<u8>) {
        assert!(self.read || self.write, "a permission permits something");
        out.u8(u8::from(self.read) | u8::from(self.write) << 1);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        match read.u8()? {
            bits @ 1..=3 => Ok(Self { read: bits & 1 != 0, write: bits & 2 != 0 }),
            _ => Err(DecodeError::Bad("access")),
        }
    }
}
