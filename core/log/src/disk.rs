//! The interface to files: one flat directory.
//!
//! The server implements it with system calls. `sim` implements it in memory, and simulates crashes
//! and I/O errors.

use alloc::string::String;
use alloc::vec::Vec;

/// One flat directory of named files: the only way in which this crate reaches a disk.
///
/// All methods take `&self`, and a clone refers to the same directory. Written data is durable
/// after [`Disk::sync`] of its file, a name after [`Disk::sync_dir`]. Before that, a crash may keep
/// or lose either, also in part.
///
/// # Errors
/// Every method fails with a [`DiskError`]; [`DiskErrorKind::NotFound`] if the name is absent.
pub trait Disk: Clone {
    /// The names of all files, in no particular order.
    fn list(&self) -> Result<Vec<String>, DiskError>;

    /// A file's length in bytes.
    fn len(&self, name: &str) -> Result<u64, DiskError>;

    /// Fills `into` from `offset` on, and returns the number of bytes read: fewer than requested
    /// only at the end of the file.
    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError>;

    /// Creates an empty file, and replaces an existing one with this name.
    fn create(&self, name: &str) -> Result<(), DiskError>;

    /// Writes all of `bytes` at `offset`, and extends the file if necessary.
    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;

    /// Extends the file with zeros to `bytes` bytes, if it is shorter, and allocates the disk
    /// blocks: later writes to this range need no more space, except on a copy-on-write file
    /// system. Also fills holes, and succeeds on a full disk if there are none.
    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError>;

    /// Frees the space of a file beyond `bytes`, which is less than its length. A disk that cannot
    /// become full may do nothing.
    fn truncate(&self, _name: &str, _bytes: u64) -> Result<(), DiskError> {
        Ok(())
    }

    /// Makes the file's contents and length durable (fdatasync).
    fn sync(&self, name: &str) -> Result<(), DiskError>;

    /// Starts writing the file's contents to the disk, so that a later [`Disk::sync`] has less to
    /// wait for. Guarantees nothing.
    fn start_sync(&self, _name: &str) {}

    /// Renames a file, and replaces an existing one with the new name.
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;

    /// Removes a file.
    fn remove(&self, name: &str) -> Result<(), DiskError>;

    /// Makes the names of all files durable.
    fn sync_dir(&self) -> Result<(), DiskError>;

    /// Whether a file also has a name in another directory, so that a write would change that copy.
    fn is_linked(&self, _name: &str) -> Result<bool, DiskError> {
        Ok(false)
    }

    /// A hint that the file's current contents need not stay in the page cache.
    fn evict(&self, _name: &str) {}

    /// Whether a read of this file has met a bad block since the directory was opened.
    fn has_bad_block(&self, _name: &str) -> bool {
        false
    }

    /// The free space of the file system, in bytes; `None` if that is not known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Waits briefly, and until the space of removed files can be used: some file systems free it
    /// only with their next commit. Makes nothing durable.
    fn wait_for_freed_space(&self) {}

    /// Whether overwriting a part of this file may take free space. May be slow.
    fn is_copy_on_write(&self, _name: &str) -> bool {
        false
    }
}

/// The kind of a failure, for callers that can act on it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum DiskErrorKind {
    /// No file has that name.
    NotFound,
    /// No space is left.
    Full,
    /// A read has failed because some of its blocks are bad. Other blocks may be readable.
    Unreadable,
    /// Any other error; the contents of the disk are unknown.
    Other,
}

/// A failed disk operation.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("cannot {operation} {file}: {reason}")]
pub struct DiskError {
    /// The kind of failure.
    pub kind: DiskErrorKind,
    /// The operation, such as "write" or "sync".
    pub operation: &'static str,
    /// The file's name within the data directory, or the directory itself.
    pub file: String,
    /// The system's error message.
    pub reason: String,
}

impl DiskError {
    /// The operation of [`Disk::sync`] and [`Disk::sync_dir`], which must not be retried.
    pub const SYNC: &'static str = "sync";
}

/// Returns `None` for a read that has failed because of a bad block.
pub(crate) fn if_readable<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(error) if error.kind == DiskErrorKind::Unreadable => Ok(None),
        other => other.map(Some),
    }
}

/// Replaces a whole small file atomically: a reader sees the old or the new contents, never a
/// mixture.
///
/// Durable when it returns.
///
/// # Errors
/// Those of the disk; the file then has its old or its new contents.
pub fn replace_file<D: Disk>(disk: &D, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
    let temporary = [name, TEMPORARY].concat();
    // The contents are durable before the rename, so a crash cannot leave the name on a partial
    // file.
    disk.create(&temporary)?;
    disk.write_at(&temporary, 0, bytes)?;
    disk.sync(&temporary)?;
    disk.rename(&temporary, name)?;
    disk.sync_dir()
}

/// Whether there is a file of this name.
///
/// # Errors
/// Those of the disk.
pub fn file_exists<D: Disk>(disk: &D, name: &str) -> Result<bool, DiskError> {
    match disk.len(name) {
        Err(error) if error.kind == DiskErrorKind::NotFound => Ok(false),
        length => length.map(|_| true),
    }
}

/// The suffix of unfinished files. They are ignored after a restart.
pub(crate) const TEMPORARY: &str = ".tmp";

/// Reads a short file.
///
/// # Errors
/// Those of the disk.
pub fn read_file<D: Disk>(disk: &D, name: &str) -> Result<Vec<u8>, DiskError> {
    let mut bytes = alloc::vec![0; usize::try_from(disk.len(name)?).unwrap_or(usize::MAX)];
    let read = disk.read_at(name, 0, &mut bytes)?;
    bytes.truncate(read);
    Ok(bytes)
}
