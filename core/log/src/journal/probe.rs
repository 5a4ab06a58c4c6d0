//! Tests whether the disk does what the journal will soon need from it.
//!
//! Writes to open files keep working in a directory that has lost its permissions, or on a file
//! system without free inodes. The member would fail only at its next segment. So the probe uses a
//! new file.
//!
//! PROBE-1: a probe changes no file of the journal, and takes no space from the reserve.

use super::Journal;
use crate::disk::{Disk, DiskError, DiskErrorKind};
use crate::names::PROBE_FILE;
use crate::segment::BLOCK_BYTES;

impl<D: Disk> Journal<D> {
    /// Creates, writes and removes a file. `must_sync` also tests the device, which is unnecessary
    /// just after a sync of the journal.
    ///
    /// # Errors
    /// Those of the disk. The journal remains usable (PROBE-1).
    pub fn probe(&self, must_sync: bool) -> Result<(), DiskError> {
        self.disk.create(PROBE_FILE)?;
        let written = write_block(&self.disk, must_sync);
        self.disk.remove(PROBE_FILE)?;
        match written {
            // The journal gets its blocks from the reserve, which reports a full disk itself.
            Err(error) if error.kind == DiskErrorKind::Full => Ok(()),
            other => other,
        }
    }
}

fn write_block<D: Disk>(disk: &D, must_sync: bool) -> Result<(), DiskError> {
    disk.allocate(PROBE_FILE, BLOCK_BYTES.into())?;
    disk.write_at(PROBE_FILE, 0, &[1; BLOCK_BYTES as usize])?;
    if must_sync { disk.sync(PROBE_FILE) } else { Ok(()) }
}
