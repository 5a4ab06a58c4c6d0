//! The file that lets a defragmentation resume after a restart, and a repeated one do nothing.
//!
//! Format: docs/formats/data-dir.md.

use alloc::vec::Vec;

use crate::bytes::{Fields, crc32c_of};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, read_file, replace_file};

/// The name of the file with the [`DefragRecord`].
pub const DEFRAG_FILE: &str = "defrag";

/// How far defragmentation has come. Both fields are revisions of compactions, or 0.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct DefragRecord {
    /// The last compaction before the last request.
    pub requested: u64,
    /// No file has a value that this compaction has removed.
    pub finished: u64,
}

impl DefragRecord {
    /// Reads the record. A missing or damaged one claims nothing: the work is only done again.
    pub fn load<D: Disk>(disk: &D, directory: DirectoryId) -> Self {
        let bytes = read_file(disk, DEFRAG_FILE).unwrap_or_default();
        let mut fields = Fields(&bytes);
        let requested = fields.u64().unwrap_or(0);
        let finished = fields.u64().unwrap_or(0);
        let record = Self { requested, finished };
        if record.encode(directory) == bytes { record } else { Self::default() }
    }

    pub(crate) fn save<D: Disk>(self, disk: &D, directory: DirectoryId) -> Result<(), DiskError> {
        replace_file(disk, DEFRAG_FILE, &self.encode(directory))
    }

    fn encode(self, directory: DirectoryId) -> Vec<u8> {
        let mut bytes = [self.requested.to_le_bytes(), self.finished.to_le_bytes()].concat();
        let crc = crc32c_of(&[&directory.0, &bytes]);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes
    }
}
