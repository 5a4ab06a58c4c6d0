//! Removes the last segments of a journal, when they have only values that nothing refers to.
//!
//! The first of these segments is replaced by a short one that has the hard state, and the others
//! are removed. That takes several steps, between which the journal is not valid. So the short
//! segment is first made durable under another name. From then on, a start finishes the work.
//!
//! REWIND-1: after a crash at any step, the journal has the same entries and hard state as before.

use crate::disk::{Disk, DiskError, DiskErrorKind, file_exists, replace_file};
use crate::names::{pending_name, pending_segment};
use crate::reserve::with_reserve;
use crate::segment::{list_segments, segment_name};

/// Length of the segment that replaces the removed ones, in bytes.
pub(crate) const SHORT_SEGMENT: u32 = 1024;

/// Decides that the journal ends with `segment`, which will have this content. Returns false, and
/// decides nothing, if the disk is full.
///
/// # Errors
/// Those of the disk.
pub(crate) fn begin<D: Disk>(disk: &D, segment: u32, content: &[u8]) -> Result<bool, DiskError> {
    let name = pending_name(segment);
    match with_reserve(disk, 0, || replace_file(disk, &name, content)) {
        Err(error) if error.kind == DiskErrorKind::Full && !file_exists(disk, &name)? => Ok(false),
        result => result.map(|()| true),
    }
}

/// Completes the rewind that [`begin`] has decided, if there is one.
///
/// # Errors
/// Those of the disk.
pub(crate) fn finish<D: Disk>(disk: &D) -> Result<(), DiskError> {
    let names = disk.list()?;
    let Some(segment) = names.iter().find_map(|name| pending_segment(name)) else {
        return Ok(());
    };
    // An earlier run may have stopped before the decision was durable.
    disk.sync_dir()?;
    for later in list_segments(disk)? {
        if later > segment {
            disk.remove(&segment_name(later))?;
        }
    }
    disk.sync_dir()?;
    disk.rename(&pending_name(segment), &segment_name(segment))?;
    disk.sync_dir()
}
