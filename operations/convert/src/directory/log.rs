//! Replays an old log, by the rules of docs/formats/log.md. It has no end record.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_log::{
    Corrupt, DirectoryId, Disk, Entry, EntryAt, EntryKind, FileKind, HardState, MAX_NUMBER, Torn,
    list_segments, segment_name,
};
use quorate_member::LiveValue;
use quorate_store::codec::{DecodeError, Read};
use quorate_store::{Key, Revision, ValueAt};

use super::DirectoryError;
use super::header::malformed;
use super::segment::{BATCH_HEAD_BYTES, Batch, FIRST_OFFSET, Link, Segment};
use crate::state::StateError;

/// Takes the committed entries, in order, with the locations of their data.
type Apply<'a> = dyn FnMut(Entry, EntryAt) -> Result<(), DirectoryError> + 'a;

/// A boundary between two batches, and the state of the log there.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) link: Link,
    pub(super) last_index: u64,
    pub(super) hard: HardState,
}

/// What is left when all committed entries are applied.
pub(super) struct LogEnd {
    pub(super) hard: HardState,
    pub(super) uncommitted: VecDeque<(Entry, EntryAt)>,
    /// The values that the member has copied, and their new locations.
    pub(super) copies: Vec<(LiveValue, EntryAt)>,
    pub(super) torn: Option<Torn>,
    link: Link,
    last_index: u64,
}

impl LogEnd {
    /// A checkpoint has only durable entries, so a log that ends before one has lost its end.
    pub(super) fn check_reaches(&self, index: u64) -> Result<(), Corrupt> {
        if self.last_index >= index {
            return Ok(());
        }
        let EntryAt { segment, offset } = self.link.at;
        let what = format!("the log ends at entry {}, before checkpoint {index}", self.last_index);
        Err(Corrupt::new(segment_name(segment), offset.into(), what))
    }
}

enum Record {
    Entry(Entry),
    HardState(HardState),
    Sealed,
    CopiedValue { revision: i64, key: Bytes, data: Bytes },
    OfTenant,
}

struct Replay<'a, 'b> {
    end: LogEnd,
    /// The highest commit index in the header of a batch.
    commit: u64,
    /// The index of the last entry that was passed to `apply`.
    applied: u64,
    apply: &'a mut Apply<'b>,
}

/// Reads the log from `start` to its end.
pub(super) fn replay(
    disk: &impl Disk,
    directory: DirectoryId,
    start: Position,
    apply: &mut Apply<'_>,
) -> Result<LogEnd, DirectoryError> {
    let Position { link, last_index, hard } = start;
    let end = LogEnd {
        hard,
        uncommitted: VecDeque::new(),
        copies: Vec::new(),
        torn: None,
        link,
        last_index,
    };
    let mut replay = Replay { end, commit: 0, applied: 0, apply };
    let rewind = pending_rewind(disk)?;
    loop {
        let number = replay.end.link.at.segment;
        let replacement = rewind.as_ref().filter(|(replaced, _)| *replaced == number);
        let name = replacement.map_or_else(|| segment_name(number), |(_, name)| name.clone());
        let segment = Segment::read(disk, directory, number, &name)?;
        if replay.read_segment(&segment)? {
            let next = EntryAt { segment: number.saturating_add(1), offset: FIRST_OFFSET };
            replay.end.link.at = next;
            continue;
        }
        // The segments after a rewind have only values that nothing refers to.
        if replacement.is_none() {
            check_no_later_batch(disk, directory, &segment, replay.end.link.at)?;
        }
        return replay.finish(hard.commit);
    }
}

/// The number and the file of the segment that ends the log, if a rewind was interrupted.
fn pending_rewind(disk: &impl Disk) -> Result<Option<(u32, String)>, DirectoryError> {
    let mut names = disk.list()?.into_iter();
    let name = names.find(|name| FileKind::of(name) == Some(FileKind::PendingSegment));
    Ok(name.and_then(|name| Some((name.split('.').next()?.parse().ok()?, name))))
}

/// A batch is written only after the previous one is durable. So a valid one after `end` proves
/// that acknowledged data is damaged.
fn check_no_later_batch(
    disk: &impl Disk,
    directory: DirectoryId,
    last: &Segment,
    end: EntryAt,
) -> Result<(), DirectoryError> {
    if let Some(offset) = last.find_batch(end.offset) {
        let what = format!("an invalid batch, followed by a valid one at offset {offset}");
        return Err(last.corrupt(end.offset, what));
    }
    for number in list_segments(disk)? {
        if number <= end.segment {
            continue;
        }
        // Only the very next segment is ever prepared in advance.
        let name = segment_name(number);
        if number > end.segment + 1
            || Segment::read(disk, directory, number, &name)?.find_batch(FIRST_OFFSET).is_some()
        {
            return Err(
                last.corrupt(end.offset, format!("no valid batch here, but {name} is in use"))
            );
        }
    }
    Ok(())
}

impl Replay<'_, '_> {
    /// Returns whether the segment is sealed.
    fn read_segment(&mut self, segment: &Segment) -> Result<bool, DirectoryError> {
        while let Some(batch) = segment.batch_at(self.end.link.at.offset) {
            if !batch.follows(self.end.link) {
                let what = "the batch does not continue the previous one";
                return Err(segment.corrupt(self.end.link.at.offset, what));
            }
            let is_sealed = self.read_batch(&batch)?;
            self.end.link = batch.next;
            self.commit = self.commit.max(batch.commit);
            self.apply_committed()?;
            if is_sealed {
                return Ok(true);
            }
        }
        let EntryAt { segment: number, offset } = self.end.link.at;
        if segment.is_torn_at(offset) {
            let file = segment_name(number);
            let last_index = self.end.last_index;
            self.end.torn = Some(Torn { file, offset: offset.into(), last_index });
        }
        Ok(false)
    }

    /// Returns whether the batch seals its segment.
    fn read_batch(&mut self, batch: &Batch) -> Result<bool, DirectoryError> {
        let EntryAt { segment, offset } = self.end.link.at;
        let name = segment_name(segment);
        let mut records = Read::new(batch.records.clone());
        while !records.is_empty() {
            let record = records.bytes().and_then(decode_record);
            let record = record.map_err(malformed(&name, offset.into()))?;
            // The data is the last field of its record.
            let record_end = offset as usize + BATCH_HEAD_BYTES + records.offset();
            let locate =
                |data: &[u8]| EntryAt { segment, offset: (record_end - data.len()) as u32 };
            match record {
                Record::Entry(entry) => {
                    let at = locate(&entry.data);
                    self.push(entry, at)?;
                }
                Record::HardState(hard) => self.end.hard = hard,
                Record::Sealed => return Ok(true),
                Record::CopiedValue { revision, key, data } => {
                    self.note_copy(revision, &key, &data, locate(&data));
                }
                Record::OfTenant => return Err(DirectoryError::Refused(StateError::Tenants)),
            }
        }
        Ok(false)
    }

    /// Adds an entry, which replaces those from its index on (LOG-2).
    fn push(&mut self, entry: Entry, at: EntryAt) -> Result<(), Corrupt> {
        let last_index = self.end.last_index;
        // The first entry of a log may have any index.
        let leaves_gap = last_index > 0 && entry.index > last_index + 1;
        if leaves_gap || entry.index <= self.applied {
            let what = format!("entry {} follows entry {last_index}", entry.index);
            return Err(Corrupt::new(segment_name(at.segment), at.offset.into(), what));
        }
        let entries = &mut self.end.uncommitted;
        entries.truncate(entries.partition_point(|(earlier, _)| earlier.index < entry.index));
        self.end.last_index = entry.index;
        entries.push_back((entry, at));
        Ok(())
    }

    fn note_copy(&mut self, revision: i64, key: &[u8], data: &[u8], to: EntryAt) {
        // A value of a received state has no key. Only a checkpoint refers to it.
        if let Some(revision) = Revision::from_wire(revision)
            && !key.is_empty()
        {
            let at = ValueAt::of(to.segment, to.offset, data);
            self.end.copies.push((LiveValue { key: Key::from(key), revision, at }, to));
        }
    }

    fn apply_committed(&mut self) -> Result<(), DirectoryError> {
        let commit = self.commit;
        let entries = &mut self.end.uncommitted;
        while let Some((entry, at)) = entries.pop_front_if(|(entry, _)| entry.index <= commit) {
            self.applied = entry.index;
            (self.apply)(entry, at)?;
        }
        Ok(())
    }

    /// `start_commit` counts only now: the log after a position may still replace those entries.
    fn finish(mut self, start_commit: u64) -> Result<LogEnd, DirectoryError> {
        let commit = self.commit.max(self.end.hard.commit).max(start_commit);
        // The commit index of a batch may be ahead of its entries.
        self.commit = commit.min(self.end.last_index);
        self.end.hard.commit = self.commit;
        self.apply_committed()?;
        Ok(self.end)
    }
}

fn decode_record(record: Bytes) -> Result<Record, DecodeError> {
    let mut fields = Read::new(record);
    if fields.u8()? != 1 {
        return Err(DecodeError::Bad("format of a record"));
    }
    Ok(match fields.u8()? {
        1 => {
            let index = decode_number(&mut fields)?;
            let term = decode_number(&mut fields)?;
            let kind = if fields.bool()? { EntryKind::Conf } else { EntryKind::Normal };
            // A slice would keep the whole segment in memory.
            let data = Bytes::copy_from_slice(&fields.rest());
            Record::Entry(Entry { index, term, kind, data })
        }
        2 => Record::HardState(decode_hard_state(&mut fields)?),
        3 => Record::Sealed,
        4 => Record::CopiedValue {
            revision: fields.i64()?,
            key: fields.bytes()?,
            data: fields.rest(),
        },
        5 => Record::OfTenant,
        _ => return Err(DecodeError::Bad("kind of a record")),
    })
}

pub(super) fn decode_hard_state(fields: &mut Read) -> Result<HardState, DecodeError> {
    let term = decode_number(fields)?;
    let vote = fields.u64()?;
    Ok(HardState { term, vote, commit: decode_number(fields)? })
}

fn decode_number(fields: &mut Read) -> Result<u64, DecodeError> {
    let number = fields.u64()?;
    if number >= MAX_NUMBER {
        return Err(DecodeError::Bad("term or index"));
    }
    Ok(number)
}
