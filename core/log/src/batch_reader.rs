//! Reads the batches of one segment, and distinguishes a torn end from corruption.

use alloc::format;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use quorate_planted::planted;

use crate::batch::{BATCH_HEAD, BatchChecksum, BatchHead, batch_bytes};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, if_readable};
use crate::error::FORMAT_VERSION;
use crate::error::{Corrupt, LogError};
use crate::position::{BATCH_ALIGN, EntryAt, Link};
use crate::record::{BadRecord, Records};
use crate::window::Window;

/// The unit in which a disk's data becomes unreadable, and in which it is overwritten to heal it.
const BLOCK_BYTES: u32 = 4096;

/// A batch with a valid checksum that follows the previous one.
pub(crate) struct Batch {
    /// Its offset in the segment.
    pub(crate) offset: u32,
    pub(crate) head: BatchHead,
    /// All its bytes, including header and padding.
    pub(crate) bytes: Bytes,
}

impl Batch {
    pub(crate) fn records(&self) -> Records {
        Records::new(self.bytes.slice(BATCH_HEAD..BATCH_HEAD + self.head.length))
    }

    /// Offset in the segment of byte `nth` of the records.
    pub(crate) fn offset_of(&self, nth: usize) -> u32 {
        self.offset + u32::try_from(BATCH_HEAD + nth).expect("a batch lies within its segment")
    }

    /// The error for a record that cannot be read although the batch's checksum is right.
    pub(crate) fn bad_record(&self, file: &str, bad: BadRecord) -> LogError {
        let what = match bad {
            BadRecord::Malformed => "malformed record in a batch with a valid checksum".into(),
            BadRecord::Term(term) => format!(
                "term {term} is impossibly high: a forged message reached the peer \
                    port"
            ),
            BadRecord::Retired => return LogError::Retired { file: file.into() },
            // An unknown kind of record also means a later file format.
            BadRecord::Newer(format) => {
                return LogError::newer(file, u32::from(format).max(FORMAT_VERSION + 1));
            }
        };
        Corrupt::new(file, u64::from(self.offset), what).into()
    }
}

/// What was found at the offset of the next batch.
pub(crate) enum NextBatch {
    Batch(Batch),
    /// Only zeros up to the segment's end, except for these bad blocks further on (LOG-6).
    End(Vec<Range<u32>>),
    /// Bytes that are not a valid batch, with no valid batch after them in this segment.
    Torn {
        /// Offset after the last nonzero byte.
        nonzero_end: u32,
    },
}

/// Reads the batches of a segment in order.
pub(crate) struct BatchReader<'a, D> {
    window: Window<D>,
    name: &'a str,
    checksum: BatchChecksum,
    segment_bytes: u32,
    /// The end of the last batch returned.
    pub(crate) link: Link,
}

impl<'a, D: Disk> BatchReader<'a, D> {
    /// Starts at `link`, in the segment file `name` of `segment_bytes` bytes.
    pub(crate) fn new(
        disk: &D,
        name: &'a str,
        directory: DirectoryId,
        segment_bytes: u32,
        link: Link,
    ) -> Self {
        let checksum = BatchChecksum::new(directory, link.at.segment);
        Self {
            window: Window::new(disk.clone(), name, u64::from(segment_bytes)),
            name,
            checksum,
            segment_bytes,
            link,
        }
    }

    /// Reads the next batch, or finds out why there is none.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] for an invalid batch with a valid one after it, a batch that does
    /// not follow the previous one, or a bad block that may hide a batch.
    pub(crate) fn step(&mut self) -> Result<NextBatch, LogError> {
        let offset = self.link.at.offset;
        let batch = self.batch_at(offset);
        let Some(batch) = batch.map_err(|error| LogError::of_read(error, offset.into()))? else {
            return self.tail();
        };
        // The batch was written at this offset, but it may belong to another history, for example
        // if the file is from an older copy of the directory.
        let mut follows =
            batch.head.previous == self.link.chain && batch.head.synced == self.link.synced;
        if planted!(AcceptsOldBatches) {
            follows = true;
        }
        if !follows {
            return Err(self.corrupt("the batch does not continue the previous one"));
        }
        self.link.advance(batch.bytes.len(), batch.head.crc);
        Ok(NextBatch::Batch(batch))
    }

    /// Checksum and end of the previous batch, as the header of the batch at the current offset
    /// states them; `None` if there is no valid batch.
    pub(crate) fn first_follows(mut self) -> Result<Option<(u32, EntryAt)>, DiskError> {
        let first = if_readable(self.batch_at(self.link.at.offset))?.flatten();
        Ok(first.map(|batch| (batch.head.previous, batch.head.synced)))
    }

    /// An error at the current offset.
    pub(crate) fn corrupt(&self, what: &str) -> LogError {
        Corrupt::new(self.name, u64::from(self.link.at.offset), what).into()
    }

    /// The batch at `offset`, if its checksum is right.
    pub(crate) fn batch_at(&mut self, offset: u32) -> Result<Option<Batch>, DiskError> {
        let Some(room) = self.segment_bytes.checked_sub(offset) else {
            return Ok(None);
        };
        if (room as usize) < BATCH_HEAD {
            return Ok(None);
        }
        let start = self.window.get(u64::from(offset), BATCH_HEAD)?;
        let Some(head) = self.checksum.parse(&start) else {
            return Ok(None);
        };
        // The length is not verified yet. Check it before it decides how much is read.
        if head.length > room as usize || batch_bytes(head.length) > room as usize {
            return Ok(None);
        }
        let bytes = self.window.get(u64::from(offset), batch_bytes(head.length))?;
        let good = self.checksum.verify(&bytes, offset, &head);
        Ok(good.then_some(Batch { offset, head, bytes }))
    }

    /// Decides whether the journal ends here, has a torn batch, or is corrupt.
    fn tail(&mut self) -> Result<NextBatch, LogError> {
        // A batch is written only after the previous one is durable. So a valid batch further on
        // proves that this one was complete once, and may have been acknowledged (LOG-3).
        let mut found = self.scan(self.link.at.offset)?;
        if planted!(CorruptTreatedAsTorn) {
            found.batch = None;
        }
        if let Some(good) = found.batch {
            let what = format!("an invalid batch, followed by a valid one at offset {good}");
            return Err(self.corrupt(&what));
        }
        if planted!(TornTreatedAsCorrupt) && found.nonzero_end.is_some() {
            return Err(self.corrupt("an invalid batch"));
        }
        // Zeros in place of a header show that no batch begins here. Anything else may be a corrupt
        // batch, and the bad block may hide the valid one after it (LOG-6).
        if let Some(block) = found.bad_blocks.first()
            && (found.nonzero_end.is_some()
                || block.start < self.link.at.offset + BATCH_HEAD as u32)
        {
            let offset = block.start.max(self.link.at.offset);
            return Err(Corrupt::unreadable(self.name, offset.into()).into());
        }
        Ok(match found.nonzero_end {
            Some(nonzero_end) => NextBatch::Torn { nonzero_end },
            None => NextBatch::End(found.bad_blocks),
        })
    }

    /// Searches for a valid batch of this segment from `from` on, and does not check which batch it
    /// follows. Skips bad blocks.
    pub(crate) fn scan(&mut self, from: u32) -> Result<Scan, DiskError> {
        const ZEROS: [u8; BLOCK_BYTES as usize] = [0; BLOCK_BYTES as usize];
        assert!(
            (from as usize).is_multiple_of(BATCH_ALIGN),
            "a search from another offset finds no batch"
        );
        let mut scan = Scan::default();
        let mut at = from;
        while at < self.segment_bytes {
            let first = at - at % BLOCK_BYTES;
            let extent = first..first.saturating_add(BLOCK_BYTES).min(self.segment_bytes);
            let block = self.window.get(u64::from(at), (extent.end - at) as usize);
            let Some(block) = if_readable(block)? else {
                at = extent.end;
                scan.bad_blocks.push(extent);
                continue;
            };
            if block.is_empty() {
                break;
            }
            // Most of a segment's tail is zeros, which one comparison skips.
            if block != ZEROS[..block.len()] {
                if let Some(last) = block.iter().rposition(|byte| *byte != 0) {
                    scan.nonzero_end = Some(at + u32::try_from(last + 1).expect("4,096 at most"));
                }
                // The length in a bad header is useless, so every aligned offset is a candidate.
                for start in (0..block.len()).step_by(BATCH_ALIGN) {
                    let offset = at + u32::try_from(start).expect("4,096 at most");
                    if !self.checksum.starts(&block[start..]) {
                        continue;
                    }
                    match if_readable(self.batch_at(offset))? {
                        Some(Some(_)) => {
                            scan.batch = Some(offset);
                            return Ok(scan);
                        }
                        Some(None) => {}
                        // The error counts even if the scan can read the same block later.
                        None => scan.bad_blocks.push(extent.clone()),
                    }
                }
            }
            at += u32::try_from(block.len()).expect("4,096 at most");
        }
        Ok(scan)
    }
}

/// The result of [`BatchReader::scan`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Offset of the first valid batch.
    pub(crate) batch: Option<u32>,
    /// Offset after the last nonzero byte; `None` if all bytes are zero.
    pub(crate) nonzero_end: Option<u32>,
    /// The blocks that are unreadable, or in which an unreadable batch begins.
    pub(crate) bad_blocks: Vec<Range<u32>>,
}
