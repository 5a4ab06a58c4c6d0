//! The implementation for Unix systems other than Linux.

use std::ffi::OsStr;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, Dir, Mode, OFlags, fchmod, fstat, openat, statat};
use rustix::process::{Resource, Signal, getpid, getppid, getrlimit, kill_process};
use rustix::time::{ClockId, clock_gettime};

use crate::shared::{Usage, extend_with_zeros, set_open_file_limit};

/// A limit of open files that every version of macOS accepts (`OPEN_MAX`).
const OPEN_MAX: u64 = 10_240;
const PARENT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Allocates disk space for a file, by extending it with zeros to at least `len` bytes.
///
/// # Errors
/// If the disk is full or fails.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    extend_with_zeros(file, len)
}

/// Fails: there is no portable way to bypass the page cache.
///
/// # Errors
/// Always.
pub fn bypass_cache(_: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Fails: there is no portable way to load the pages of a mapping without the risk of SIGBUS.
///
/// # Errors
/// Always.
pub fn populate_mapping(_: *const u8, _: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Whether an open file has no name any more.
///
/// # Errors
/// If its metadata cannot be read.
pub fn is_deleted(file: &File) -> io::Result<bool> {
    Ok(file.metadata()?.nlink() == 0)
}

/// Calls `work` with a path of a few bytes that leads to `directory`: a temporary link.
///
/// # Errors
/// Those of `work`, and if `/tmp` is not writable.
pub fn with_short_path<T>(
    directory: &Path,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let link = format!("/tmp/quorate-{:x}", u128::from_le_bytes(crate::random()));
    std::os::unix::fs::symlink(std::path::absolute(directory)?, &link)?;
    let result = work(Path::new(&link));
    fs::remove_file(link).and(result)
}

/// The current path of an open directory, even if it was moved. Its parents must be readable.
pub fn directory_path(directory: &File) -> Option<PathBuf> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC;
    let parent = File::from(openat(directory, "..", flags, Mode::empty()).ok()?);
    let directory_stat = fstat(directory).ok()?;
    let is_same_directory = |name: &OsStr| {
        let entry = statat(&parent, name, AtFlags::SYMLINK_NOFOLLOW);
        entry.is_ok_and(|entry| {
            (entry.st_dev, entry.st_ino) == (directory_stat.st_dev, directory_stat.st_ino)
        })
    };
    // Only the root is its own parent.
    if is_same_directory(OsStr::new(".")) {
        return Some("/".into());
    }
    let entries = Dir::read_from(&parent).ok()?.map_while(Result::ok);
    let mut names = entries.map(|entry| OsStr::from_bytes(entry.file_name().to_bytes()).to_owned());
    let name = names.find(|name| is_same_directory(name))?;
    Some(directory_path(&parent)?.join(name))
}

/// Returns `None`: it is unknown which files this process has mapped.
pub fn is_mapped(_: &Path) -> Option<bool> {
    None
}

/// Raises the limit of open files as far as the system allows.
///
/// # Errors
/// If the system refuses.
pub fn raise_open_file_limit() -> io::Result<()> {
    let limit = getrlimit(Resource::Nofile);
    // macOS reports no hard limit, but may refuse a soft limit above the kernel's.
    set_open_file_limit(limit.maximum).or_else(|error| match limit.current {
        Some(current) if current < OPEN_MAX => set_open_file_limit(Some(OPEN_MAX)),
        _ => Err(error),
    })
}

/// The memory of the machine, in bytes; `u64::MAX` if it is unknown.
pub fn memory_limit_bytes() -> u64 {
    #[allow(unsafe_code)]
    // SAFETY: It only returns a number.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    u64::try_from(pages).map_or(u64::MAX, |pages| pages * rustix::param::page_size() as u64)
}

/// Returns `None`: the physical memory of this process is unknown.
pub fn anonymous_bytes() -> Option<u64> {
    None
}

/// The open files and the CPU time of this process.
pub fn usage() -> Usage {
    let cpu = Duration::try_from(clock_gettime(ClockId::ProcessCPUTime));
    Usage {
        open_files: fs::read_dir("/dev/fd").map(Iterator::count).ok(),
        cpu_seconds: cpu.ok().map(|cpu| cpu.as_secs_f64()),
        ..Usage::default()
    }
}

/// Returns `false`: there are no transparent huge pages to enable or disable.
pub fn set_huge_pages(_: bool) -> bool {
    false
}

/// Starts a thread that sends SIGTERM to this process when its parent has exited.
///
/// # Errors
/// If the thread cannot be started.
pub fn terminate_with_parent() -> io::Result<()> {
    let parent = getppid();
    std::thread::Builder::new().spawn(move || {
        while getppid() == parent {
            std::thread::sleep(PARENT_POLL_INTERVAL);
        }
        kill_process(getpid(), Signal::TERM)
    })?;
    Ok(())
}

/// Takes a lock that all users of this machine share; `None` if it is taken. Child processes
/// inherit the descriptor, and the lock ends when all copies are closed. An empty file remains.
///
/// # Errors
/// If the name is too long, or the system refuses.
pub fn try_machine_lock(name: &str) -> io::Result<Option<OwnedFd>> {
    // On macOS, each user has another $TMPDIR.
    let name = name.replace('%', "%25").replace('/', "%2F");
    let path = format!("/tmp/{name}.lock");
    // Another user may have put a link or a pipe there.
    let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK;
    let mode = Mode::RUSR | Mode::RGRP | Mode::ROTH;
    let file = match rustix::fs::open(&path, flags | OFlags::CREATE | OFlags::EXCL, mode) {
        // The umask must not keep other users from opening it.
        Ok(file) => fchmod(&file, mode).map(|()| file),
        Err(rustix::io::Errno::EXIST) => rustix::fs::open(&path, flags, mode),
        Err(error) => Err(error),
    };
    let file = File::from(file?);
    match file.try_lock() {
        Ok(()) => Ok(Some(file.into())),
        Err(TryLockError::WouldBlock) => Ok(None),
        Err(TryLockError::Error(error)) => Err(error),
    }
}

/// Parses the path of a Unix socket. Abstract names exist only on Linux.
///
/// # Errors
/// If it is too long.
pub fn socket_address(text: &OsStr) -> io::Result<SocketAddr> {
    SocketAddr::from_pathname(text)
}

/// A monotonic clock. On macOS it also runs while the machine sleeps, unlike `std::time::Instant`.
pub fn uptime() -> Duration {
    clock_gettime(ClockId::Monotonic).try_into().unwrap_or_default()
}

/// Returns `None`: the number of connections that wait to be accepted is unknown.
pub fn backlog_len(_listener: BorrowedFd<'_>) -> Option<u32> {
    None
}

/// Does nothing: the next sync writes everything.
pub fn start_writeback(_file: &File) {}

/// Does nothing: the pages stay cached.
pub fn evict(_file: &File) {}

/// Does nothing: only btrfs has such a setting.
pub fn disable_copy_on_write(_file: &File) {}

/// Assumes the worst, because APFS and ZFS never overwrite shared blocks in place.
pub fn is_copy_on_write(_file: &File) -> bool {
    true
}

/// Does nothing: the file system frees the space of removed files in its own time.
pub fn commit_removals(_directory: &File) {}
