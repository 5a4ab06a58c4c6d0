//! Reads a sealed segment for a defragmentation. Never decides which segments are rewritten.

use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use bytes::Bytes;
use quorate_planted::planted;

use crate::batch::END_MARK;
use crate::batch_reader::BatchReader;
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError};
use crate::error::{Corrupt, LogError};
use crate::position::{EntryAt, Link, SEGMENT_HEAD};
use crate::record::Record;
use crate::segment::{BLOCK_BYTES, fill_with_zeros, segment_name};

/// The data of a record, with the location of its first byte.
#[derive(Debug)]
pub enum Payload {
    /// A log entry, whether it was committed or not.
    Entry(Bytes, EntryAt),
    /// A copied or a received value.
    Value(EntryAt),
}

/// Reads a sealed segment, and erases the old contents of its file after the seal.
///
/// The file must never become another segment: see [`crate::Reserve::stop_reuse`].
#[derive(Debug)]
pub struct SealedSegment<D> {
    disk: D,
    directory: DirectoryId,
    name: String,
    /// The first byte that was not read yet.
    next: EntryAt,
    is_past_seal: bool,
}

impl<D: Disk> SealedSegment<D> {
    /// Starts at the first batch.
    pub fn new(disk: D, directory: DirectoryId, segment: u32) -> Self {
        let next = EntryAt { segment, offset: SEGMENT_HEAD };
        Self { disk, directory, name: segment_name(segment), next, is_past_seal: false }
    }

    /// How many bytes of the file are done.
    pub fn offset(&self) -> u32 {
        self.next.offset
    }

    /// Processes about `piece_bytes`, and adds the records in them to `payloads`. Returns whether
    /// more is left.
    ///
    /// # Errors
    /// Those of the disk; [`LogError::Corrupt`] if a batch or the seal cannot be read.
    pub fn step(
        &mut self,
        piece_bytes: u32,
        payloads: &mut Vec<Payload>,
    ) -> Result<bool, LogError> {
        if self.is_past_seal {
            return Ok(self.erase(piece_bytes)?);
        }
        let segment = self.next.segment;
        let end = self.next.offset.saturating_add(piece_bytes);
        let link = Link::first(segment, self.next.offset);
        let mut reader = BatchReader::open(&self.disk, self.directory, link)?;
        while self.next.offset < end && !self.is_past_seal {
            let Some(batch) = reader.batch_at(self.next.offset)? else {
                return Err(Corrupt::new(&self.name, self.offset().into(), "no valid batch").into());
            };
            for record in batch.records() {
                match record.map_err(|bad| batch.bad_record(&self.name, bad))? {
                    Record::Entry(entry, nth) => {
                        let at = EntryAt { segment, offset: batch.offset_of(nth) };
                        payloads.push(Payload::Entry(entry.data, at));
                    }
                    Record::CopiedValue(_, nth) => {
                        let at = EntryAt { segment, offset: batch.offset_of(nth) };
                        payloads.push(Payload::Value(at));
                    }
                    Record::HardState(_) => {}
                    Record::Sealed => self.is_past_seal = true,
                }
            }
            self.next.offset += batch.bytes.len() as u32;
        }
        if self.is_past_seal {
            self.next.offset += END_MARK as u32;
        }
        Ok(true)
    }

    /// Overwrites the next piece after the seal, unless it has only zeros. Returns whether more is
    /// left.
    fn erase(&mut self, piece_bytes: u32) -> Result<bool, DiskError> {
        let start = self.next.offset;
        let mut piece = vec![0; piece_bytes.next_multiple_of(BLOCK_BYTES) as usize];
        if !start.is_multiple_of(BLOCK_BYTES) {
            // The seal was padded with zeros, so its block need not be written again.
            piece.truncate((BLOCK_BYTES - start % BLOCK_BYTES) as usize);
        }
        let count = self.disk.read_at(&self.name, start.into(), &mut piece)?;
        if count == 0 {
            // A process that was killed may have left its zeros only in the page cache.
            self.disk.sync(&self.name)?;
            return Ok(false);
        }
        self.next.offset += count as u32;
        if planted!(DefragKeepsOldContents) {
            return Ok(true);
        }
        if piece.iter().any(|byte| *byte != 0) {
            fill_with_zeros(&self.disk, &self.name, start..self.next.offset, u32::MAX)?;
        }
        Ok(true)
    }
}
