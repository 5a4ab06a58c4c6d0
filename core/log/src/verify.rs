//! Reads all files of a data directory and reports their contents. Changes nothing.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use crate::batch_reader::{BatchReader, NextBatch};
use crate::checkpoint::list_checkpoints;
use crate::directory_id::DirectoryId;
use crate::disk::Disk;
use crate::error::{Corrupt, LogError};
use crate::identity_file::Identity;
use crate::journal::start;
use crate::names::checkpoint_name;
use crate::position::{Link, Position, SEGMENT_HEAD};
use crate::read_checkpoint::verify_checkpoint;
use crate::record::Record;
use crate::replay::{Torn, replay, unsealed};
use crate::segment::{check_segment, list_segments, segment_name};

/// Index of the first log entry of a new cluster; its initial state is at index 1. The log of a
/// restored member begins later.
const FIRST_INDEX: u64 = 2;

/// The contents of a data directory. `Display` prints them for the operator.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The directory's identity; `None` if the directory is new or the identity is corrupt.
    pub identity: Option<Identity>,
    /// Every segment, in order.
    pub segments: Vec<SegmentReport>,
    /// Every checkpoint, newest first.
    pub checkpoints: Vec<CheckpointReport>,
    /// The index of the last entry that a member would start with; 0 if there is none.
    pub last_index: u64,
    /// The last batch, if it is torn. A start discards it.
    pub torn: Option<Torn>,
    /// Corruption that prevents a start, or makes a value unreadable.
    pub corrupt: Vec<LogError>,
}

/// The contents of one segment.
#[derive(Clone, Debug, Default)]
pub struct SegmentReport {
    /// The file's name.
    pub file: String,
    /// Number of valid batches, including empty ones.
    pub batches: u64,
    /// Number of records in them.
    pub records: u64,
    /// Number of entries among these, including replaced ones.
    pub entries: u64,
    /// Index of the last entry; 0 if there is none.
    pub last_index: u64,
}

/// The contents of one checkpoint.
#[derive(Clone, Debug)]
pub struct CheckpointReport {
    /// The file's name.
    pub file: String,
    /// Index of the last entry applied to it.
    pub index: u64,
    /// Number of rows, all valid.
    pub rows: u64,
}

/// Reads every record of every segment and checkpoint.
///
/// # Errors
/// Those of the disk. Corruption is in the report.
pub fn verify<D: Disk>(disk: &D) -> Result<Report, LogError> {
    let mut report = Report::default();
    report.identity = report.collect_corruption(Identity::load(disk))?.flatten();
    // All checksums are seeded with the directory's id: without it, nothing can be verified.
    let Some(directory) = report.identity.as_ref().map(|identity| identity.directory) else {
        return Ok(report);
    };
    let mut newest = None;
    for index in list_checkpoints(disk)? {
        if let Some((head, rows)) =
            report.collect_corruption(verify_checkpoint(disk, directory, index))?
        {
            report.checkpoints.push(CheckpointReport { file: checkpoint_name(index), index, rows });
            newest.get_or_insert(head);
        }
    }
    // Replay as at a start: this finds a torn or missing end.
    let has_checkpoint = newest.is_some();
    let (from, applied) = start(newest.as_ref());
    if let Some(replayed) =
        report.collect_corruption(replay(disk, directory, &from, applied, None))?
    {
        report.last_index = replayed.recovered.last_index;
        let entries = &replayed.recovered.entries;
        let first = entries.first().map_or(0, |(entry, _)| entry.index);
        // A start from an empty state would lack the entries before the first one.
        if first >= FIRST_INDEX && !has_checkpoint {
            let what = format!(
                "the log begins at entry {first}, but there is no checkpoint covering the earlier \
                 entries"
            );
            let error = Corrupt::new(segment_name(1), 0, what);
            report.corrupt.push(error.into());
        }
        report.torn = replayed.recovered.torn;
    }
    // Then check every segment, because those before the checkpoint hold values.
    let segments = list_segments(disk)?;
    let beginning = Position::beginning().point.link;
    let mut previous = (segments.first() == Some(&1)).then_some(beginning);
    for segment in segments.iter().copied() {
        // If the previous segment was freed, its end is unknown.
        let is_there = |link: &Link| segments.contains(&link.at.segment);
        previous = previous.filter(is_there);
        previous = verify_segment(disk, directory, segment, previous, &mut report)?;
        if let Some(end) = previous {
            report.collect_corruption(check_reaches_checkpoint(&from, segment, end))?;
        }
    }
    Ok(report)
}

/// Checks that the valid batches of `segment`, which end at `end`, include all that the checkpoint
/// relies on. Replay skips these, and the loss of the last ones looks like a torn write.
fn check_reaches_checkpoint(from: &Position, segment: u32, end: Link) -> Result<(), LogError> {
    let expected = if segment == from.segment() {
        Some(from.point.link.at.offset)
    } else {
        from.segments.get(&segment).copied().flatten()
    };
    if let Some(expected) = expected
        && end.at.segment == segment
        && end.at.offset < expected
    {
        let what = format!("no valid batch here, but the checkpoint needs offset {expected}");
        return Err(Corrupt::new(segment_name(segment), end.at.offset.into(), what).into());
    }
    Ok(())
}

/// Reads one segment. `previous` is the end of the one before, if known; returns the end of this
/// one.
fn verify_segment<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    segment: u32,
    previous: Option<Link>,
    report: &mut Report,
) -> Result<Option<Link>, LogError> {
    let file = segment_name(segment);
    // Set if the previous segment has no seal: a seal would have moved the link to this one.
    let unsealed_before = previous.filter(|link| segment == link.at.segment + 1);
    match check_segment(disk, directory, segment) {
        Ok(_) => {}
        // The segment after the last one may be unfinished.
        Err(LogError::Corrupt(_)) if unsealed_before.is_some() => return Ok(previous),
        Err(other) => return report.add_corruption(other).map(|()| None),
    }
    let unknown = Link::first(segment, SEGMENT_HEAD);
    let at = unknown.at;
    let mut link = match previous {
        Some(link) if link.at == at => link,
        _ => {
            // The end of the previous segment is unknown: use what the first batch says about it.
            let batches = BatchReader::open(disk, directory, unknown)?;
            match (batches.first_follows()?, unsealed_before) {
                (None, _) => unknown,
                (Some((chain, synced)), None) => Link { at, chain, synced },
                // This segment has batches, so the previous one has lost its seal.
                (Some((chain, synced)), Some(end)) => {
                    report.add_corruption(unsealed(end, true, segment, SEGMENT_HEAD))?;
                    Link { at, chain, synced }
                }
            }
        }
    };
    let mut found = SegmentReport { file, ..SegmentReport::default() };
    let read = count_segment(disk, directory, &mut link, &mut found);
    let read = report.collect_corruption(read)?;
    report.segments.push(found);
    // One error per segment is enough: after an invalid batch, the next segment is checked by
    // itself.
    Ok(read.map(|()| link))
}

fn count_segment<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    link: &mut Link,
    found: &mut SegmentReport,
) -> Result<(), LogError> {
    let mut batches = BatchReader::open(disk, directory, *link)?;
    while let NextBatch::Batch(batch) = batches.step()? {
        found.batches += 1;
        *link = batches.link;
        for record in batch.records() {
            found.records += 1;
            match record.map_err(|bad| batch.bad_record(&found.file, bad))? {
                Record::Entry(entry, _) => {
                    found.entries += 1;
                    found.last_index = entry.index;
                }
                Record::HardState(_) | Record::CopiedValue(..) => {}
                Record::Sealed => {
                    link.next_segment();
                    return Ok(());
                }
            }
        }
    }
    Ok(())
}

impl Report {
    /// Whether a member would start, and could read every value.
    pub fn is_sound(&self) -> bool {
        self.corrupt.is_empty()
    }

    /// Adds corruption to the report, and returns errors of the disk.
    fn collect_corruption<T>(
        &mut self,
        result: Result<T, LogError>,
    ) -> Result<Option<T>, LogError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) => self.add_corruption(error).map(|()| None),
        }
    }

    fn has_corruption_at(&self, new: &Corrupt) -> bool {
        self.corrupt.iter().any(|error| {
            matches!(error, LogError::Corrupt(old) if old.file == new.file && old.offset == new.offset)
        })
    }

    /// Records `error` if it is about the files' content, and returns any other.
    fn add_corruption(&mut self, error: LogError) -> Result<(), LogError> {
        match error {
            // Replay and the check of single segments may find the same corruption.
            LogError::Corrupt(corrupt) if self.has_corruption_at(&corrupt) => {}
            _ if self.corrupt.contains(&error) => {}
            LogError::Corrupt(_) | LogError::Newer { .. } => self.corrupt.push(error),
            other => return Err(other),
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.identity {
            Some(identity) => writeln!(
                f,
                "identity: cluster {:x}, member {:x}, start count {}",
                identity.cluster, identity.member, identity.incarnation
            )?,
            None => writeln!(f, "identity: none")?,
        }
        for CheckpointReport { file, index, rows } in &self.checkpoints {
            writeln!(f, "{file}: state at entry {index}, {rows} rows")?;
        }
        for found in &self.segments {
            writeln!(
                f,
                "{}: {} batches, {} records, {} entries, last {}",
                found.file, found.batches, found.records, found.entries, found.last_index
            )?;
        }
        writeln!(f, "last entry: {}", self.last_index)?;
        if let Some(torn) = &self.torn {
            writeln!(f, "incomplete: {torn}; the next start will discard that batch")?;
        }
        for corrupt in &self.corrupt {
            writeln!(f, "CORRUPT: {corrupt}")?;
        }
        let verdict = if self.is_sound() { "no corruption found" } else { "CORRUPTION FOUND" };
        writeln!(f, "{verdict}")
    }
}
