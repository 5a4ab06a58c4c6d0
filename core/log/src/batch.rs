//! Batches: records that are written and synced together.
//!
//! The checksum of a batch is seeded with the directory's id, the segment's number and the batch's
//! own offset, and covers the checksum of the previous batch. So a batch is valid only at the
//! location where it was written, and after the same previous batch.

use alloc::vec::Vec;

use quorate_planted::planted;

use crate::bytes::{Fields, crc32c, crc32c_of};
use crate::directory_id::DirectoryId;
use crate::position::{BATCH_ALIGN, EntryAt};

/// Length of a batch's header, in bytes.
pub(crate) const BATCH_HEAD: usize = 32;
/// Offset of the checksum, which covers everything from `CHECKED_FROM` on.
const CRC_AT: usize = 4;
const CHECKED_FROM: usize = 8;

/// The fields of a batch's header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchHead {
    /// This batch's checksum, which is `previous` in the next one.
    pub(crate) crc: u32,
    /// The checksum of the previous batch in the journal; 0 for the first.
    pub(crate) previous: u32,
    /// Length of the records, in bytes.
    pub(crate) length: usize,
    /// The highest index known to be committed when it was written.
    pub(crate) commit: u64,
    /// The end of the durable part of the journal when it was written.
    pub(crate) synced: EntryAt,
}

/// Length of a batch with `length` bytes of records, including header and padding, in bytes.
pub(crate) fn batch_bytes(length: usize) -> usize {
    (BATCH_HEAD + length).next_multiple_of(BATCH_ALIGN)
}

/// Computes and verifies the checksums of one segment's batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchChecksum {
    directory: DirectoryId,
    segment: u32,
    magic: [u8; 4],
}

impl BatchChecksum {
    /// The magic number of batches is derived from the directory's random id, so that clients
    /// cannot put it into values to slow down the search for batches.
    pub(crate) fn new(directory: DirectoryId, segment: u32) -> Self {
        // The set bit keeps the magic number from being zero, which unwritten space would match.
        let magic = (crc32c(&directory.0) | 1).to_le_bytes();
        Self { directory, segment, magic }
    }

    fn checksum(&self, offset: u32, checked: &[u8]) -> u32 {
        // The seed is not stored. A batch that an earlier use of a recycled file left behind, or
        // that the disk wrote to a wrong offset, therefore fails the check.
        let mut seed = [0; 24];
        seed[..16].copy_from_slice(&self.directory.0);
        seed[16..20].copy_from_slice(&self.segment.to_le_bytes());
        if planted!(AcceptsOldBatches) {
            seed[16..20].fill(0);
        }
        seed[20..].copy_from_slice(&offset.to_le_bytes());
        crc32c_of(&[&seed, checked])
    }

    /// Writes the header of a batch that will be stored at `offset`. `batch` has [`BATCH_HEAD`]
    /// unused bytes, followed by the records. Returns the checksum.
    pub(crate) fn close(
        &self,
        batch: &mut Vec<u8>,
        offset: u32,
        previous: u32,
        commit: u64,
        synced: EntryAt,
    ) -> u32 {
        assert!(
            (offset as usize).is_multiple_of(BATCH_ALIGN),
            "batches are only searched for at aligned offsets"
        );
        let length = u32::try_from(batch.len() - BATCH_HEAD).expect("a batch fits its segment");
        // `length` excludes the padding, but the checksum covers it: every byte is checked.
        batch.resize(batch.len().next_multiple_of(BATCH_ALIGN), 0);
        batch[..CRC_AT].copy_from_slice(&self.magic);
        batch[8..12].copy_from_slice(&previous.to_le_bytes());
        batch[12..16].copy_from_slice(&length.to_le_bytes());
        batch[16..24].copy_from_slice(&commit.to_le_bytes());
        batch[24..28].copy_from_slice(&synced.segment.to_le_bytes());
        batch[28..BATCH_HEAD].copy_from_slice(&synced.offset.to_le_bytes());
        // The checksum comes last, because it covers the other fields of the header.
        let crc = self.checksum(offset, &batch[CHECKED_FROM..]);
        batch[CRC_AT..CHECKED_FROM].copy_from_slice(&crc.to_le_bytes());
        crc
    }

    /// Whether a batch may start with these bytes: a quick check before [`BatchChecksum::verify`].
    pub(crate) fn starts(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.magic)
    }

    /// Reads a header that is not verified yet.
    pub(crate) fn parse(&self, bytes: &[u8]) -> Option<BatchHead> {
        let mut fields = Fields(bytes);
        if fields.array()? != self.magic {
            return None;
        }
        Some(BatchHead {
            crc: fields.u32()?,
            previous: fields.u32()?,
            length: fields.u32()? as usize,
            commit: fields.u64()?,
            synced: EntryAt::decode(&mut fields)?,
        })
    }

    /// Whether the checksum of `batch`, a whole batch read at `offset`, is correct.
    pub(crate) fn verify(&self, batch: &[u8], offset: u32, head: &BatchHead) -> bool {
        batch.len() == batch_bytes(head.length)
            && self.checksum(offset, &batch[CHECKED_FROM..]) == head.crc
    }
}
