//! The implementation for Linux.

mod memory;
mod usage;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd as _, BorrowedFd, OwnedFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

use rustix::fs::{
    AtFlags, FallocateFlags, IFlags, OFlags, StatxFlags, fallocate, fcntl_setfl, fstatfs,
    ioctl_getflags, ioctl_setflags, statx,
};
use rustix::io::Errno;
use rustix::process::{Resource, Signal, getrlimit, set_parent_process_death_signal};
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

use crate::shared::{extend_with_zeros, set_open_file_limit};

pub use memory::memory_limit_bytes;
pub use usage::{anonymous_bytes, usage};

const BTRFS: u32 = 0x9123_683e;
/// The magic numbers of btrfs, ZFS and bcachefs.
const COPY_ON_WRITE_FILE_SYSTEMS: [u32; 3] = [BTRFS, 0x2fc1_2fc1, 0xca45_1a4e];

/// Allocates disk space for a file, and extends it with zeros to at least `len` bytes.
///
/// # Errors
/// If the disk is full or fails.
pub fn allocate(file: &File, len: u64) -> io::Result<()> {
    if len == 0 {
        return Ok(());
    }
    match fallocate(file, FallocateFlags::empty(), 0, len) {
        // XFS asks for free space even if the file has all its blocks.
        Err(Errno::NOSPC | Errno::DQUOT) if is_allocated(file, len)? => Ok(()),
        Err(Errno::OPNOTSUPP) => extend_with_zeros(file, len),
        other => Ok(other?),
    }
}

fn is_allocated(file: &File, len: u64) -> io::Result<bool> {
    let metadata = file.metadata()?;
    Ok(metadata.len() >= len && metadata.blocks() * 512 >= metadata.len())
}

/// Makes reads of a file bypass the page cache. Their offsets, lengths and buffers must then be
/// aligned to the disk's blocks.
///
/// # Errors
/// If the file system does not support that.
pub fn bypass_cache(file: &File) -> io::Result<()> {
    Ok(fcntl_setfl(file, OFlags::DIRECT)?)
}

/// Loads the pages of a part of a mapping. Unlike reading them, this never causes SIGBUS.
///
/// # Errors
/// If they cannot be loaded, or before Linux 5.14.
pub fn populate_mapping(address: *const u8, len: usize) -> io::Result<()> {
    let padding = address.addr() % rustix::param::page_size();
    let start = address.wrapping_sub(padding).cast_mut();
    #[allow(unsafe_code)]
    // SAFETY: This advice changes no memory, and fails if the range is not mapped.
    let status = unsafe { libc::madvise(start.cast(), padding + len, libc::MADV_POPULATE_READ) };
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Starts writing a file's dirty pages to the disk. The next sync reports any error.
pub fn start_writeback(file: &File) {
    #[allow(unsafe_code)]
    // SAFETY: It accesses no memory of this process.
    let _ = unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Asks the system to drop a file's clean pages from the page cache.
pub fn evict(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
}

/// Makes btrfs overwrite an empty file in place, as `chattr +C` does. The file then has neither
/// checksums nor compression. A failure is ignored: [`is_copy_on_write`] reports the outcome.
pub fn disable_copy_on_write(file: &File) {
    if is_on(file, &[BTRFS])
        && let Ok(flags) = ioctl_getflags(file)
    {
        let _ = ioctl_setflags(file, (flags - IFlags::COMPRESSED) | IFlags::NOCOW);
    }
}

/// Whether overwriting a part of a file may take free space: on btrfs, ZFS and bcachefs, unless
/// that is disabled for the file, or if it shares blocks with a copy or a snapshot.
pub fn is_copy_on_write(file: &File) -> bool {
    /// `struct fiemap`, and its extents as words, of which the eleventh has the flags.
    #[repr(C)]
    struct Map {
        range: [u64; 2],
        counts: [u32; 4],
        extents: [[u32; 14]; 1024],
    }
    const FS_IOC_FIEMAP: u32 = 0xc020_660b;
    const FIEMAP_EXTENT_SHARED: u32 = 0x2000;

    let is_disabled = ioctl_getflags(file).is_ok_and(|flags| flags.contains(IFlags::NOCOW));
    if is_on(file, &COPY_ON_WRITE_FILE_SYSTEMS) && !is_disabled {
        return true;
    }
    let mut map = Map { range: [0, u64::MAX], counts: [0, 0, 1024, 0], extents: [[0; 14]; 1024] };
    #[allow(unsafe_code)]
    // SAFETY: The kernel writes only the header, and at most as many extents as that announces.
    let status = unsafe { libc::ioctl(file.as_raw_fd(), FS_IOC_FIEMAP as _, &raw mut map) };
    status == 0 && map.extents.iter().any(|extent| extent[10] & FIEMAP_EXTENT_SHARED != 0)
}

/// Frees the space of removed files now. A copy-on-write file system would do that only at its next
/// commit, which syncing the directory does not cause.
pub fn commit_removals(directory: &File) {
    if is_on(directory, &COPY_ON_WRITE_FILE_SYSTEMS) {
        // The sync of each file still reports its own write errors.
        let _ = rustix::fs::syncfs(directory);
    }
}

fn is_on(file: &File, file_systems: &[u32]) -> bool {
    fstatfs(file).is_ok_and(|stats| file_systems.contains(&(stats.f_type as u32)))
}

/// Whether an open file has no name any more.
///
/// # Errors
/// If its metadata cannot be read.
pub fn is_deleted(file: &File) -> io::Result<bool> {
    // Do not query the times: since Linux 6.13, the next write would then update the inode.
    match statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::NLINK) {
        // Older seccomp filters answer with EPERM.
        Err(Errno::NOSYS | Errno::PERM) => Ok(file.metadata()?.nlink() == 0),
        status => Ok(status?.stx_nlink == 0),
    }
}

/// The current path of an open directory, even if it was moved.
pub fn directory_path(directory: &File) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())).ok()
}

/// Whether this process has mapped the file at an absolute path; `None` if that is unknown.
pub fn is_mapped(path: &Path) -> Option<bool> {
    let maps = fs::read_to_string("/proc/self/maps").ok()?;
    Some(maps.contains(path.to_str()?))
}

/// Raises the limit of open files as far as the system allows.
///
/// # Errors
/// If the system refuses.
pub fn raise_open_file_limit() -> io::Result<()> {
    set_open_file_limit(getrlimit(Resource::Nofile).maximum)
}

/// Enables or disables transparent huge pages for this process. Returns whether that changed.
pub fn set_huge_pages(is_enabled: bool) -> bool {
    transparent_huge_pages_are_disabled() == Ok(is_enabled)
        && disable_transparent_huge_pages(!is_enabled).is_ok()
}

/// Arranges that this process receives SIGTERM when its parent exits.
///
/// # Errors
/// If the system refuses.
pub fn terminate_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
}

/// Takes a lock that all users of this machine share; `None` if it is taken. Child processes
/// inherit the descriptor, and the lock ends when all copies are closed.
///
/// # Errors
/// If the name is too long, or the system refuses.
pub fn try_machine_lock(name: &str) -> io::Result<Option<OwnedFd>> {
    match UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
        // Unlike the original, the copy is not closed on exec.
        socket => Ok(Some(rustix::io::dup(socket?)?)),
    }
}

/// Calls `work` with a path of a few bytes that leads to `directory`.
///
/// # Errors
/// Those of `work`, and if the directory cannot be opened.
pub fn with_short_path<T>(
    directory: &Path,
    work: impl FnOnce(&Path) -> io::Result<T>,
) -> io::Result<T> {
    let directory = File::open(directory)?;
    work(Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())))
}

/// Parses the address of a Unix socket as systemd writes it: a path, or `@` and an abstract name.
///
/// # Errors
/// If it is too long.
pub fn socket_address(text: &OsStr) -> io::Result<SocketAddr> {
    match text.as_encoded_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(text),
    }
}

/// A monotonic clock that also runs while the machine sleeps, unlike `std::time::Instant`.
pub fn uptime() -> std::time::Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
    time.try_into().unwrap_or_default()
}

/// The number of connections that wait to be accepted; `None` unless this is a TCP listener.
pub fn backlog_len(listener: BorrowedFd<'_>) -> Option<u32> {
    // For a listener, Linux reports it in this field. It fills a short buffer as far as it reaches.
    const FIELD: usize = std::mem::offset_of!(libc::tcp_info, tcpi_unacked) / size_of::<u32>();
    let mut info = [0_u32; FIELD + 1];
    let mut len = size_of_val(&info) as libc::socklen_t;
    let socket = listener.as_raw_fd();
    let buffer = info.as_mut_ptr().cast();
    #[allow(unsafe_code)]
    // SAFETY: It writes at most `len` bytes to `info`, and their number to `len`.
    let status = unsafe {
        libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, buffer, &raw mut len)
    };
    (status == 0).then_some(info[FIELD])
}
