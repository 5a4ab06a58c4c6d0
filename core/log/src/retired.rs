//! Refuses a data directory that has data of tenants: see [`quorate_store::retired`].
//!
//! A start repairs files before it has read all rows and entries, and replaces a damaged log with
//! a peer's state. So this check runs first. It only reads, and continues after corruption.

use quorate_store::retired::{is_command, is_row};

use crate::batch_reader::Batch;
use crate::checkpoint::{CheckpointHead, checkpoint_name, list_checkpoints};
use crate::directory_id::DirectoryId;
use crate::disk::Disk;
use crate::error::LogError;
use crate::journal::start;
use crate::read_checkpoint::CheckpointReader;
use crate::record::{BadRecord, Record};
use crate::scan::{directory_id, visit_batches};
use crate::segment::segment_name;

/// Checks the newest valid checkpoint, and the log after it, also its uncommitted entries.
///
/// # Errors
/// [`LogError::Retired`]; those of the disk. Corruption is left for the start to find.
pub fn check_directory<D: Disk>(disk: &D) -> Result<(), LogError> {
    let Some(directory) = directory_id(disk)? else {
        return Ok(());
    };
    for index in list_checkpoints(disk)? {
        match check_checkpoint(disk, directory, index) {
            Ok(head) => return check_log(disk, directory, Some(&head)),
            Err(LogError::Corrupt(_)) => {}
            Err(error) => return Err(error),
        }
    }
    check_log(disk, directory, None)
}

fn check_checkpoint<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    index: u64,
) -> Result<CheckpointHead, LogError> {
    let mut reader = CheckpointReader::open(disk.clone(), directory, index)?;
    while let Some(row) = reader.row()? {
        if is_row(&row) {
            return Err(LogError::Retired { file: checkpoint_name(index) });
        }
    }
    Ok(reader.head().clone())
}

fn check_log<D: Disk>(
    disk: &D,
    directory: DirectoryId,
    checkpoint: Option<&CheckpointHead>,
) -> Result<(), LogError> {
    let (from, applied) = start(checkpoint);
    let from = from.point.link.at;
    let mut search = Search { applied, first_entry: None };
    visit_batches(disk, directory, from, |batch, segment| search.read_batch(batch, segment))?;
    match search.first_entry {
        Some((_, segment)) => Err(LogError::Retired { file: segment_name(segment) }),
        None => Ok(()),
    }
}

struct Search {
    /// The index of the checkpoint.
    applied: u64,
    /// The index and the segment of the first retired command after it.
    first_entry: Option<(u64, u32)>,
}

impl Search {
    fn read_batch(&mut self, batch: &Batch, segment: u32) -> Result<(), LogError> {
        for record in batch.records() {
            match record {
                Ok(Record::Entry(entry, _)) => {
                    // A command that a later leader has replaced never took effect (LOG-2).
                    self.first_entry.take_if(|(index, _)| *index >= entry.index);
                    if entry.index > self.applied && is_command(&entry.data) {
                        self.first_entry.get_or_insert((entry.index, segment));
                    }
                }
                Ok(Record::HardState(_) | Record::Sealed | Record::CopiedValue(..)) => {}
                Err(BadRecord::Retired) => {
                    return Err(LogError::Retired { file: segment_name(segment) });
                }
                Err(BadRecord::Malformed | BadRecord::Term(_) | BadRecord::Newer(_)) => break,
            }
        }
        Ok(())
    }
}
