//! The *end record*: how far the journal reached when it was last idle, and the member's vote.
//!
//! Damage to the journal's last block destroys the last batches together with the end mark, and
//! looks like a torn write. The record is in a file of its own, so it survives and proves that
//! those batches were complete. The file is one block, which is overwritten in place.
//!
//! END-1: the journal is durable up to the recorded end, and is never shortened to less. So every
//!     version of the record is true, and a journal that ends before it is corrupt.
//! END-2: a term or a vote is in the record before it is reported as durable.
//! END-3: a record that is missing or corrupt proves nothing, and is written again.
//!
//! Source: docs/decisions/029-end-record.md.

use alloc::format;
use alloc::vec::Vec;

use quorate_planted::planted;

use crate::bytes::{Fields, crc32c};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, DiskErrorKind, replace_file};
use crate::error::{Corrupt, FORMAT_VERSION};
use crate::names::END_RECORD_FILE;
use crate::position::{EntryAt, MAX_SEGMENT};
use crate::record::{HardState, MAX_NUMBER};
use crate::reserve::with_reserve;
use crate::segment::{BLOCK_BYTES, segment_name};

const MAGIC: [u8; 8] = *b"QRTLEND\0";
/// Offset of the checksum, which is the last field.
const CRC_AT: usize = 68;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct EndRecord {
    /// The start of the member that wrote it: see [`crate::Identity::incarnation`].
    pub(crate) incarnation: u64,
    /// The end of a batch, or the start of a segment.
    pub(crate) end: EntryAt,
    pub(crate) hard: HardState,
}

impl EndRecord {
    /// Returns `None` if the record is missing, corrupt or another directory's (END-3).
    ///
    /// Call this before reading the segments: a running member may continue meanwhile.
    pub(crate) fn load<D: Disk>(
        disk: &D,
        directory: DirectoryId,
    ) -> Result<Option<Self>, DiskError> {
        let mut bytes = [0; CRC_AT + 4];
        match disk.read_at(END_RECORD_FILE, 0, &mut bytes) {
            Ok(_) => Ok(Self::decode(&bytes, directory)),
            Err(DiskError {
                kind: DiskErrorKind::NotFound | DiskErrorKind::Unreadable, ..
            }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Makes the record durable. This needs no free space once the file exists, except on a
    /// copy-on-write file system.
    pub(crate) fn save<D: Disk>(&self, disk: &D, directory: DirectoryId) -> Result<(), DiskError> {
        let block = self.encode(directory);
        let has_block = match disk.len(END_RECORD_FILE) {
            Err(error) if error.kind == DiskErrorKind::NotFound => false,
            length => length? == block.len() as u64,
        };
        if !has_block || disk.is_linked(END_RECORD_FILE)? {
            return with_reserve(disk, 0, || replace_file(disk, END_RECORD_FILE, &block));
        }
        with_reserve(disk, 0, || disk.write_at(END_RECORD_FILE, 0, &block))?;
        disk.sync(END_RECORD_FILE)
    }

    /// Checks that a journal that ends at `end` is complete (END-1).
    pub(crate) fn check(&self, end: EntryAt) -> Result<(), Corrupt> {
        if planted!(IgnoresEndRecord) {
            return Ok(());
        }
        if end >= self.end {
            return Ok(());
        }
        let what = format!(
            "the log ends here, but it was complete up to offset {} of {}",
            self.end.offset,
            segment_name(self.end.segment)
        );
        Err(Corrupt::new(segment_name(end.segment), end.offset.into(), what))
    }

    /// A whole block: a disk replaces a bad block only when all of it is written.
    fn encode(&self, directory: DirectoryId) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(BLOCK_BYTES as usize);
        bytes.extend_from_slice(&MAGIC);
        bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes.extend_from_slice(&directory.0);
        bytes.extend_from_slice(&self.incarnation.to_le_bytes());
        bytes.extend_from_slice(&self.end.segment.to_le_bytes());
        bytes.extend_from_slice(&self.end.offset.to_le_bytes());
        for number in [self.hard.term, self.hard.vote, self.hard.commit] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        assert_eq!(bytes.len(), CRC_AT);
        let crc = crc32c(&bytes);
        bytes.extend_from_slice(&crc.to_le_bytes());
        bytes.resize(BLOCK_BYTES as usize, 0);
        bytes
    }

    fn decode(bytes: &[u8; CRC_AT + 4], directory: DirectoryId) -> Option<Self> {
        let mut fields = Fields(bytes);
        let is_ours = fields.array()? == MAGIC
            && fields.u32()? == FORMAT_VERSION
            && fields.array()? == directory.0;
        let record = Self {
            incarnation: fields.u64()?,
            end: EntryAt::decode(&mut fields)?,
            hard: HardState::decode(&mut fields)?,
        };
        let is_intact = fields.u32()? == crc32c(&bytes[..CRC_AT]);
        let is_possible = record.end.segment < MAX_SEGMENT && record.hard.term < MAX_NUMBER;
        (is_ours && is_intact && is_possible).then_some(record)
    }
}
