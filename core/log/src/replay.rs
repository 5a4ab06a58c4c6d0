//! Replays the journal from a position, when a member opens its directory.
//!
//! Only reads; the journal repairs a torn end.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use bytes::Bytes;

use quorate_planted::planted;

use crate::batch_reader::{Batch, BatchReader, NextBatch};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskErrorKind, if_readable};
use crate::end_record::EndRecord;
use crate::error::{Corrupt, LogError};
use crate::position::{EntryAt, Link, Position, ReplayPoint, ReplayPoints, SEGMENT_HEAD, Segments};
use crate::record::{CopiedValue, Entry, HardState, Record};
use crate::segment::{Header, check_segment, list_segments, segment_name};

/// The contents of the journal after a checkpoint.
#[derive(Clone, Debug, Default)]
pub struct Recovered {
    /// The last hard state. Its commit index is the highest known one, but at most the last entry.
    pub hard: HardState,
    /// Index of the last entry, before or after the checkpoint; 0 in a new directory.
    pub last_index: u64,
    /// Entries and the locations of their data, without gaps: all entries after the checkpoint or,
    /// with [`crate::Journal::open_with`], all that were not passed to its callback.
    pub entries: Vec<(Entry, EntryAt)>,
    /// Values that were copied after the checkpoint, in order. Each belongs to a version that a
    /// committed entry wrote, or that no longer exists.
    pub moved: Vec<CopyLocation>,
    /// The torn batch that was discarded. To be reported to the operator.
    pub torn: Option<Torn>,
}

/// The new location of a copied value.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct CopyLocation {
    /// The key whose value it is.
    pub key: Bytes,
    /// The revision that wrote the version.
    pub revision: u64,
    /// The current location of the value.
    pub at: EntryAt,
    /// Its length in bytes.
    pub len: u32,
    /// Its CRC32C.
    pub crc: u32,
}

impl CopyLocation {
    pub(crate) fn of(copy: &CopiedValue, at: EntryAt) -> Self {
        Self {
            // A slice would keep the whole batch in memory.
            key: Bytes::copy_from_slice(&copy.key),
            revision: copy.revision,
            at,
            len: u32::try_from(copy.data.len()).expect("it lies within its segment"),
            // The record has no checksum, but reads of the value will need one.
            crc: crc_fast::crc32_iscsi(&copy.data),
        }
    }
}

/// An invalid last batch: a write whose sync never finished.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "{file}: the last batch, at offset {offset}, is incomplete; the last entry is \
{last_index}"
)]
pub struct Torn {
    /// The file's name within the data directory.
    pub file: String,
    /// Offset of the batch in the file, in bytes.
    pub offset: u64,
    /// The index of the last entry before it.
    pub last_index: u64,
}

/// The end of the journal, as found by replay.
pub(crate) struct Replayed {
    pub(crate) recovered: Recovered,
    pub(crate) link: Link,
    /// The header of the last segment.
    pub(crate) header: Header,
    /// All segments up to the last one in use.
    pub(crate) segments: Segments,
    /// Offset after the last trace of a torn batch.
    pub(crate) torn_end: Option<u32>,
    /// The bad blocks after the end, each with its segment. They hide no batch (LOG-6).
    pub(crate) bad_blocks: Vec<(u32, Range<u32>)>,
    /// The last batch and its location; `None` if there is none after the position.
    pub(crate) last: Option<(EntryAt, Bytes)>,
    pub(crate) record: Option<EndRecord>,
    pub(crate) points: ReplayPoints,
    pub(crate) tail: Tail,
}

/// Which segments at the end of the journal have only received values and hard states.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tail {
    /// The last segment with anything else, in which a replay may start, or which the end record
    /// covers.
    pub(crate) last_needed: u32,
    /// The last segment with a received value; 0 if there is none.
    pub(crate) last_received: u32,
}

/// Receives entries that are known to be committed, in order.
pub(crate) type Committed<'a> = dyn FnMut(Vec<(Entry, EntryAt)>) + 'a;

/// Reads the journal from `from` to its end. Returns the entries after `applied`. If `committed` is
/// given, passes every entry to it instead, including earlier ones, once a batch header shows that
/// the entry is committed.
///
/// # Errors
/// [`LogError::Corrupt`] if anything is invalid, except a last batch after the recorded end.
pub(crate) fn replay<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    from: &Position,
    applied: u64,
    mut committed: Option<&mut Committed<'_>>,
) -> Result<Replayed, LogError> {
    let record = EndRecord::load(disk, directory)?;
    let files = list_segments(disk)?;
    check_value_segments(disk, directory, from, &files)?;
    // A copy of a running member may have brought back a freed segment, together with its record.
    if let Some(EndRecord { end: EntryAt { segment, .. }, .. }) = record
        && segment < from.segment()
        && files.contains(&segment)
    {
        check_reaches(disk, directory, EntryAt { segment, offset: u32::MAX })?;
    }
    let mut state = ReplayState::new(from, applied, record);
    let mut link = from.point.link;
    // Only a seal leads to the next segment. The first segment without one is the last.
    loop {
        let header = match check_segment(disk, directory, link.at.segment) {
            Err(LogError::Disk(error)) if error.kind == DiskErrorKind::NotFound => {
                if applied == 0 && link.at.segment == 1 {
                    // The segment may have been freed long ago, so the lost file is the checkpoint.
                    let what = "the segment is missing, and so is a checkpoint that replaces it";
                    return Err(Corrupt::new(segment_name(1), 0, what).into());
                }
                return Err(missing(link.at.segment));
            }
            other => other?,
        };
        let take = committed.as_deref_mut();
        let end = state.read_segment(disk, directory, &mut link, take)?;
        let torn_end = match end {
            SegmentEnd::Sealed => {
                link.next_segment();
                continue;
            }
            SegmentEnd::Open { torn_end } => torn_end,
        };
        // The position is beyond the end of an earlier version of its segment.
        if link == from.point.link && torn_end.is_some() {
            check_reaches(disk, directory, link.at)?;
        }
        // A lost or corrupt seal looks like the end of the journal. The later files tell which it
        // is.
        let later = check_no_later_batch(disk, directory, link, &files, torn_end.is_some())?;
        state.bad_blocks.extend(later);
        // A prepared segment after the end is not in use yet.
        for segment in files.into_iter().filter(|segment| *segment <= link.at.segment) {
            state.segments.entry(segment).or_default();
        }
        if committed.is_none() {
            state.entries.retain(|(entry, _)| entry.index > applied);
        }
        return state.finish(link, header, torn_end);
    }
}

/// Segments before the position are not replayed, but the state refers to values in them. Checks
/// now that they exist, are ours and are complete, and not when a client reads a value.
fn check_value_segments<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    from: &Position,
    files: &[u32],
) -> Result<(), LogError> {
    for (&segment, &seal) in from.segments.range(..from.segment()) {
        if files.binary_search(&segment).is_err() {
            return Err(missing(segment));
        }
        check_segment(disk, directory, segment)?;
        let Some(offset) = seal else {
            continue;
        };
        let mut reader = BatchReader::open(disk, directory, Link::first(segment, offset))?;
        if if_readable(reader.batch_at(offset))?.flatten().is_none() {
            // A seal that is only corrupt does not matter: each value has its own checksum.
            check_reaches(disk, directory, EntryAt { segment, offset: u32::MAX })?;
        }
    }
    Ok(())
}

/// See [`BatchReader::check_reaches`].
fn check_reaches<D: Disk>(disk: &D, directory: DirectoryId, at: EntryAt) -> Result<(), LogError> {
    if planted!(AcceptsMixedFiles) {
        return Ok(());
    }
    let first = Link::first(at.segment, SEGMENT_HEAD);
    BatchReader::open(disk, directory, first)?.check_reaches(at.offset)
}

/// The error for a journal that ends at `link`, although another file shows that it went on.
fn ends_early(link: Link, is_torn: bool, what: String) -> LogError {
    let corrupt = Corrupt::new(segment_name(link.at.segment), link.at.offset.into(), what);
    // With the end mark in its place, the segment is as it was at an earlier moment.
    if is_torn { corrupt.into() } else { corrupt.into_stale().into() }
}

pub(crate) fn missing(segment: u32) -> LogError {
    Corrupt::new(segment_name(segment), 0, "the segment is missing").into()
}

/// Fails if there is a valid batch after the end of the journal, or a bad block that may hide one.
/// Returns the other bad blocks of the next segment.
fn check_no_later_batch<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    link: Link,
    segments: &[u32],
    is_torn: bool,
) -> Result<Vec<(u32, Range<u32>)>, LogError> {
    let last = link.at.segment;
    let mut bad_blocks = Vec::new();
    for &later in segments.iter().filter(|segment| **segment > last) {
        let name = segment_name(later);
        // Only the very next segment is ever prepared in advance.
        if later > last + 1 {
            return Err(ends_early(link, is_torn, format!("the log ends here, before {name}")));
        }
        // Its header is not checked: the file may be unfinished.
        let next = Link::first(later, SEGMENT_HEAD);
        let mut scan = BatchReader::open(disk, directory, next)?.scan(SEGMENT_HEAD)?;
        if planted!(CorruptTreatedAsTorn) {
            scan.batch = None;
        }
        if let Some(good) = scan.batch {
            return Err(unsealed(link, is_torn, later, good));
        }
        // What looks like a torn batch may be a corrupt seal (LOG-6), unless the end mark shows
        // that this segment was never used.
        let is_unused = scan.has_end_mark && scan.torn_end.is_none();
        let may_be_used = !is_unused && (is_torn || scan.torn_end.is_some());
        if let Some(block) = scan.bad_blocks.first()
            && (may_be_used || scan.has_unreadable_batch)
        {
            return Err(Corrupt::unreadable(name, block.start.into()).into());
        }
        bad_blocks.extend(scan.bad_blocks.into_iter().map(|block| (later, block)));
    }
    Ok(bad_blocks)
}

/// The error for a segment that ends at `link` without a seal, although `later` has a batch at
/// `good`.
pub(crate) fn unsealed(link: Link, is_torn: bool, later: u32, good: u32) -> LogError {
    let later = segment_name(later);
    ends_early(link, is_torn, format!("no valid batch here, but {later} has one at offset {good}"))
}

enum SegmentEnd {
    Sealed,
    Open { torn_end: Option<u32> },
}

/// The progress of a replay.
struct ReplayState {
    applied: u64,
    /// Index of the last entry passed to `committed`.
    last_delivered: u64,
    last_index: u64,
    hard: HardState,
    /// The highest commit index in a batch header.
    commit: u64,
    entries: Vec<(Entry, EntryAt)>,
    moved: Vec<CopyLocation>,
    bad_blocks: Vec<(u32, Range<u32>)>,
    last: Option<(EntryAt, Bytes)>,
    segments: Segments,
    record: Option<EndRecord>,
    points: ReplayPoints,
    tail: Tail,
}

impl ReplayState {
    fn new(position: &Position, applied: u64, record: Option<EndRecord>) -> Self {
        let from = position.point;
        Self {
            applied,
            last_delivered: 0,
            last_index: from.last_index,
            hard: from.hard,
            commit: from.hard.commit,
            entries: Vec::new(),
            moved: Vec::new(),
            bad_blocks: Vec::new(),
            last: None,
            segments: position.segments.clone(),
            record,
            points: ReplayPoints::new(from),
            tail: Tail { last_needed: from.link.at.segment, last_received: 0 },
        }
    }

    /// Reads one segment from `link` on, and moves `link` past its last valid batch.
    fn read_segment<D: Disk>(
        &mut self,
        disk: &D,
        directory: DirectoryId,
        link: &mut Link,
        mut committed: Option<&mut Committed<'_>>,
    ) -> Result<SegmentEnd, LogError> {
        let segment = link.at.segment;
        let name = segment_name(segment);
        let mut batches = BatchReader::open(disk, directory, *link)?;
        loop {
            // Capture the state before the batch: a later replay may start here.
            let point =
                ReplayPoint { link: batches.link, last_index: self.last_index, hard: self.hard };
            match batches.step()? {
                NextBatch::Batch(batch) => {
                    self.points.offer(point);
                    let sealed = self.read_batch(&batch, segment, &name)?;
                    *link = batches.link;
                    if let Some(committed) = &mut committed {
                        self.deliver_committed(committed);
                    }
                    if sealed {
                        self.segments.insert(segment, Some(batch.offset));
                        return Ok(SegmentEnd::Sealed);
                    }
                }
                NextBatch::End(rest) => {
                    let blocks = rest.bad_blocks.into_iter();
                    self.bad_blocks = blocks.map(|block| (segment, block)).collect();
                    return Ok(SegmentEnd::Open { torn_end: rest.torn_end });
                }
            }
        }
    }

    /// Returns whether the batch seals its segment.
    fn read_batch(&mut self, batch: &Batch, segment: u32, file: &str) -> Result<bool, LogError> {
        self.commit = self.commit.max(batch.head.commit);
        // The journal writes the last batch again, in case it was only in the page cache.
        let at = |offset| EntryAt { segment, offset };
        self.last = Some((at(batch.offset), batch.bytes.clone()));
        for record in batch.records() {
            match record.map_err(|bad| batch.bad_record(file, bad))? {
                Record::Entry(entry, data_offset) => {
                    let index = entry.index;
                    let at = at(batch.offset_of(data_offset));
                    // An entry follows the last one or replaces earlier ones; the first of all may
                    // have any index.
                    if self.last_index > 0 && index > self.last_index + 1 {
                        let what = format!("entry {index} follows entry {}", self.last_index);
                        return Err(Corrupt::new(file, at.offset.into(), what).into());
                    }
                    // Raft never replaces a committed entry, and the caller has applied this one
                    // already.
                    if index <= self.last_delivered {
                        let what = format!("committed entry {index} is overwritten");
                        return Err(Corrupt::new(file, at.offset.into(), what).into());
                    }
                    self.take_entry(entry, at);
                    self.tail.last_needed = segment;
                }
                Record::HardState(hard) => self.hard = hard,
                Record::CopiedValue(copy, _) if copy.is_received() => {
                    self.tail.last_received = segment;
                }
                Record::CopiedValue(copy, data_offset) => {
                    self.tail.last_needed = segment;
                    self.moved.push(CopyLocation::of(&copy, at(batch.offset_of(data_offset))));
                }
                Record::Sealed => return Ok(true),
            }
        }
        Ok(false)
    }

    fn deliver_committed(&mut self, committed: &mut Committed<'_>) {
        // Entries above the commit index stay here: a later record may still replace them.
        let is_final = |(entry, _): &(Entry, EntryAt)| entry.index <= self.commit;
        let count = self.entries.partition_point(is_final);
        if count > 0 {
            let ready: Vec<_> = self.entries.drain(..count).collect();
            assert!(ready[0].0.index > self.last_delivered, "a committed entry is passed on once");
            self.last_delivered = ready[count - 1].0.index;
            committed(ready);
        }
    }

    /// Replaces the entries at this entry's index or later (LOG-2).
    fn take_entry(&mut self, entry: Entry, at: EntryAt) {
        if let Some((first, _)) = self.entries.first() {
            let count = entry.index.saturating_sub(first.index);
            self.entries.truncate(usize::try_from(count).unwrap_or(usize::MAX));
        }
        let last = self.entries.last().map(|(last, _)| last.index);
        assert!(
            last.is_none_or(|last| last + 1 == entry.index),
            "LOG-2: entry {} after {last:?}",
            entry.index
        );
        self.last_index = entry.index;
        self.entries.push((entry, at));
    }

    fn finish(
        mut self,
        link: Link,
        header: Header,
        torn_end: Option<u32>,
    ) -> Result<Replayed, LogError> {
        let file = segment_name(link.at.segment);
        let offset = u64::from(link.at.offset);
        // A checkpoint has only durable entries, so a shorter journal has lost its end.
        if self.last_index < self.applied {
            let what = format!(
                "the journal ends at entry {}, before its checkpoint at entry {}",
                self.last_index, self.applied
            );
            return Err(ends_early(link, torn_end.is_some(), what));
        }
        if let Some(record) = self.record {
            record.check(link.at)?;
            self.commit = self.commit.max(record.hard.commit);
            // END-1: no rewind may remove a batch before the recorded end.
            let is_empty = record.end.offset == SEGMENT_HEAD;
            let last_recorded = record.end.segment.saturating_sub(is_empty.into());
            self.tail.last_needed = self.tail.last_needed.max(last_recorded);
        }
        header.check_journal_end(link.at.offset)?;
        // Applied entries are committed. The commit index of a batch may be ahead of its entries.
        let commit = self.hard.commit.max(self.commit).max(self.applied);
        self.hard.commit = commit.min(self.last_index);
        let torn = torn_end.map(|_| Torn { file, offset, last_index: self.last_index });
        Ok(Replayed {
            recovered: Recovered {
                hard: self.hard,
                last_index: self.last_index,
                entries: self.entries,
                moved: self.moved,
                torn,
            },
            link,
            header,
            segments: self.segments,
            torn_end,
            bad_blocks: self.bad_blocks,
            last: self.last,
            record: self.record,
            points: self.points,
            tail: self.tail,
        })
    }
}
