//! The maximum size of each kind of object, and of what a member reads from a listing.
//!
//! Anybody who can write to a location can put objects there, even without the key. So a reader
//! checks a size before it allocates memory.
//!
//! BACKUP-16: no writer exceeds the [`SizeLimit`] of an object. A reader refuses a larger object as
//!     corrupt, before it reads or decompresses it.
//! BACKUP-17: nothing outside a timeline's folder stops its backup, or a restore that names it. The
//!     leader reports an invalid object, and an unreadable folder that no timeline replaces.

use crate::error::BackupError;
use crate::object::{ENDS, FULL, LOG, PARTS, RECORD, Request, Response};
use crate::prefix::timeline_of;

/// Maximum number of timelines in a location, and of those that a record replaces.
pub const MAX_TIMELINES: usize = 1_024;
/// Maximum number of entries in a log chunk. Each takes 40 bytes once it is decoded.
pub(crate) const MAX_CHUNK_ENTRIES: u64 = 1 << 18;
/// Maximum number of names in a page of a listing. A day has up to 86,400 log chunks.
pub const PAGE_NAMES: usize = 1 << 17;
/// Maximum number of objects of one kind that are read to find a valid one.
pub(crate) const MAX_READ_OBJECTS: usize = 8;

/// An upper bound for a log entry: the length of a segment of the write-ahead log.
pub(crate) const MAX_ENTRY_BYTES: u64 = 64 << 20;
/// Maximum size of a log chunk without its last entry, and of a part without a long frame. Members
/// routinely read this much. It is twice the default of [`crate::WriterConfig::object_bytes`].
pub(crate) const ROUTINE_BYTES: u64 = 8 << 20;
/// A record has 16 bytes for each of [`MAX_TIMELINES`], and 24 for each of 64 ancestors.
const RECORD_BYTES: u64 = 20 << 10;
/// For objects that have only a few numbers.
const SMALL_BYTES: u64 = 256;
/// What the envelope adds at most: a header, a nonce, an authentication tag and a checksum.
const ENVELOPE_BYTES: u64 = 10 + 12 + 16 + 4;
/// The longest name has 127 bytes: that of a full copy, with its timeline.
const MAX_NAME_BYTES: usize = 128;

/// The maximum size of an object (BACKUP-16).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SizeLimit {
    /// Of its content, after decompression.
    pub content_bytes: u64,
}

impl SizeLimit {
    /// The limit of an object. Its name may begin with the folder of a timeline.
    pub fn of(name: &str) -> Self {
        let relative = match name.split_once('/') {
            Some((folder, rest)) if timeline_of(folder).is_some() => rest,
            _ => name,
        };
        let content_bytes = match relative.split_once('/') {
            None if relative == RECORD => RECORD_BYTES,
            Some((FULL | ENDS, _)) => SMALL_BYTES,
            // Each expiry reads the first part, which never has a long frame.
            Some((PARTS, numbers)) if numbers.ends_with("-0") => ROUTINE_BYTES,
            Some((PARTS | LOG, _)) => ROUTINE_BYTES + MAX_ENTRY_BYTES,
            // A probe is empty, and no writer uses any other name.
            _ => 0,
        };
        Self { content_bytes }
    }

    /// The lower of this limit and a content of `max_bytes`.
    #[must_use]
    pub fn at_most(self, max_bytes: u64) -> Self {
        Self { content_bytes: self.content_bytes.min(max_bytes) }
    }

    /// The maximum size in the store. Content is compressed only if that makes it shorter.
    pub fn stored_bytes(self) -> u64 {
        self.content_bytes + ENVELOPE_BYTES
    }

    /// Checks the size that an object has in the store.
    ///
    /// # Errors
    /// [`BackupError::Corrupt`].
    pub fn check_stored(self, name: &str, bytes: u64) -> Result<(), BackupError> {
        check(name, "its size", bytes, self.stored_bytes())
    }

    /// Checks the size of an object's content.
    ///
    /// # Errors
    /// [`BackupError::Corrupt`].
    pub fn check_content(self, name: &str, bytes: u64) -> Result<(), BackupError> {
        check(name, "its uncompressed size", bytes, self.content_bytes)
    }
}

impl Request {
    /// Writes an object. Every writer creates its requests here.
    pub(crate) fn put(name: &str, content: Vec<u8>) -> Self {
        let bytes = content.len() as u64;
        assert!(bytes <= SizeLimit::of(name).content_bytes, "BACKUP-16: {name} has {bytes} bytes");
        Self::Put(name.into(), content)
    }
}

/// Whether a backup could have an object or a folder with this name. Listings omit all others.
pub fn is_plausible_name(name: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'/');
    name.len() <= MAX_NAME_BYTES && name.bytes().all(is_allowed)
}

/// The request for the rest of a folder, if this page of its listing is full.
pub(crate) fn next_page(folder: &str, page: &Response) -> Option<Request> {
    let Response::Names(names) = page else { unreachable!("a listing has names") };
    if names.len() < PAGE_NAMES {
        return None;
    }
    Some(Request::ListPage(folder.into(), names.iter().max()?.clone()))
}

fn check(name: &str, subject: &str, bytes: u64, max_bytes: u64) -> Result<(), BackupError> {
    if bytes > max_bytes {
        let reason = format!("{subject} of {bytes} bytes exceeds the limit of {max_bytes}");
        return Err(BackupError::corrupt(name, reason));
    }
    Ok(())
}
