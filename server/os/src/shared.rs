//! Code that `linux` and `portable` both use.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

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

/// The CPU time that this thread has used. It costs a system call.
pub fn thread_cpu_time() -> std::time::Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.try_into().unwrap_or_default()
}
