//! Reads the batches of one segment, and distinguishes a torn end from corruption.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use quorate_planted::planted;

use crate::batch::{BATCH_HEAD, BatchChecksum, BatchHead, END_MARK, batch_bytes};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, if_readable};
use crate::error::{Corrupt, FORMAT_VERSION, LogError};
use crate::position::{BATCH_ALIGN, EntryAt, Link, SEGMENT_HEAD};
use crate::record::{BadRecord, Record, Records};
use crate::segment::{BLOCK_BYTES, segment_name};
use crate::window::Window;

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
            // An unknown kind of record also means a later file format.
            BadRecord::Newer(format) => {
                let found = u32::from(format).max(FORMAT_VERSION + 1);
                return LogError::Newer { file: file.into(), found };
            }
        };
        Corrupt::new(file, u64::from(self.offset), what).into()
    }
}

/// What was found at the offset of the next batch.
pub(crate) enum NextBatch {
    Batch(Batch),
    /// The segment has no later batch, and its bad blocks hide none (LOG-6).
    End(Scan),
}

/// Reads the batches of a segment in order.
pub(crate) struct BatchReader<D> {
    window: Window<D>,
    name: String,
    checksum: BatchChecksum,
    segment_bytes: u32,
    /// The end of the last batch returned.
    pub(crate) link: Link,
}

impl<D: Disk> BatchReader<D> {
    /// Starts at `link`. The segment's header may be damaged.
    ///
    /// # Errors
    /// Those of the disk, except bad blocks.
    pub(crate) fn open(disk: &D, directory: DirectoryId, link: Link) -> Result<Self, DiskError> {
        Self::of_file(disk, segment_name(link.at.segment), directory, link)
    }

    /// Reads any file as the segment of `link`.
    pub(crate) fn of_file(
        disk: &D,
        name: String,
        directory: DirectoryId,
        link: Link,
    ) -> Result<Self, DiskError> {
        let segment_bytes = u32::try_from(disk.len(&name)?).unwrap_or(u32::MAX);
        Ok(Self {
            window: Window::new(disk.clone(), &name, u64::from(segment_bytes)),
            name,
            checksum: BatchChecksum::new(directory, link.at.segment),
            segment_bytes,
            link,
        })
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
        // The batch was written at this offset, but it may belong to another timeline, for example
        // if the file is from an older copy of the directory.
        let mut follows =
            batch.head.previous == self.link.chain && batch.head.synced == self.link.synced;
        if planted!(AcceptsOldBatches) {
            follows = true;
        }
        if !follows {
            return Err(self.corrupt("the batch does not continue the previous one"));
        }
        self.link.advance(batch.bytes.len(), batch.head.checksum);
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
        Corrupt::new(&self.name, u64::from(self.link.at.offset), what).into()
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
        let Some(head) = self.checksum.parse(&start, offset) else {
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

    /// The first valid batch at or after `offset`. Does not check which batch it follows.
    pub(crate) fn batch_from(&mut self, mut offset: u32) -> Result<Option<Batch>, DiskError> {
        loop {
            if let Some(batch) = if_readable(self.batch_at(offset))?.flatten() {
                return Ok(Some(batch));
            }
            match self.scan(offset)?.batch {
                // A block may be readable in one attempt, and not in the next.
                Some(next) => offset = next.max(offset + BATCH_ALIGN as u32),
                None => return Ok(None),
            }
        }
    }

    /// Reads the whole segment. Fails if it is an earlier version of one that reaches `expected`
    /// or is sealed: its last valid batch comes before that, and has the end mark after it (LOG-9).
    pub(crate) fn check_reaches(&mut self, expected: u32) -> Result<(), LogError> {
        let mut end = SEGMENT_HEAD;
        while let Some(batch) = self.batch_from(end)? {
            if batch.records().any(|record| matches!(record, Ok(Record::Sealed))) {
                return Ok(());
            }
            end = batch.offset + batch.bytes.len() as u32;
        }
        let mark = if_readable(self.window.get(end.into(), END_MARK))?.unwrap_or_default();
        if end >= expected || !self.checksum.is_end_mark(&mark, end) {
            return Ok(());
        }
        let what = "the segment ends here, but a checkpoint shows that it went on";
        Err(Corrupt::new(&self.name, end.into(), what).into_stale().into())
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
        if planted!(TornTreatedAsCorrupt) && found.torn_end.is_some() {
            return Err(self.corrupt("an invalid batch"));
        }
        if let Some(block) = found.hiding_block(self.link.at.offset) {
            let offset = block.start.max(self.link.at.offset);
            return Err(Corrupt::unreadable(&self.name, offset.into()).into());
        }
        Ok(NextBatch::End(found))
    }

    /// Searches for a valid batch of this segment from `from` on, and does not check which batch it
    /// follows. Skips bad blocks.
    pub(crate) fn scan(&mut self, from: u32) -> Result<Scan, DiskError> {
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
            self.note_traces(&block, at, from, &mut scan);
            // The length in a bad header is useless, so every aligned offset is a candidate.
            for (bytes, offset) in aligned(&block, at) {
                if !self.checksum.starts(bytes) {
                    continue;
                }
                match if_readable(self.batch_at(offset))? {
                    Some(Some(_)) => {
                        scan.batch = Some(offset);
                        return Ok(scan);
                    }
                    Some(None) => {}
                    // The error counts even if the scan can read the same block later.
                    None => {
                        scan.bad_blocks.push(extent.clone());
                        scan.has_unreadable_batch = true;
                    }
                }
            }
            at += u32::try_from(block.len()).expect("4,096 at most");
        }
        Ok(scan)
    }

    /// Notes what a write at `from` has left in `block`, which begins at `at` (LOG-8).
    fn note_traces(&self, block: &[u8], at: u32, from: u32, scan: &mut Scan) {
        for (bytes, offset) in aligned(block, at) {
            let is_end_mark = self.checksum.is_end_mark(bytes, offset);
            scan.has_end_mark |= is_end_mark;
            // The write has replaced the mark at its start, or has added one at its end.
            let is_trace = if offset == from { !is_end_mark } else { is_end_mark };
            if is_trace {
                scan.torn_end = Some(offset + bytes.len() as u32);
            }
        }
    }
}

/// The pieces of `block` with which a batch or an end mark may start, and their offsets.
fn aligned(block: &[u8], at: u32) -> impl Iterator<Item = (&[u8], u32)> {
    const { assert!(END_MARK == BATCH_ALIGN) };
    block.chunks(BATCH_ALIGN).zip((at..=u32::MAX).step_by(BATCH_ALIGN))
}

/// The result of [`BatchReader::scan`].
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// Offset of the first valid batch.
    pub(crate) batch: Option<u32>,
    /// Offset after the last trace of a write; `None` if there is none, so the end is clean.
    pub(crate) torn_end: Option<u32>,
    /// Whether there is an end mark.
    pub(crate) has_end_mark: bool,
    /// Whether a batch has a readable header, and a bad block after it.
    pub(crate) has_unreadable_batch: bool,
    /// The blocks that are unreadable, or in which an unreadable batch begins.
    pub(crate) bad_blocks: Vec<Range<u32>>,
}

impl Scan {
    /// The first bad block, if it may hide a batch (LOG-6). `from` is where the scan began.
    pub(crate) fn hiding_block(&self, from: u32) -> Option<&Range<u32>> {
        // A lost write may have brought an earlier end mark back.
        if self.has_unreadable_batch {
            return self.bad_blocks.first();
        }
        // No batch begins at the last end mark or after it. Without one, the invalid bytes may be a
        // corrupt batch of any length.
        let end = match self.torn_end {
            None => from.saturating_add(BATCH_HEAD as u32),
            Some(end) if self.has_end_mark => end,
            Some(_) => u32::MAX,
        };
        self.bad_blocks.first().filter(|block| block.start < end)
    }
}
