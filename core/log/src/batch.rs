//! Batches: records that are written and synced together.
//!
//! The checksum of a batch is keyed with the directory's id. It covers the segment's number, the
//! batch's own offset, and the checksum of the previous batch. So a batch is valid only at the
//! location where it was written, and after the same previous batch (LOG-7).
//!
//! Source: docs/decisions/026-recycled-segments.md.

use alloc::vec::Vec;
use core::hash::Hasher;

use quorate_planted::planted;
use siphasher::sip::SipHasher13;

use crate::bytes::Fields;
use crate::directory_id::DirectoryId;
use crate::position::{BATCH_ALIGN, EntryAt, Link, SEGMENT_HEAD};

/// Length of a batch's header, in bytes.
pub(crate) const BATCH_HEAD: usize = 32;
/// Length of an end mark, in bytes. It is aligned, so it is never torn.
pub(crate) const END_MARK: usize = BATCH_ALIGN;
/// Offset of the checksum, which covers everything from `CHECKED_FROM` on.
const CHECKSUM_AT: usize = 4;
const CHECKED_FROM: usize = 8;
/// Offset of the upper half of the checksum.
const UPPER_AT: usize = 24;
const UPPER_END: usize = 28;

/// The fields of a batch's header.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchHead {
    /// The lower half of this batch's checksum, which is `previous` in the next one.
    pub(crate) checksum: u32,
    /// That of the previous batch in the journal; 0 for the first.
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
        let mut checksum = Self { directory, segment, magic: [0; 4] };
        // No batch begins at offset 0.
        let magic = checksum.keyed_hash(0, &[]) as u32;
        // The set bit keeps the magic number from being zero, which unwritten space would match.
        checksum.magic = (magic | 1).to_le_bytes();
        checksum
    }

    fn keyed_hash(&self, offset: u32, parts: &[&[u8]]) -> u64 {
        // As for CRCs, so that the fuzzer gets past the checks.
        if cfg!(fuzzing) {
            return 0;
        }
        let mut segment = self.segment;
        if planted!(AcceptsOldBatches) {
            segment = 0;
        }
        let mut key = self.directory.0;
        if planted!(ChecksumWithoutKey) {
            key = [0; 16];
        }
        let mut hasher = SipHasher13::new_with_key(&key);
        hasher.write(&segment.to_le_bytes());
        hasher.write(&offset.to_le_bytes());
        for part in parts {
            hasher.write(part);
        }
        hasher.finish()
    }

    /// The bytes at `CHECKSUM_AT` and at `UPPER_AT` that a valid batch has.
    fn checksum(&self, offset: u32, batch: &[u8]) -> [[u8; 4]; 2] {
        let parts = [&batch[CHECKED_FROM..UPPER_AT], &batch[UPPER_END..]];
        let hash = self.keyed_hash(offset, &parts);
        [hash as u32, (hash >> 32) as u32].map(u32::to_le_bytes)
    }

    /// The segment in which the batch before the one at `offset` ends.
    fn synced_segment(&self, offset: u32) -> u32 {
        if offset == SEGMENT_HEAD && self.segment > 1 { self.segment - 1 } else { self.segment }
    }

    /// Writes the header of a batch that will be stored at `link`. `batch` has [`BATCH_HEAD`]
    /// unused bytes, followed by the records. Returns the checksum for the next link.
    pub(crate) fn close(&self, batch: &mut Vec<u8>, link: Link, commit: u64) -> u32 {
        let offset = link.at.offset;
        assert!(
            (offset as usize).is_multiple_of(BATCH_ALIGN),
            "batches are only searched for at aligned offsets"
        );
        assert!(link.at.segment == self.segment, "the checksum is that of the batch's segment");
        assert!(link.synced.segment == self.synced_segment(offset), "a reader derives the segment");
        let length = u32::try_from(batch.len() - BATCH_HEAD).expect("a batch fits its segment");
        // `length` excludes the padding, but the checksum covers it: every byte is checked.
        batch.resize(batch.len().next_multiple_of(BATCH_ALIGN), 0);
        batch[..CHECKSUM_AT].copy_from_slice(&self.magic);
        batch[8..12].copy_from_slice(&link.chain.to_le_bytes());
        batch[12..16].copy_from_slice(&length.to_le_bytes());
        batch[16..UPPER_AT].copy_from_slice(&commit.to_le_bytes());
        batch[UPPER_END..BATCH_HEAD].copy_from_slice(&link.synced.offset.to_le_bytes());
        // The checksum comes last, because it covers the other fields of the header.
        let [lower, upper] = self.checksum(offset, batch);
        batch[CHECKSUM_AT..CHECKED_FROM].copy_from_slice(&lower);
        batch[UPPER_AT..UPPER_END].copy_from_slice(&upper);
        u32::from_le_bytes(lower)
    }

    /// The bytes at `offset` if the journal ends there (LOG-8).
    pub(crate) fn end_mark(&self, offset: u32) -> [u8; END_MARK] {
        let mut mark = [0; END_MARK];
        let checksum = self.keyed_hash(offset, &[]) as u32;
        mark[..CHECKSUM_AT].copy_from_slice(&self.mark_magic());
        mark[CHECKSUM_AT..].copy_from_slice(&checksum.to_le_bytes());
        mark
    }

    /// Differs from that of batches, so that neither is ever taken for the other.
    fn mark_magic(&self) -> [u8; 4] {
        (u32::from_le_bytes(self.magic) ^ 2).to_le_bytes()
    }

    /// Whether `bytes`, read at `offset`, start with an end mark.
    pub(crate) fn is_end_mark(&self, bytes: &[u8], offset: u32) -> bool {
        // The first check saves the hash at almost every offset.
        bytes.starts_with(&self.mark_magic()) && bytes.starts_with(&self.end_mark(offset))
    }

    /// Whether a batch may start with these bytes: a quick check before [`BatchChecksum::verify`].
    pub(crate) fn starts(&self, bytes: &[u8]) -> bool {
        bytes.starts_with(&self.magic)
    }

    /// Reads a header at `offset` that is not verified yet.
    pub(crate) fn parse(&self, bytes: &[u8], offset: u32) -> Option<BatchHead> {
        let mut fields = Fields(bytes);
        if fields.array()? != self.magic {
            return None;
        }
        Some(BatchHead {
            checksum: fields.u32()?,
            previous: fields.u32()?,
            length: fields.u32()? as usize,
            commit: fields.u64()?,
            synced: EntryAt {
                segment: self.synced_segment(offset),
                offset: EntryAt::decode(&mut fields)?.offset,
            },
        })
    }

    /// Whether the checksum of `batch`, a whole batch read at `offset`, is correct.
    pub(crate) fn verify(&self, batch: &[u8], offset: u32, head: &BatchHead) -> bool {
        if batch.len() != batch_bytes(head.length) {
            return false;
        }
        let [lower, upper] = self.checksum(offset, batch);
        batch[CHECKSUM_AT..CHECKED_FROM] == lower && batch[UPPER_AT..UPPER_END] == upper
    }
}
