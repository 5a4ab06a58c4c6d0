//! Reads everything that has a valid checksum from a data directory, however damaged it is.
//!
//! Unlike a replay, this continues after corruption, needs no identity file, and changes nothing.
//! It leaves it to the caller to decide which entries belong together.
//!
//! REMAINS-1: the entries of one [`Run`] followed each other in the member's Raft log.

use alloc::vec::Vec;

use quorate_planted::planted;

use crate::batch_reader::{Batch, BatchReader};
use crate::bytes::crc32c;
use crate::checkpoint::{CheckpointHead, is_received_state, list_checkpoints};
use crate::directory_id::DirectoryId;
use crate::disk::{Disk, DiskError, if_readable};
use crate::end_record::EndRecord;
use crate::error::{Corrupt, LogError};
use crate::format::check_format;
use crate::identity_file::Identity;
use crate::names::checkpoint_name;
use crate::position::{BATCH_ALIGN, EntryAt, Link, Position, SEGMENT_HEAD};
use crate::read_checkpoint::verify_checkpoint;
use crate::record::Record;
use crate::replay::{CopyLocation, missing};
use crate::segment::{check_segment, list_segments, seal_bytes, segment_name};

/// What is left of a data directory.
#[derive(Clone, Debug)]
pub struct Remains {
    /// The directory's id, from any file that has it.
    pub directory: DirectoryId,
    /// `None` if the file is missing or corrupt.
    pub identity: Option<Identity>,
    /// The valid checkpoints, newest first.
    pub checkpoints: Vec<CheckpointHead>,
    /// The entries since the oldest of these that were not replaced, in the order of their indexes.
    pub runs: Vec<Run>,
    /// The values that were copied since then.
    pub copies: Vec<CopyLocation>,
    /// The corrupt parts. A torn last batch is not among them.
    pub damage: Vec<Corrupt>,
}

/// Consecutive entries; at least one.
#[derive(Clone, Debug, Default)]
pub struct Run {
    /// The entries, oldest first.
    pub entries: Vec<FoundEntry>,
    /// Its entries up to this index are known to be committed.
    pub commit: u64,
}

/// An entry without its data.
#[derive(Clone, Copy, Debug)]
pub struct FoundEntry {
    /// Its index.
    pub index: u64,
    /// Its term.
    pub term: u64,
    /// The location of its data.
    pub at: EntryAt,
    /// The length of its data, in bytes.
    pub len: u32,
    /// The CRC32C of its data.
    pub crc: u32,
}

impl FoundEntry {
    /// Describes the entry with this data.
    pub fn new(index: u64, term: u64, at: EntryAt, data: &[u8]) -> Self {
        let len = u32::try_from(data.len()).expect("an entry is shorter than a segment");
        Self { index, term, at, len, crc: crc32c(data) }
    }
}

impl Run {
    /// The entry at `index`, if the run has it.
    pub fn get(&self, index: u64) -> Option<&FoundEntry> {
        let position = index.checked_sub(self.entries.first()?.index)?;
        self.entries.get(usize::try_from(position).ok()?)
    }
}

/// Reads a data directory. Returns `None` if no file has a readable directory id.
///
/// # Errors
/// Those of the disk, except bad blocks, and those of [`check_format`].
pub fn scan<D: Disk>(disk: &D) -> Result<Option<Remains>, LogError> {
    check_format(disk)?;
    let mut damage = Vec::new();
    let identity = note(&mut damage, Identity::load(disk))?.flatten();
    let Some(directory) = directory_id(disk)? else {
        return Ok(None);
    };
    let record = EndRecord::load(disk, directory)?;
    let mut checkpoints = Vec::new();
    for index in list_checkpoints(disk)? {
        let verified = note(&mut damage, verify_checkpoint(disk, directory, index))?;
        checkpoints.extend(verified.map(|(head, _)| head));
    }
    let from = checkpoints.last().map_or_else(Position::beginning, |head| head.position.clone());
    let runs = Vec::from([Run::default()]);
    let remains = Remains { directory, identity, checkpoints, runs, copies: Vec::new(), damage };
    let mut scanner = Scanner { disk, record, remains, link: from.point.link };
    let segments = list_segments(disk)?;
    for segment in segments.iter().filter(|segment| **segment >= from.segment()) {
        scanner.read_segment(*segment)?;
    }
    let Scanner { mut remains, link, .. } = scanner;
    if !segments.contains(&link.at.segment) {
        note::<()>(&mut remains.damage, Err(missing(link.at.segment)))?;
    } else if let Some(record) = record {
        remains.damage.extend(record.check(link.at).err());
    }
    remains.runs.retain(|run| !run.entries.is_empty());
    Ok(Some(remains))
}

/// Whether the log has a readable entry, committed or not.
///
/// # Errors
/// Those of the disk.
pub fn has_entries<D: Disk>(disk: &D) -> Result<bool, LogError> {
    let Some(directory) = directory_id(disk)? else {
        return Ok(false);
    };
    for segment in list_segments(disk)? {
        let mut offset = SEGMENT_HEAD;
        let mut reader = BatchReader::open(disk, directory, Link::first(segment, offset))?;
        while let Some(batch) = reader.batch_from(offset)? {
            if batch.records().any(|record| matches!(record, Ok(Record::Entry(..)))) {
                return Ok(true);
            }
            offset = batch.offset + batch.bytes.len() as u32;
        }
    }
    Ok(false)
}

/// Finds the directory's id in the identity, or else in the header of a segment or a checkpoint.
///
/// # Errors
/// Those of the disk, except bad blocks.
pub fn directory_id<D: Disk>(disk: &D) -> Result<Option<DirectoryId>, DiskError> {
    if let Ok(Some(identity)) = Identity::load(disk) {
        return Ok(Some(identity.directory));
    }
    // The offsets of the id and of the header's checksum, by docs/formats/log.md.
    let segments = list_segments(disk)?.into_iter().map(|number| (segment_name(number), 16, 60));
    let checkpoints = list_checkpoints(disk)?.into_iter();
    let checkpoints = checkpoints.map(|index| (checkpoint_name(index), 20, 36));
    for (name, id_at, crc_at) in segments.chain(checkpoints) {
        let mut header = [0; SEGMENT_HEAD as usize];
        if if_readable(disk.read_at(&name, 0, &mut header))?.is_some()
            && header[crc_at..].starts_with(&crc32c(&header[..crc_at]).to_le_bytes())
        {
            if planted!(NeedsIdentityFile) {
                continue;
            }
            return Ok(header[id_at..].first_chunk().copied().map(DirectoryId));
        }
    }
    Ok(None)
}

/// Adds corruption to `damage`, and returns other errors.
fn note<T>(damage: &mut Vec<Corrupt>, result: Result<T, LogError>) -> Result<Option<T>, LogError> {
    match result {
        Ok(value) => return Ok(Some(value)),
        Err(LogError::Corrupt(corrupt)) => damage.push(corrupt),
        Err(other) => return Err(other),
    }
    Ok(None)
}

struct Scanner<'a, D> {
    disk: &'a D,
    record: Option<EndRecord>,
    /// Its last run may be empty.
    remains: Remains,
    /// The end of the last valid batch.
    link: Link,
}

impl<D: Disk> Scanner<'_, D> {
    fn read_segment(&mut self, segment: u32) -> Result<(), LogError> {
        let name = segment_name(segment);
        let directory = self.remains.directory;
        let mut is_used = self.link.at.segment == segment;
        let mut offset = if is_used { self.link.at.offset } else { SEGMENT_HEAD };
        let mut reader = BatchReader::open(self.disk, directory, Link::first(segment, offset))?;
        // Nothing follows a seal, which moves the link to the next segment.
        while self.link.at.segment <= segment {
            if let Some(batch) = if_readable(reader.batch_at(offset))?.flatten() {
                self.read_batch(&batch, segment, &name)?;
                offset += batch.bytes.len() as u32;
                is_used = true;
                continue;
            }
            let rest = reader.scan(offset)?;
            let Some(next) = rest.batch else {
                if rest.hiding_block(offset).is_some() && is_used {
                    self.remains.damage.push(Corrupt::unreadable(&name[..], offset.into()));
                }
                break;
            };
            offset = next.max(offset + BATCH_ALIGN as u32);
        }
        // A segment that is not in use yet may be unfinished.
        if !is_used {
            return Ok(());
        }
        let header = note(&mut self.remains.damage, check_segment(self.disk, directory, segment))?;
        // An impossible position in the checkpoint has hidden the segment's batches.
        if let Some(header) = header
            && self.link.at.segment == segment
        {
            note(&mut self.remains.damage, header.check_journal_end(self.link.at.offset))?;
        }
        Ok(())
    }

    fn read_batch(&mut self, batch: &Batch, segment: u32, name: &str) -> Result<(), LogError> {
        let end = self.link.at;
        let head = batch.head;
        if (head.previous, head.synced) != (self.link.chain, self.link.synced) {
            let file = segment_name(end.segment);
            self.remains.damage.push(Corrupt::new(file, end.offset.into(), "an invalid batch"));
            // A gap may hide entries, so it ends the run (REMAINS-1), unless it is as short as a
            // seal.
            let gap = head.synced.offset.checked_sub(end.offset);
            if head.synced.segment != end.segment || gap.is_none_or(|gap| gap > seal_bytes()) {
                self.begin_run();
            }
        }
        self.link = Link::first(segment, batch.offset);
        self.link.advance(batch.bytes.len(), head.checksum);
        let at = |offset| EntryAt { segment, offset: batch.offset_of(offset) };
        for record in batch.records() {
            let record = record.map_err(|bad| batch.bad_record(name, bad));
            match note(&mut self.remains.damage, record)? {
                Some(Record::Entry(entry, offset)) => {
                    self.add(FoundEntry::new(entry.index, entry.term, at(offset), &entry.data))?;
                }
                // REMAINS-1: the next entries may follow a received state instead.
                Some(Record::CopiedValue(copy, _)) if copy.is_received() => self.begin_run(),
                Some(Record::CopiedValue(copy, offset)) => {
                    self.remains.copies.push(CopyLocation::of(&copy, at(offset)));
                }
                Some(Record::Sealed) => self.link.next_segment(),
                Some(Record::HardState(_)) => {}
                None => {
                    self.begin_run();
                    break;
                }
            }
        }
        let mut commit = head.commit;
        if let Some(record) = self.record
            && record.end == self.link.at
        {
            commit = commit.max(record.hard.commit);
        }
        let run = self.run();
        run.commit = run.commit.max(commit);
        Ok(())
    }

    fn add(&mut self, entry: FoundEntry) -> Result<(), DiskError> {
        let previous = self.run().entries.last().map(|last| last.index);
        let is_next = previous.is_some_and(|previous| previous + 1 == entry.index);
        if !is_next {
            // This entry replaces all earlier ones from its index on (LOG-2).
            for run in &mut self.remains.runs {
                run.entries.truncate(run.entries.partition_point(|old| old.index < entry.index));
            }
            if previous < Some(entry.index) || is_received_state(self.disk, entry.index - 1)? {
                self.begin_run();
            }
        }
        self.run().entries.push(entry);
        Ok(())
    }

    fn run(&mut self) -> &mut Run {
        self.remains.runs.last_mut().expect("there is always a current run")
    }

    fn begin_run(&mut self) {
        self.remains.runs.retain(|run| !run.entries.is_empty());
        self.remains.runs.push(Run::default());
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::{Config, Entry, EntryKind, HardState, Journal, MemoryDisk};

    /// REMAINS-1
    #[test]
    fn a_run_ends_at_damage_and_loses_the_entries_that_were_replaced() {
        let disk = MemoryDisk::default();
        let config = Config::fixed(1 << 14);
        let directory = Identity::create(&disk, config, [1; 16], 1, 1).unwrap().directory;
        let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
        let mut locations = Vec::new();
        for (index, term) in [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1), (4, 2)] {
            let entry = Entry { index, term, kind: EntryKind::Normal, data: vec![7; 200].into() };
            let hard = HardState { term, vote: 0, commit: 0 };
            let mut at = Vec::new();
            journal.append(Some(hard), &[entry], 0, &mut at).unwrap();
            journal.sync().unwrap();
            locations.append(&mut at);
        }
        disk.write_at(&segment_name(1), locations[1].1.offset.into(), &[0]).unwrap();
        disk.remove("identity").unwrap();
        let remains = scan(&disk).unwrap().unwrap();
        let marks = |run: &Run| run.entries.iter().map(|entry| (entry.index, entry.term)).collect();
        let runs: Vec<Vec<_>> = remains.runs.iter().map(marks).collect();
        assert_eq!(runs, [vec![(1, 1)], vec![(3, 1), (4, 2)]]);
        assert_eq!((remains.directory, remains.damage.len()), (directory, 2));
    }
}
