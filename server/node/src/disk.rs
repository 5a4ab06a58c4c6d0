//! The data directory on a real disk: files, the thread that writes the log, and mapped segments
//! for readers.
//!
//! Owns system calls, threads and the directory's lock. `quorate_log` defines the format of the
//! files, and `quorate_member` decides when to write them.

mod files;
mod fs;
mod load;
mod lock;
mod log_thread;
mod no_fsync;
mod residency;
mod segments;
mod sigbus;

pub use crate::metrics::WriteStats;
pub use files::ReserveOptions;
pub use fs::FsDisk;
pub(crate) use fs::{UNSYNCED_MARKER, is_out_of_inodes, refused};
pub(crate) use load::spawn_load;
pub use lock::{DirLock, LOCK_FILE, LockError};
pub use log_thread::{LogQueue, LogThread};
pub(crate) use no_fsync::stays_alone;
pub use quorate_log::Disk;
pub use segments::{Fetched, Reader, Segments};
