//! [`Disk`] implemented with system calls.
//!
//! Files are opened relative to the directory's descriptor, so the member keeps using a directory
//! that is moved. A few descriptors stay open, shared by all clones, so that the log, the thread
//! that prepares segments and a checkpoint can write at the same time. Interrupted calls are
//! retried, failed writes never: the journal decides whether the disk can still be trusted.

mod unsynced;

use std::collections::BTreeSet;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_log::{Disk, DiskError, DiskErrorKind, FileKind};
use rustix::fs::{
    AtFlags, Dir, Mode, OFlags, SeekFrom, Stat, openat, renameat, seek, statat, unlinkat,
};
use rustix::io::Errno;

pub(crate) use self::unsynced::MARKER as UNSYNCED_MARKER;
use super::WriteStats;
use crate::mutex::Mutex;

/// Number of files that stay open. Files with unsynced writes are never closed, so there may be
/// more.
const MAX_OPEN_FILES: usize = 8;

/// Alignment of reads that bypass the page cache, in bytes.
const BLOCK_BYTES: usize = 4096;

/// Pause before a write that found the disk full is retried.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(10);

/// A data directory. Clones share its descriptors.
#[derive(Clone, Debug)]
pub struct FsDisk {
    shared: Arc<Shared>,
    stats: Option<Arc<WriteStats>>,
}

#[derive(Debug)]
struct Shared {
    /// The directory's path when it was opened.
    path: PathBuf,
    directory: File,
    /// The most recently used file is the last.
    files: Mutex<Vec<OpenFile>>,
    truncation: Mutex<()>,
    /// The files in which a read has met a bad block.
    bad_files: Mutex<BTreeSet<String>>,
    has_logged_move: AtomicBool,
    has_logged_unknown_space: AtomicBool,
    skips_syncs: AtomicBool,
}

#[derive(Debug)]
struct OpenFile {
    name: String,
    file: Arc<File>,
    /// It has unsynced writes. Closing it now could hide a write error.
    is_dirty: bool,
}

impl FsDisk {
    /// Opens an existing directory. Writers must hold its [`super::DirLock`].
    ///
    /// # Errors
    /// If a system call fails.
    pub fn open(path: &Path) -> Result<Self, DiskError> {
        let directory = File::open(path)
            .map_err(|error| refused("open", &path.display().to_string(), &error))?;
        let shared = Shared {
            path: path.to_owned(),
            directory,
            files: Mutex::default(),
            truncation: Mutex::default(),
            bad_files: Mutex::default(),
            has_logged_move: AtomicBool::new(false),
            has_logged_unknown_space: AtomicBool::new(false),
            skips_syncs: AtomicBool::new(false),
        };
        Ok(Self { shared: Arc::new(shared), stats: None })
    }

    /// The same directory through a handle that measures its writes and syncs.
    pub fn timed(&self) -> (Self, Arc<WriteStats>) {
        let mut disk = self.clone();
        let stats = Arc::<WriteStats>::default();
        disk.stats = Some(stats.clone());
        (disk, stats)
    }

    /// The same directory through a handle that measures nothing.
    pub fn untimed(&self) -> Self {
        Self { shared: Arc::clone(&self.shared), stats: None }
    }

    /// The directory's path when it was opened.
    pub fn path(&self) -> &Path {
        &self.shared.path
    }

    /// Total size of the directory's files, in bytes.
    ///
    /// # Errors
    /// If a system call fails.
    pub fn used_bytes(&self) -> Result<u64, DiskError> {
        let mut bytes = 0;
        for name in self.list()? {
            match stat(self, &name) {
                Ok(found) => bytes += u64::try_from(found.st_size).unwrap_or(0),
                // It was removed meanwhile.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                // An operator's link may lead anywhere.
                Err(_) if FileKind::of(&name).is_none() => {}
                Err(error) => return Err(refused("inspect", &name, &error)),
            }
        }
        Ok(bytes)
    }

    /// Logs once if its path no longer leads to the directory: the operator needs to know before
    /// the next start.
    pub fn note_if_moved(&self) {
        let Shared { path, directory, .. } = &*self.shared;
        let Ok(opened) = directory.metadata() else {
            return;
        };
        // A failed lookup proves no move, and a deletion is reported by `sync` instead.
        let is_moved = matches!(leads_to(path, &opened), Ok(false)) && opened.nlink() > 0;
        if !is_moved || self.shared.has_logged_move.swap(true, Ordering::Relaxed) {
            return;
        }
        // The kernel also reports a path for a directory that is covered by a mount, or unmounted.
        let current = quorate_os::directory_path(directory);
        match current.filter(|current| matches!(leads_to(current, &opened), Ok(true))) {
            Some(current) => tracing::error!(
                data_dir = %path.display(),
                moved_to = %current.display(),
                "the data directory was moved while in use, and this member is still writing to \
                 it. Move it back, or point --data-dir at the new path before restarting"
            ),
            None => tracing::error!(
                data_dir = %path.display(),
                "the data directory is hidden: its file system was unmounted, or another was \
                 mounted over it or a parent directory. This member is still writing to the hidden \
                 directory. Restore the mounts before restarting, or the member will not find its \
                 data"
            ),
        }
    }

    /// Opens a file of the directory.
    pub(super) fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        let mode = Mode::RUSR | Mode::WUSR;
        let opened = openat(&self.shared.directory, name, flags | OFlags::CLOEXEC, mode);
        Ok(opened?.into())
    }

    fn file(&self, name: &str, usage: Use) -> io::Result<Arc<File>> {
        let mut files = self.shared.files.lock();
        let mut open = match take(&mut files, name) {
            Some(open) => open,
            None => {
                // A directory that is only read may not be writable.
                let opened = match self.open_file(name, OFlags::RDWR) {
                    Err(error) if is_read_only(&error) => self.open_file(name, OFlags::RDONLY),
                    other => other,
                };
                OpenFile::new(name, opened?)
            }
        };
        match usage {
            Use::Reading => {}
            Use::Writing => open.is_dirty = true,
            Use::Syncing => open.is_dirty = false,
        }
        // The caller does its I/O on this clone, so a slow sync does not hold the list's lock.
        let file = Arc::clone(&open.file);
        keep(&mut files, open);
        Ok(file)
    }
}

/// Whether `path` is a name of the file with this metadata.
fn leads_to(path: &Path, file: &Metadata) -> io::Result<bool> {
    match path.metadata() {
        Ok(found) => Ok(found.dev() == file.dev() && found.ino() == file.ino()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

/// Locks the list of open files for `change`, which unlinks or replaces the file `name`. The file's
/// space is freed afterwards: that takes about 30 ms for a segment, and each write to the log needs
/// this lock.
fn with_deferred_free<T>(
    disk: &FsDisk,
    name: &str,
    change: impl FnOnce(&mut Vec<OpenFile>) -> T,
) -> T {
    // The kernel frees a file when its last descriptor is closed.
    let last_descriptor = disk.open_file(name, OFlags::RDONLY | OFlags::NONBLOCK);
    let result = change(&mut disk.shared.files.lock());
    drop(last_descriptor);
    result
}

/// The metadata of a file of the directory. Needs no descriptor.
pub(super) fn stat(disk: &FsDisk, name: &str) -> io::Result<Stat> {
    Ok(statat(&disk.shared.directory, name, AtFlags::empty())?)
}

/// Whether the file system has free space, but too few inodes for the next files.
pub(crate) fn is_out_of_inodes(disk: &FsDisk) -> bool {
    const MIN_INODES: u64 = 4;
    const MIN_BYTES: u64 = 1 << 20;
    let Ok(stats) = rustix::fs::fstatvfs(&disk.shared.directory) else {
        return false;
    };
    // btrfs reports no inodes at all, and XFS derives the free ones from the free space.
    let has_space = stats.f_bavail * stats.f_frsize >= MIN_BYTES;
    stats.f_files > 0 && stats.f_favail < MIN_INODES && has_space
}

/// Why a file is opened.
enum Use {
    Reading,
    Writing,
    Syncing,
}

impl OpenFile {
    fn new(name: &str, file: File) -> Self {
        Self { name: name.to_owned(), file: Arc::new(file), is_dirty: false }
    }
}

fn take(files: &mut Vec<OpenFile>, name: &str) -> Option<OpenFile> {
    let at = files.iter().position(|open| open.name == name)?;
    Some(files.remove(at))
}

/// Keeps a file open, and closes the least recently used one if there are too many.
fn keep(files: &mut Vec<OpenFile>, open: OpenFile) {
    if files.len() >= MAX_OPEN_FILES
        && let Some(at) = files.iter().position(|open| !open.is_dirty)
    {
        files.remove(at);
    }
    files.push(open);
}

/// Repeats a failed read without the page cache. That reads units of up to megabytes (folios),
/// so one bad block makes its neighbours fail, too.
fn read_uncached(disk: &FsDisk, name: &str, offset: u64, into: &mut [u8]) -> Option<usize> {
    let file = disk.open_file(name, OFlags::RDONLY).ok()?;
    quorate_os::bypass_cache(&file).ok()?;
    read_aligned(&file, offset, into)
}

/// Reads whole blocks to an aligned buffer, and copies the requested part.
fn read_aligned(file: &File, offset: u64, into: &mut [u8]) -> Option<usize> {
    let left = file.metadata().ok()?.len().saturating_sub(offset);
    let count = left.min(into.len() as u64) as usize;
    let skipped = (offset % BLOCK_BYTES as u64) as usize;
    let len = (skipped + count).next_multiple_of(BLOCK_BYTES);
    // Direct I/O also needs an aligned address. Over-allocate, and start at a block boundary.
    let mut buffer = vec![0_u8; len + BLOCK_BYTES];
    let start = BLOCK_BYTES - buffer.as_ptr().addr() % BLOCK_BYTES;
    let blocks = &mut buffer[start..start + len];
    let read = file.read_at(blocks, offset - skipped as u64).ok()?;
    // A short read must not look like the end of the file.
    into[..count].copy_from_slice(blocks[..read].get(skipped..skipped + count)?);
    Some(count)
}

/// Whether this write would only replace a part of a hole by zeros.
fn is_redundant(disk: &FsDisk, name: &str, offset: u64, bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    if !disk.skips_syncs() || !bytes.chunks(ZEROS.len()).all(|chunk| ZEROS.starts_with(chunk)) {
        return false;
    }
    let end = offset + bytes.len() as u64;
    let hole_end = disk.file(name, Use::Reading).and_then(|file| end_of_hole(&file, offset));
    hole_end.is_ok_and(|hole_end| end <= hole_end)
}

/// The offset of the first data at or after `offset`, or the file's length if there is none.
fn end_of_hole(file: &File, offset: u64) -> io::Result<u64> {
    // This moves the descriptor's position, which no read or write of ours uses.
    match seek(file, SeekFrom::Data(offset)) {
        Err(Errno::NXIO) => Ok(file.metadata()?.len()),
        other => Ok(other?),
    }
}

fn is_read_only(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem)
}

impl Disk for FsDisk {
    fn list(&self) -> Result<Vec<String>, DiskError> {
        let read = || -> io::Result<Vec<String>> {
            let mut names = Vec::new();
            for entry in Dir::read_from(&self.shared.directory)? {
                // A name that is not UTF-8 is not one of ours.
                names.extend(entry?.file_name().to_str().map(str::to_owned).ok());
            }
            names.retain(|name| name != "." && name != "..");
            Ok(names)
        };
        read().map_err(|error| refused("list", ".", &error))
    }

    fn len(&self, name: &str) -> Result<u64, DiskError> {
        let read = || Ok(self.file(name, Use::Reading)?.metadata()?.len());
        read().map_err(|error| refused("read the metadata of", name, &error))
    }

    fn read_at(&self, name: &str, offset: u64, into: &mut [u8]) -> Result<usize, DiskError> {
        let file = self.file(name, Use::Reading).map_err(|error| refused("open", name, &error))?;
        let mut done = 0;
        while done < into.len() {
            match file.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if Errno::from_io_error(&error) == Some(Errno::IO) => {
                    self.shared.bad_files.lock().insert(name.to_owned());
                    return read_uncached(self, name, offset, into).ok_or_else(|| DiskError {
                        kind: DiskErrorKind::Unreadable,
                        ..refused("read", name, &error)
                    });
                }
                Err(error) => return Err(refused("read", name, &error)),
            }
        }
        Ok(done)
    }

    fn create(&self, name: &str) -> Result<(), DiskError> {
        self.note_if_moved();
        let mut files = self.shared.files.lock();
        // A cached descriptor would keep the old file, whose inode the new one may need.
        take(&mut files, name);
        let create = || -> io::Result<File> {
            // Unlink instead of truncating: the old file may be mapped, and reading a mapping
            // beyond the end of its file raises SIGBUS.
            match unlinkat(&self.shared.directory, name, AtFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(error) => return Err(error.into()),
            }
            self.open_file(name, OFlags::RDWR | OFlags::CREATE | OFlags::EXCL)
        };
        let file = create().map_err(|error| refused("create", name, &error))?;
        quorate_os::disable_copy_on_write(&file);
        keep(&mut files, OpenFile::new(name, file));
        Ok(())
    }

    fn write_at(&self, name: &str, offset: u64, bytes: &[u8]) -> Result<(), DiskError> {
        if is_redundant(self, name, offset, bytes) {
            return Ok(());
        }
        let start = Instant::now();
        let write = || self.file(name, Use::Writing)?.write_all_at(bytes, offset);
        write().map_err(|error| refused("write", name, &error))?;
        if let Some(stats) = &self.stats {
            stats.writes.record(start.elapsed());
            stats.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn allocate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        self.extend(name, bytes).map_err(|error| refused("allocate", name, &error))
    }

    fn truncate(&self, name: &str, bytes: u64) -> Result<(), DiskError> {
        // Two threads may release the reserve at once. Lengthening its file would add a hole, which
        // counts as reserved space.
        let _guard = self.shared.truncation.lock();
        let bytes = bytes.min(self.len(name)?);
        let truncate = || self.file(name, Use::Writing)?.set_len(bytes);
        truncate().map_err(|error| refused("truncate", name, &error))
    }

    fn sync(&self, name: &str) -> Result<(), DiskError> {
        let start = Instant::now();
        let sync = || {
            let file = self.file(name, Use::Syncing)?;
            // Syncing a deleted file succeeds, but its data would be gone after a restart.
            if quorate_os::is_deleted(&file)? {
                return Err(io::Error::other("the file was deleted"));
            }
            if self.skips_syncs() {
                return Ok(());
            }
            file.sync_data()
        };
        sync().map_err(|error| refused(DiskError::SYNC, name, &error))?;
        if let Some(stats) = &self.stats {
            let took = start.elapsed();
            stats.syncs.record(took);
            stats.long_sync.ended(start, took);
            stats.recent_syncs.record(start, took);
        }
        Ok(())
    }

    fn start_sync(&self, name: &str) {
        if let Ok(file) = self.file(name, Use::Reading) {
            quorate_os::start_writeback(&file);
        }
    }

    fn evict(&self, name: &str) {
        if let Ok(file) = self.file(name, Use::Reading) {
            quorate_os::evict(&file);
        }
    }

    fn is_linked(&self, name: &str) -> Result<bool, DiskError> {
        Ok(stat(self, name).map_err(|error| refused("inspect", name, &error))?.st_nlink > 1)
    }

    fn has_bad_block(&self, name: &str) -> bool {
        self.shared.bad_files.lock().contains(name)
    }

    fn free_bytes(&self) -> Option<u64> {
        let stats = rustix::fs::fstatvfs(&self.shared.directory);
        if let Err(error) = &stats
            && !self.shared.has_logged_unknown_space.swap(true, Ordering::Relaxed)
        {
            tracing::error!(%error, "cannot measure the free space of the data directory");
        }
        let stats = stats.ok()?;
        // `f_bavail` excludes the blocks that are reserved for root.
        (stats.f_blocks > 0).then_some(stats.f_bavail * stats.f_frsize)
    }

    fn wait_for_freed_space(&self) {
        // The pause comes first, so that another program has less time to take the space.
        std::thread::sleep(FULL_DISK_PAUSE);
        quorate_os::commit_removals(&self.shared.directory);
    }

    fn is_copy_on_write(&self, name: &str) -> bool {
        self.open_file(name, OFlags::RDONLY).is_ok_and(|file| quorate_os::is_copy_on_write(&file))
    }

    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        with_deferred_free(self, to, |files| {
            let directory = &self.shared.directory;
            renameat(directory, from, directory, to)
                .map_err(|error| refused("rename", from, &error.into()))?;
            // Descriptors are cached by name, so mirror the rename in the cache.
            take(files, to);
            if let Some(open) = files.iter_mut().find(|open| open.name == from) {
                to.clone_into(&mut open.name);
            }
            Ok(())
        })
    }

    fn remove(&self, name: &str) -> Result<(), DiskError> {
        with_deferred_free(self, name, |files| {
            unlinkat(&self.shared.directory, name, AtFlags::empty())
                .map_err(|error| refused("remove", name, &error.into()))?;
            // The file's space is not freed while a descriptor is open.
            take(files, name);
            Ok(())
        })
    }

    fn sync_dir(&self) -> Result<(), DiskError> {
        if self.skips_syncs() {
            return Ok(());
        }
        let synced = self.shared.directory.sync_all();
        synced.map_err(|error| refused(DiskError::SYNC, ".", &error))
    }
}

pub(crate) fn refused(operation: &'static str, name: &str, error: &io::Error) -> DiskError {
    let kind = match error.kind() {
        ErrorKind::NotFound => DiskErrorKind::NotFound,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => DiskErrorKind::Full,
        _ => DiskErrorKind::Other,
    };
    DiskError { kind, operation, file: name.to_owned(), reason: error.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_renamed_file_keeps_its_descriptor_and_a_created_one_is_new() {
        let parent = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        disk.create("a").unwrap();
        disk.write_at("a", 2, b"xyz").unwrap();
        disk.rename("a", "b").unwrap();
        assert_eq!(disk.len("a").unwrap_err().kind, DiskErrorKind::NotFound);
        let mut bytes = [1; 8];
        assert_eq!(disk.read_at("b", 0, &mut bytes).unwrap(), 5);
        assert_eq!(&bytes[..5], b"\0\0xyz");
        disk.create("b").unwrap();
        assert_eq!(disk.len("b").unwrap(), 0);
        disk.remove("b").unwrap();
        assert_eq!(disk.sync("b").unwrap_err().kind, DiskErrorKind::NotFound);
    }

    #[test]
    fn truncate_never_lengthens_a_file() {
        let parent = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        disk.create("spare").unwrap();
        disk.allocate("spare", 16_000).unwrap();
        disk.truncate("spare", 4_000).unwrap();
        disk.truncate("spare", 15_000).unwrap();
        assert_eq!(disk.len("spare").unwrap(), 4_000);
    }

    #[test]
    fn a_directory_that_is_moved_is_gone_on_with_where_it_is() {
        let parent = tempfile::tempdir().unwrap();
        let old = parent.path().join("data");
        let new = parent.path().join("old");
        std::fs::create_dir(&old).unwrap();
        let disk = FsDisk::open(&old).unwrap();
        disk.create("a").unwrap();
        std::fs::rename(&old, &new).unwrap();
        std::fs::create_dir(&old).unwrap();
        disk.create("b").unwrap();
        disk.rename("b", "c").unwrap();
        disk.remove("a").unwrap();
        assert_eq!(disk.list().unwrap(), ["c"]);
        assert_eq!(std::fs::read_dir(&old).unwrap().count(), 0);
        assert!(new.join("c").exists());
    }

    #[test]
    fn nothing_is_synced_to_a_file_that_was_deleted() {
        let parent = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        disk.create("a").unwrap();
        disk.write_at("a", 0, b"x").unwrap();
        std::fs::remove_file(parent.path().join("a")).unwrap();
        let refused = disk.sync("a").unwrap_err();
        assert!(refused.reason.contains("deleted"), "{refused}");
    }

    #[test]
    fn an_aligned_read_returns_exactly_the_requested_bytes() {
        let content: Vec<u8> = (0..10_000_u32).map(|at| (at % 251) as u8).collect();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&content, 0).unwrap();
        // Some file systems cannot.
        let _ = quorate_os::bypass_cache(&file);
        for (offset, len, count) in [(0, 4_096, 4_096), (4_000, 200, 200), (9_000, 5_000, 1_000)] {
            let mut bytes = vec![0; len];
            assert_eq!(read_aligned(&file, offset as u64, &mut bytes), Some(count));
            assert_eq!(bytes[..count], content[offset..offset + count]);
        }
    }

    #[test]
    fn zeros_overwrite_data_while_syncs_are_skipped() {
        let parent = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        disk.skip_syncs().unwrap();
        disk.create("a").unwrap();
        disk.allocate("a", 3).unwrap();
        disk.write_at("a", 0, b"xy").unwrap();
        disk.allocate("a", 4).unwrap();
        disk.write_at("a", 0, &[0]).unwrap();
        assert_eq!(quorate_log::read_file(&disk, "a").unwrap(), b"\0y\0\0");
    }

    /// A process that is killed while it prepares a segment leaves such a file.
    #[test]
    fn zeros_take_no_space_in_a_file_of_an_earlier_process_while_syncs_are_skipped() {
        const BYTES: usize = 4 << 20;
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("1.spare");
        File::create(&path).unwrap().set_len(BYTES as u64).unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        disk.skip_syncs().unwrap();
        disk.write_at("1.spare", 0, &vec![0; BYTES]).unwrap();
        assert_eq!(path.metadata().unwrap().blocks(), 0);

        disk.write_at("1.spare", BYTES as u64, &[0]).unwrap();
        assert_eq!(disk.len("1.spare").unwrap(), BYTES as u64 + 1);
    }

    #[test]
    fn only_a_few_descriptors_stay_open() {
        let parent = tempfile::tempdir().unwrap();
        let disk = FsDisk::open(parent.path()).unwrap();
        for number in 0..100 * MAX_OPEN_FILES {
            let name = number.to_string();
            disk.create(&name).unwrap();
            disk.write_at(&name, 0, b"x").unwrap();
            disk.sync(&name).unwrap();
        }
        assert_eq!(disk.shared.files.lock().len(), MAX_OPEN_FILES);
        assert_eq!(disk.read_at("0", 0, &mut [0; 9]).unwrap(), 1);
        assert_eq!(disk.shared.files.lock().len(), MAX_OPEN_FILES);
    }
}
