//! Byte encoding of commands and checkpoint rows.
//!
//! Little-endian integers, and byte strings after a `u32` length. Input is decoded into valid types
//! or refused; it never causes a panic. Structs and enums declare their encoding in a table: see
//! [`wire!`](crate::wire).

mod table;

use alloc::string::String;
use alloc::vec::Vec;
use bytes::{Buf, Bytes};

use crate::revision::Revision;

pub use table::{Encoding, Tagged, Varint, Wire};

/// Kinds of rows in an encoded state: docs/formats/state.md.
pub(crate) mod row {
    pub(crate) const HEAD: u8 = 1;
    pub(crate) const LEASE: u8 = 2;
    pub(crate) const MEMBER: u8 = 3;
    pub(crate) const KEY: u8 = 4;
    pub(crate) const DIR: u8 = 5;
    pub(crate) const ALARM: u8 = 6;
    pub(crate) const CLOCK_TIMES: u8 = 7;
    pub(crate) const REMOVED: u8 = 8;
    pub(crate) const AUTH: u8 = 9;
    pub(crate) const ROLE: u8 = 10;
    pub(crate) const USER: u8 = 11;
    pub(crate) const MIRROR: u8 = 12;
    pub(crate) const SIZE: u8 = 13;
    // 14 to 16 are retired (020).
    // 17 is retired, and never reused.
    pub(crate) const ANCESTRY: u8 = 18;
    pub(crate) const UNDO_MARK: u8 = 19;
}

/// Why bytes cannot be decoded.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end too early.
    #[error("truncated")]
    Truncated,
    /// An invalid tag, length or number.
    #[error("invalid {0}")]
    Bad(&'static str),
    /// Written by a newer version.
    #[error("format version {0} is newer than this binary supports: upgrade this member")]
    Newer(u8),
}

/// Writes the codec's primitives.
pub trait Write {
    /// One byte.
    fn u8(&mut self, value: u8);
    /// A `u32`.
    fn u32(&mut self, value: u32);
    /// A `u64`.
    fn u64(&mut self, value: u64);
    /// An `i64`.
    fn i64(&mut self, value: i64);
    /// A boolean.
    fn bool(&mut self, value: bool);
    /// A byte string, at most `u32::MAX` long.
    fn bytes(&mut self, value: &[u8]);
    /// A `u64` in as few bytes as possible: seven bits each, lowest first; the highest bit is set
    /// on all but the last.
    #[inline]
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.u8(value as u8 | 0x80);
            value >>= 7;
        }
        self.u8(value as u8);
    }
    /// The number of following items or bytes.
    fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("requests are smaller than 4 GiB"));
    }
}

impl Write for Vec<u8> {
    #[inline]
    fn u8(&mut self, value: u8) {
        self.push(value);
    }
    #[inline]
    fn u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    #[inline]
    fn i64(&mut self, value: i64) {
        self.extend_from_slice(&value.to_le_bytes());
    }
    fn bool(&mut self, value: bool) {
        self.push(u8::from(value));
    }
    #[inline]
    fn bytes(&mut self, value: &[u8]) {
        self.count(value.len());
        self.extend_from_slice(value);
    }
}

/// Reads the codec's primitives from shared bytes; strings are slices, not copies.
pub struct Read {
    rest: Bytes,
    total: usize,
    /// How many txns enclose the next byte.
    pub(crate) depth: usize,
}

impl Read {
    /// Starts at the first byte.
    pub fn new(bytes: Bytes) -> Self {
        Self { total: bytes.len(), rest: bytes, depth: 0 }
    }

    /// Number of bytes read.
    pub fn offset(&self) -> usize {
        self.total - self.rest.len()
    }

    #[inline]
    fn array<const N: usize>(&mut self) -> Decoded<[u8; N]> {
        let bytes = *self.rest.first_chunk().ok_or(DecodeError::Truncated)?;
        self.rest.advance(N);
        Ok(bytes)
    }

    #[inline]
    fn need(&self, count: usize) -> Result<(), DecodeError> {
        let has_enough = self.rest.len() >= count;
        has_enough.then_some(()).ok_or(DecodeError::Truncated)
    }

    /// One byte.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], as for all readers here.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        self.array().map(u8::from_le_bytes)
    }

    /// A `u32`.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    /// A `u64`.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// An `i64`.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn i64(&mut self) -> Result<i64, DecodeError> {
        self.array().map(i64::from_le_bytes)
    }

    /// A boolean: 0 or 1.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Bad("boolean")),
        }
    }

    /// A byte string.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        let len = self.u32()? as usize;
        self.need(len)?;
        Ok(self.rest.split_to(len))
    }

    /// A `u64` of up to ten bytes. Refuses encodings that are longer than necessary.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0;
        for (position, shift) in (0..10).map(|position| (position, 7 * position)) {
            let byte = *self.rest.get(position).ok_or(DecodeError::Truncated)?;
            let bits = u64::from(byte & 0x7f);
            // Refuse bits beyond 64, and a trailing zero byte: each number has exactly one
            // encoding.
            if (bits << shift) >> shift != bits || (byte == 0 && shift > 0) {
                break;
            }
            value |= bits << shift;
            if byte & 0x80 == 0 {
                self.rest.advance(position + 1);
                return Ok(value);
            }
        }
        Err(DecodeError::Bad("number"))
    }

    /// A `u32`, encoded as for [`Self::varint`].
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    #[inline]
    pub fn varint32(&mut self) -> Result<u32, DecodeError> {
        u32::try_from(self.varint()?).map_err(|_| DecodeError::Bad("number"))
    }

    /// Passes a byte string after a [`Self::varint`] length to `take`.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    #[inline]
    pub fn varint_bytes<T>(&mut self, take: impl FnOnce(&[u8]) -> T) -> Result<T, DecodeError> {
        let len = self.varint32()? as usize;
        self.need(len)?;
        // `take` borrows the bytes, so no reference count is touched for each key of a checkpoint.
        let taken = take(&self.rest[..len]);
        self.rest.advance(len);
        Ok(taken)
    }

    /// A UTF-8 string.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    pub fn string(&mut self) -> Result<String, DecodeError> {
        String::from_utf8(self.bytes()?.to_vec()).map_err(|_| DecodeError::Bad("text"))
    }

    /// The number of following items. Each has at least one byte, so a forged count cannot make the
    /// reader allocate more memory than was sent.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`].
    pub fn count(&mut self) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        self.need(count)?;
        Ok(count)
    }

    fn u128(&mut self) -> Decoded<u128> {
        self.array().map(u128::from_le_bytes)
    }

    /// A revision of 64 bits.
    pub(crate) fn revision(&mut self) -> Decoded<Revision> {
        revision(self.u64()?)
    }

    /// A revision as a varint, which is its distance from `before`.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`], [`DecodeError::Bad`].
    #[inline]
    pub fn revision_after(&mut self, before: Revision) -> Decoded<Revision> {
        revision(before.get().saturating_add(self.varint()?))
    }

    /// The remaining bytes.
    pub fn rest(self) -> Bytes {
        self.rest
    }

    /// Whether no bytes are left.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Checks that no bytes are left.
    ///
    /// # Errors
    /// [`DecodeError::Bad`] otherwise.
    #[inline]
    pub fn finish(self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::Bad("trailing bytes")) }
    }
}

type Decoded<T> = Result<T, DecodeError>;

fn revision(number: u64) -> Decoded<Revision> {
    let number = i64::try_from(number).or(Err(DecodeError::Bad("revision")))?;
    Ok(Revision::new(number.unsigned_abs()))
}
