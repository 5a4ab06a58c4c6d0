//! Messages on standard error that never block the program.

use std::io::{Write as _, stderr};

use quorate_proto::text::escape;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

/// Writes a line to standard error as `eprintln!` does, but see [`note()`].
#[macro_export]
macro_rules! note {
    ($($text:tt)*) => { $crate::cli::note(format_args!($($text)*)) };
}

/// Writes a line to standard error, or drops it if that would block or fail: a program that keeps a
/// lease alive must neither wait for a full pipe nor exit because of a closed one.
///
/// Control characters are escaped, including newlines (PRINT-1).
pub fn note(line: std::fmt::Arguments<'_>) {
    let stderr = stderr();
    let mut descriptors = [PollFd::new(&stderr, PollFlags::OUT)];
    if poll(&mut descriptors, Some(&Timespec::default())) == Ok(1) {
        let _ = stderr.lock().write_all((escape(line) + "\n").as_bytes());
    }
}
