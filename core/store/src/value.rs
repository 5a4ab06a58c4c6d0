//! Values and where they are stored.
//!
//! A value stays in its log entry, and the index in memory stores its position. Short values are in
//! the index itself.

use alloc::borrow::Cow;
use alloc::boxed::Box;
use core::fmt;
use core::ops::Deref;

use bytes::Bytes;
use quorate_memory::Refusal as MemoryRefusal;

use crate::request_id::RequestId;
use crate::{Key, Revision};

/// Maximum length of values in the index. They take no more space there than a position in the log.
pub(crate) const INLINE_BYTES: usize = 22;

/// The position of an entry in this member's log.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct LogPosition {
    /// Number of the segment.
    pub segment: u32,
    /// Bytes from the start of its file.
    pub offset: u32,
}

impl LogPosition {
    /// No log has a segment of this number.
    const UNSYNCED: u32 = u32::MAX;

    /// The position of an entry that is not in the log yet. Its values stay in memory until
    /// [`crate::ReplicatedState::locate`] finds a position for the number `entry`.
    pub fn unsynced(entry: u32) -> Self {
        let segment = Self::UNSYNCED;
        let offset = entry;
        Self { segment, offset }
    }

    pub(crate) fn unsynced_entry(self) -> Option<u32> {
        (self.segment == Self::UNSYNCED).then_some(self.offset)
    }

    /// The position of a value that is `within` the entry at this position.
    pub(crate) fn of_value(self, within: ValueAt) -> ValueAt {
        let offset = self.offset.checked_add(within.offset);
        ValueAt {
            segment: self.segment,
            offset: offset.expect("a segment is smaller than 4 GiB"),
            ..within
        }
    }
}

/// The position and checksum of a value in this member's log.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ValueAt {
    /// Number of the segment.
    pub segment: u32,
    /// Bytes from the start of its file.
    pub offset: u32,
    /// Length in bytes.
    pub len: u32,
    /// CRC32C of the bytes.
    pub crc: u32,
}

impl ValueAt {
    /// Whether this is the placeholder for a [`Value::Unsynced`] in a row. The log cannot read it.
    pub fn is_unsynced(&self) -> bool {
        self.segment == LogPosition::UNSYNCED
    }

    /// The bytes that a copy of this value takes in the log, where it is stored with its key.
    ///
    /// Source: `CopiedValue` in docs/formats/log.md.
    #[inline]
    pub fn copy_bytes(&self, key: &[u8]) -> u64 {
        const HEADER_BYTES: u64 = 26;
        HEADER_BYTES + key.len() as u64 + u64::from(self.len)
    }

    /// The position of `bytes`, which begin at `offset` in `segment`.
    pub fn of(segment: u32, offset: u32, bytes: &[u8]) -> Self {
        Self {
            segment,
            offset,
            len: u32::try_from(bytes.len()).expect("it fits a segment"),
            crc: crc_fast::crc32_iscsi(bytes),
        }
    }
}

/// A value of at most 22 bytes.
#[derive(Clone, Copy, Default, Eq, PartialEq)]
pub struct InlineValue {
    len: u8,
    bytes: [u8; INLINE_BYTES],
}

impl InlineValue {
    /// Returns `None` if `value` is longer.
    pub fn new(value: &[u8]) -> Option<Self> {
        let mut bytes = [0; INLINE_BYTES];
        // `get_mut` fails if the value is too long.
        bytes.get_mut(..value.len())?.copy_from_slice(value);
        let len = u8::try_from(value.len()).ok()?;
        Some(Self { len, bytes })
    }

    /// Its first `N` bytes, padded with zeros.
    #[inline]
    pub(crate) fn first_bytes<const N: usize>(&self) -> [u8; N] {
        *self.bytes.first_chunk().expect("an inline value has room for them")
    }
}

impl Deref for InlineValue {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

impl fmt::Debug for InlineValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (**self).fmt(f)
    }
}

/// A value as stored in a version.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Value {
    /// The bytes themselves.
    Inline(InlineValue),
    /// Their position in the log.
    Logged(ValueAt),
    /// The bytes of a committed entry that this member is still writing to its log.
    Unsynced(Box<UnsyncedValue>),
}

/// See [`Value::Unsynced`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct UnsyncedValue {
    pub(crate) entry: u32,
    /// Its offset in the entry, length and checksum.
    pub(crate) within: ValueAt,
    pub(crate) bytes: Bytes,
}

impl UnsyncedValue {
    /// Length and checksum, with a position that does not exist.
    pub(crate) fn at(&self) -> ValueAt {
        LogPosition::unsynced(0).of_value(self.within)
    }
}

impl Value {
    /// Whether `bytes` have the length and checksum of `at`.
    #[inline]
    pub fn verifies(at: &ValueAt, bytes: &[u8]) -> bool {
        bytes.len() == at.len as usize && crc_fast::crc32_iscsi(bytes) == at.crc
    }

    /// The empty value.
    pub fn empty() -> Self {
        Self::Inline(InlineValue::default())
    }

    /// Length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        match self {
            Self::Inline(bytes) => bytes.len(),
            Self::Logged(at) => at.len as usize,
            Self::Unsynced(value) => value.bytes.len(),
        }
    }

    /// Whether it has no bytes.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The CRC-32C of its bytes.
    pub fn crc(&self) -> u32 {
        match self {
            Self::Inline(bytes) => crc_fast::crc32_iscsi(bytes),
            Self::Logged(at) => at.crc,
            Self::Unsynced(value) => value.within.crc,
        }
    }
}

/// Reads values from the log.
pub trait Values {
    /// Returns the bytes at `at` without checking their CRC.
    ///
    /// # Errors
    /// [`BytesError`].
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError>;

    /// Announces that a read which has failed with [`BytesError::NotResident`] also needs these
    /// bytes when it is repeated, so that all can be loaded together. The same applies to a command
    /// that must wait ([`Self::must_wait`]).
    fn prefetch(&self, _at: &ValueAt) {}

    /// Whether the command that is being applied must pause, because these values are not in memory
    /// and another thread should load them. The command asks again when it continues, and must get
    /// `false` in the end, even if they cannot be loaded. Only then does it read them.
    fn must_wait(&self, _needed: &mut dyn Iterator<Item = ValueAt>) -> bool {
        false
    }

    /// Whether the reply to the command that is being applied may take `bytes` of memory in all. If
    /// not, the command has the same effect, but its reply is incomplete and must not be sent. This
    /// is not asked for a reply of up to [`crate::Cost::SHORT_BYTES`].
    fn reserve_reply(&self, _id: &RequestId, _bytes: u64) -> bool {
        true
    }

    /// Called for a value that is missing or corrupt.
    fn corrupt(&self, _value: &CorruptValue) {}
}

/// Why a value's bytes cannot be read.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum BytesError {
    /// The segment is missing, too short or unreadable.
    Missing,
    /// The bytes are not in memory, and this reader must not wait for the disk.
    NotResident,
    /// The reader has no memory for what it makes of the bytes.
    NoMemory(MemoryRefusal),
}

/// A missing or corrupt value.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "the value of key {} at revision {revision} is corrupt: segment {:010}, offset {}",
    .key.escape_ascii(), .at.segment, .at.offset
)]
pub struct CorruptValue {
    /// Its key.
    pub key: Key,
    /// The revision that wrote it.
    pub revision: Revision,
    /// Its expected position and checksum.
    pub at: ValueAt,
}

/// Why this member cannot read a value. Never part of a reply, because other members may be able to
/// read it.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum ValueError {
    /// The bytes are missing or do not match their checksum.
    #[error(transparent)]
    Corrupt(Box<CorruptValue>),
    /// See [`BytesError::NotResident`].
    #[error("the value at offset {} of segment {} is not in memory", .0.offset, .0.segment)]
    NotResident(ValueAt),
    /// The reader has no memory to load the value, or for a copy. The store only passes this on.
    #[error(transparent)]
    NoMemory(#[from] MemoryRefusal),
}
