//! CPU time of processes and threads, from the kernel's nanosecond clocks.

use std::io;
use std::time::Duration;

use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

/// User and system time of all threads of a process, including those that have exited.
///
/// # Errors
/// If the process does not exist.
pub fn of_process(pid: u32) -> io::Result<Duration> {
    let pid = i32::try_from(pid).map_err(io::Error::other)?;
    Ok(clock_getcpuclockid(Pid::from_raw(pid))?.now()?.into())
}

/// User and system time of the main thread of a process.
///
/// # Errors
/// If the process does not exist.
pub fn of_main_thread(pid: u32) -> io::Result<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{pid}/schedstat"))?;
    let nanos = text.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Ok(Duration::from_nanos(nanos.ok_or(io::ErrorKind::InvalidData)?))
}

pub(crate) fn of_this_thread() -> io::Result<Duration> {
    Ok(ClockId::CLOCK_THREAD_CPUTIME_ID.now()?.into())
}

#[cfg(test)]
mod tests {
    use super::{of_main_thread, of_process, of_this_thread};

    #[test]
    fn process_cpu_time_includes_thread_cpu_time() {
        let thread = of_this_thread().expect("a thread has a clock");
        let main = of_main_thread(std::process::id()).expect("a process has a main thread");
        let process = of_process(std::process::id()).expect("a process has a clock");
        assert!(process >= thread + main && !process.is_zero());
        // Larger than any process id on Linux.
        assert!(of_process(4_194_305).is_err());
    }
}
