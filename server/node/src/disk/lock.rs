//! Lock that lets only one process use a data directory.

use std::fs::{File, TryLockError};
use std::io;
use std::path::PathBuf;

use rustix::fs::OFlags;

use super::FsDisk;

/// The name of the locked file.
pub const LOCK_FILE: &str = "lock";

/// The lock of a data directory, until it is dropped or the process ends.
#[derive(Debug)]
pub struct DirLock {
    /// Holds the lock while it is open.
    _file: File,
}

/// Why a data directory was not locked.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process uses it.
    #[error(
        "data directory {} is in use by another process: stop that process first, or use another \
        --data-dir", .0.display()
    )]
    InUse(PathBuf),
    /// The lock file cannot be used.
    #[error("cannot lock data directory {}: {source}", path.display())]
    Io {
        /// The directory.
        path: PathBuf,
        /// The system's error.
        source: io::Error,
    },
}

impl DirLock {
    /// Locks the directory that `disk` has open, even if it has been moved since.
    ///
    /// # Errors
    /// [`LockError::InUse`] while another process holds the lock.
    pub fn take(disk: &FsDisk) -> Result<Self, LockError> {
        // The lock is on the open file, so a file left by a crashed process blocks nobody.
        let file = disk.open_file(LOCK_FILE, OFlags::RDWR | OFlags::CREATE);
        let file = file.map_err(|source| failed(disk, source))?;
        Self::lock(disk, file, File::try_lock)
    }

    /// Locks a directory for reading, so that no server can use it meanwhile. Works on a read-only
    /// file system. Returns `None` if no server has ever used the directory.
    ///
    /// # Errors
    /// [`LockError::InUse`] while a server runs.
    pub fn take_to_read(disk: &FsDisk) -> Result<Option<Self>, LockError> {
        let file = match disk.open_file(LOCK_FILE, OFlags::RDONLY) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(|source| failed(disk, source))?,
        };
        Self::lock(disk, file, File::try_lock_shared).map(Some)
    }

    fn lock(
        disk: &FsDisk,
        file: File,
        try_lock: fn(&File) -> Result<(), TryLockError>,
    ) -> Result<Self, LockError> {
        match try_lock(&file) {
            Ok(()) => Ok(Self { _file: file }),
            Err(TryLockError::WouldBlock) => Err(LockError::InUse(disk.path().to_owned())),
            Err(TryLockError::Error(source)) => Err(failed(disk, source)),
        }
    }
}

fn failed(disk: &FsDisk, source: io::Error) -> LockError {
    let path = disk.path().to_owned();
    LockError::Io { path, source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_holder_is_refused_with_a_sentence_until_the_first_is_gone() {
        let directory = tempfile::tempdir().unwrap();
        let disk = || FsDisk::open(directory.path()).unwrap();
        let first = DirLock::take(&disk()).unwrap();
        let error = DirLock::take(&disk()).unwrap_err();
        assert!(error.to_string().contains("is in use by another process"), "{error}");
        drop(first);
        DirLock::take(&disk()).unwrap();
    }
}
