//! Code that `linux` and `portable` both use.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// The resources that this process uses. A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Number of open file descriptors.
    pub open_files: Option<usize>,
    /// Physical memory, including mapped files.
    pub resident_bytes: Option<u64>,
    /// Size of the address space.
    pub virtual_bytes: Option<u64>,
    /// CPU time of all threads, in the program and in the kernel.
    pub cpu_seconds: Option<f64>,
    /// When the process started, in seconds since 1970.
    pub start_seconds: Option<f64>,
}

/// Makes the name of a new file or directory durable, with those of its parents, which may be new
/// too. Stops at a mount point, and at a directory that this process may not read.
///
/// # Errors
/// If the disk fails.
pub fn sync_parents(path: &Path) -> io::Result<()> {
    let mut path = Path::new(".").join(path.parent().unwrap_or(path));
    let mut child: Option<(u64, u64)> = None;
    loop {
        let directory = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Ok(()),
            directory => directory?,
        };
        let metadata = directory.metadata()?;
        let device = metadata.dev();
        let inode = metadata.ino();
        // Another device means a mount point, and only the root is its own parent.
        if let Some((child_device, child_inode)) = child
            && (child_device != device || child_inode == inode)
        {
            return Ok(());
        }
        child = Some((device, inode));
        directory.sync_all()?;
        path.push("..");
    }
}

/// The user whose rights this process has.
pub fn effective_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Whether this process ignores the signal with this number, as it does SIGHUP under `nohup`.
#[allow(unsafe_code)]
pub fn ignores_signal(number: i32) -> bool {
    // SAFETY: All zeros are a valid `sigaction`, and the call only writes to it.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(number, std::ptr::null(), &raw mut action) == 0
            && action.sa_sigaction == libc::SIG_IGN
    }
}

/// Gives all threads the rights of this user and group, without further groups. A process that root
/// has started can change them again.
///
/// # Errors
/// If the system refuses.
pub fn set_effective_user(user: u32, group: u32) -> io::Result<()> {
    #[allow(unsafe_code)]
    // SAFETY: They take only numbers, and an empty list.
    let is_set = unsafe {
        // Only root may change the groups.
        libc::seteuid(0) == 0
            && libc::setgroups(0, std::ptr::null()) == 0
            && libc::setegid(group) == 0
            && libc::seteuid(user) == 0
    };
    if is_set { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Appends zeros until the file has at least `len` bytes.
pub(crate) fn extend_with_zeros(file: &File, len: u64) -> io::Result<()> {
    let zeros = [0; 1 << 16];
    let mut offset = file.metadata()?.len();
    while offset < len {
        let count = (len - offset).min(zeros.len() as u64);
        file.write_all_at(&zeros[..count as usize], offset)?;
        offset += count;
    }
    Ok(())
}

/// Sets the soft limit of open files; `None` for no limit.
pub(crate) fn set_open_file_limit(current: Option<u64>) -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current, maximum })?)
}
