//! A directory with `--unsafe-no-fsync`: syncs are skipped, and unused space is a hole in its file.
//!
//! NOFSYNC-2: the marker exists from before the first skipped sync until all files are synced. So a
//!     later process knows that it must sync them.

use std::io::{self, ErrorKind};
use std::sync::atomic::Ordering::SeqCst;

use quorate_log::{Disk as _, DiskError, DiskErrorKind, FileKind, file_exists};
use rustix::fs::{AtFlags, FileType, OFlags, statat, unlinkat};

use super::{FsDisk, Use, refused, take};

/// It need not be durable: whatever is left after a power failure is on the disk.
pub(crate) const MARKER: &str = "unsynced";

impl FsDisk {
    /// Makes all clones skip their syncs, until [`Self::resume_syncs`].
    pub(crate) fn skip_syncs(&self) -> Result<(), DiskError> {
        if !file_exists(self, MARKER)? {
            self.create(MARKER)?;
        }
        self.shared.skips_syncs.store(true, SeqCst);
        Ok(())
    }

    pub(crate) fn skips_syncs(&self) -> bool {
        self.shared.skips_syncs.load(SeqCst)
    }

    /// Makes up for the syncs and allocations that this process or an earlier one has skipped.
    pub(crate) fn resume_syncs(&self) -> Result<(), DiskError> {
        let has_marker = file_exists(self, MARKER)?;
        // With this lock, no file escapes the list by being renamed.
        let mut files = self.shared.files.lock();
        if !self.shared.skips_syncs.swap(false, SeqCst) && !has_marker {
            return Ok(());
        }
        let is_spare = |name: &String| FileKind::of(name) == Some(FileKind::Spare);
        let mut names = self.list()?;
        // If the space does not suffice for all files, the log needs it most.
        names.sort_by_key(is_spare);
        for name in &names {
            if (is_spare(name) || FileKind::of(name) == Some(FileKind::Segment))
                && !fill_holes(self, name)?
                && is_spare(name)
            {
                // The reserve must not count on space that it does not have.
                unlinkat(&self.shared.directory, &**name, AtFlags::empty())
                    .map_err(|error| refused("remove", name, &error.into()))?;
                take(&mut files, name);
            }
            sync_if_ours(self, name).map_err(|error| refused("sync", name, &error))?;
        }
        drop(files);
        self.sync_dir()?;
        // Last, so that the next process repeats the syncs if this one is killed (NOFSYNC-2).
        if has_marker {
            self.remove(MARKER)?;
        }
        tracing::info!("synced all data written with --unsafe-no-fsync");
        Ok(())
    }

    /// Extends a file to at least `bytes`: with a hole while syncs are skipped.
    pub(super) fn extend(&self, name: &str, bytes: u64) -> io::Result<()> {
        let file = self.file(name, Use::Writing)?;
        // With this lock, no hole appears after `resume_syncs`.
        let files = self.shared.files.lock();
        if !self.skips_syncs() {
            drop(files);
            return quorate_os::allocate(&file, bytes);
        }
        file.set_len(bytes.max(file.metadata()?.len()))
    }
}

/// Ignores entries that [`FsDisk`] cannot have written, such as `lost+found`.
fn sync_if_ours(disk: &FsDisk, name: &str) -> io::Result<()> {
    let open = || -> io::Result<_> {
        let stat = statat(&disk.shared.directory, name, AtFlags::empty())?;
        let is_file = FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        is_file.then(|| disk.open_file(name, OFlags::RDONLY)).transpose()
    };
    match open() {
        Ok(file) => file.map_or(Ok(()), |file| file.sync_all()),
        Err(error) => match error.kind() {
            ErrorKind::NotFound => Ok(()),
            ErrorKind::PermissionDenied if FileKind::of(name).is_none() => Ok(()),
            _ => Err(error),
        },
    }
}

/// Returns false if the disk is full.
fn fill_holes(disk: &FsDisk, name: &str) -> Result<bool, DiskError> {
    let allocate = || -> io::Result<()> {
        let file = disk.open_file(name, OFlags::RDWR)?;
        quorate_os::allocate(&file, file.metadata()?.len())
    };
    match allocate().map_err(|error| refused("allocate", name, &error)) {
        Err(error) if error.kind == DiskErrorKind::Full => Ok(false),
        other => other.map(|()| true),
    }
}
