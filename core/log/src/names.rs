//! The names of the files that this crate writes.
//!
//! An operator may keep other files in the data directory, such as `nightly.db.tmp`. So a suffix
//! is not enough: a name must be exactly one that we would write.
//!
//! NAMES-1: only files with our own names are removed, renamed, resized or reused.

use alloc::format;
use alloc::string::String;

use crate::defrag_record::DEFRAG_FILE;
use crate::disk::TEMPORARY;
use crate::identity_file::NAME as IDENTITY_FILE;
use crate::segment::segment_number;

/// The name of the file with the end record.
pub const END_RECORD_FILE: &str = "log-end";
pub(crate) const PROBE_FILE: &str = "probe.tmp";
pub(crate) const SPARE: &str = ".spare";
pub(crate) const CHECKPOINT_SPARE: &str = "checkpoint.spare";
const CHECKPOINT: &str = ".checkpoint";
/// Suffix of corrupt checkpoints.
pub(crate) const REJECTED: &str = ".bad";
/// Suffix of an empty file that marks a checkpoint written by
/// [`crate::CheckpointWriter::finish_received_state`].
pub(crate) const RECEIVED_MARKER: &str = ".alone";
pub(crate) const UNFINISHED: &str = "checkpoint.tmp";
/// The suffix of the segment that ends the journal, until a rewind is finished.
const PENDING: &str = ".rewind.tmp";

/// The purpose of one of our files. See docs/formats/data-dir.md.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum FileKind {
    /// The [`crate::Identity`].
    Identity,
    /// The end record, or the record of defragmentation.
    Record,
    /// A part of the journal.
    Segment,
    /// The segment that ends the journal once an interrupted rewind is finished.
    PendingSegment,
    /// A finished checkpoint.
    Checkpoint,
    /// A checkpoint that was found to be corrupt.
    RejectedCheckpoint,
    /// Marks a checkpoint as received from another member.
    ReceivedMarker,
    /// Reserved space.
    Spare,
    /// The leftover of an interrupted write.
    Unfinished,
}

impl FileKind {
    /// The kind of the file with this name; `None` if this crate never writes such a name.
    pub fn of(name: &str) -> Option<Self> {
        if let Some(kind) = Self::of_finished(name) {
            return Some(kind);
        }
        // These kinds are written with `replace_file`.
        let target = name.strip_suffix(TEMPORARY).and_then(Self::of_finished);
        let is_replacement =
            matches!(target, Some(Self::Identity | Self::Record | Self::PendingSegment));
        (is_replacement || name == UNFINISHED || name == PROBE_FILE).then_some(Self::Unfinished)
    }

    fn of_finished(name: &str) -> Option<Self> {
        match name {
            IDENTITY_FILE => Some(Self::Identity),
            END_RECORD_FILE | DEFRAG_FILE => Some(Self::Record),
            CHECKPOINT_SPARE => Some(Self::Spare),
            _ if is_numbered(name, SPARE, 1) => Some(Self::Spare),
            _ if is_numbered(name, RECEIVED_MARKER, 20) => Some(Self::ReceivedMarker),
            _ if segment_number(name).is_some() => Some(Self::Segment),
            _ if pending_segment(name).is_some() => Some(Self::PendingSegment),
            _ if checkpoint_index(name).is_some() => Some(Self::Checkpoint),
            _ => {
                checkpoint_index(name.strip_suffix(REJECTED)?)?;
                Some(Self::RejectedCheckpoint)
            }
        }
    }
}

pub(crate) fn checkpoint_name(index: u64) -> String {
    format!("{index:020}{CHECKPOINT}")
}

pub(crate) fn checkpoint_index(name: &str) -> Option<u64> {
    let index = name.strip_suffix(CHECKPOINT)?.parse().ok()?;
    // `parse` also accepts a sign and other widths. Only the name that we would write counts.
    (checkpoint_name(index) == name).then_some(index)
}

pub(crate) fn pending_name(segment: u32) -> String {
    format!("{segment:010}{PENDING}")
}

/// The number of the segment that the file with this name will replace, if it is such a file.
pub(crate) fn pending_segment(name: &str) -> Option<u32> {
    let segment = name.strip_suffix(PENDING)?.parse().ok()?;
    (pending_name(segment) == name).then_some(segment)
}

/// Whether `name` is a number, padded with zeros to `width` digits, and then `suffix`.
fn is_numbered(name: &str, suffix: &str, width: usize) -> bool {
    let number = name.strip_suffix(suffix).and_then(|digits| digits.parse::<u64>().ok());
    number.is_some_and(|number| format!("{number:0width$}{suffix}") == name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Batches, CheckpointWriter, Config, Disk as _, Identity, Journal, MemoryDisk, Reserve,
        newest_checkpoint, read_file,
    };

    const OPERATORS_FILES: [&str; 12] = [
        "nightly.db.tmp",
        "identity.old.tmp",
        "0000000001.segment.tmp",
        "1.rewind.tmp",
        "disk.spare",
        "01.spare",
        "notes.bad",
        "1.checkpoint.bad",
        "home.alone",
        "7.alone",
        "7.segment",
        "model.checkpoint",
    ];

    /// NAMES-1
    #[test]
    fn files_of_an_operator_outlast_starts_checkpoints_and_the_reserve() {
        let disk = MemoryDisk::default();
        let config = Config::fixed(1024);
        // They have the length of a segment, so they would pass for spares.
        let content = [7; 1024];
        for name in OPERATORS_FILES {
            disk.put(name, &content);
        }
        let mut identity = Identity::create(&disk, config, [1; 16], 1, 1).unwrap();
        let directory = identity.directory;
        let leftovers = ["checkpoint.tmp", "defrag.tmp", "probe.tmp", "0000000002.rewind.tmp.tmp"];
        for name in leftovers {
            disk.put(name, &content);
        }
        identity.increase_incarnation(&disk).unwrap();
        assert!(leftovers.iter().all(|name| disk.len(name).is_err()));

        newest_checkpoint(&disk, directory).unwrap();
        let (mut journal, _) = Journal::open(disk.clone(), directory, config, None).unwrap();
        for index in 1..=3 {
            let position = journal.position_for(index, 0);
            let writer = CheckpointWriter::begin(disk.clone(), directory, index, 1, &position, &[]);
            writer.unwrap().finish().unwrap();
        }
        let mut reserve = Reserve::new(disk.clone(), directory, config, 2048, false);
        reserve.fill().unwrap();
        reserve.prepare(2, Batches::Small).unwrap();
        reserve.stop_reuse(2, Batches::Small).unwrap();
        reserve.release_spares().unwrap();

        for name in OPERATORS_FILES {
            assert_eq!(read_file(&disk, name).unwrap(), content, "{name}");
        }
        for name in disk.list().unwrap() {
            let is_operators = OPERATORS_FILES.contains(&&name[..]);
            assert_eq!(FileKind::of(&name).is_none(), is_operators, "{name}");
        }
    }
}
