//! Continuous backups: full copies of the state, and the log entries between them, as objects in a
//! directory or an object store.
//!
//! [`write_backup`] writes a backup, through the trait [`Host`]; start reading at `writer.rs`.
//! [`restore()`] and [`verify()`] read one through the trait [`ObjectStore`], and block. This crate
//! has no clocks, files, sockets or threads: `quorate_backup_io` has the real object stores,
//! `quorate_node::backup` is the real host, and the simulator replaces both.
//!
//! BACKUP-1: an object that is incomplete, modified or renamed is refused.
//! BACKUP-2: a full copy is listed only after a trial restore has decoded all of it, and
//!     returned the digest of the copied state.
//! BACKUP-3: a restore returns the keys of exactly the requested moment, or fails. The end of the
//!     backup is not before the last upload that the folder's record or an end marker names.
//! BACKUP-4: only one cluster writes to a repository, which is the folder of one timeline in a
//!     location.
//! BACKUP-5: expiry keeps everything that is needed to restore a moment within the retention
//!     period.
//! BACKUP-6: no decision rests on a single reading of a wall clock.
//! BACKUP-7: a process encrypts all objects with the same key.
//! BACKUP-15: a member neither changes a backup in an older format, nor is stopped by one. It
//!     begins its own timeline beside that.
//!
//! Format: docs/formats/backup.md. Source: docs/decisions/014-backups.md.

mod ancestors;
mod backlog;
mod catalog;
mod clocks;
mod config;
mod copy;
mod delegation;
mod end_marker;
mod error;
mod expiry;
mod gaps;
mod heartbeat;
mod host;
mod job;
mod kept_past;
mod key;
mod limits;
mod listing;
mod location_use;
mod log;
mod object;
mod observer;
mod periods;
mod point;
mod prefix;
mod proof;
mod quick_check;
mod record;
mod repository;
mod restore;
mod resume;
mod scan;
mod schedule;
mod search;
mod selection;
mod session;
mod sizes;
mod status;
mod survey;
mod takeover;
mod target;
mod timelines;
mod upload;
mod verify;
mod window;
mod writer;

pub use ancestors::position_of_revision;
pub use backlog::Backlog;
pub use catalog::{Catalog, FullCopy, LogChunk};
pub use config::{PROOF_DELAY, QUICK_CHECK_INTERVAL, QUIET_PERIOD, WriterConfig};
pub use copy::CopyUpload;
pub use error::{BackupError, EARLIER_LOCATION_ADVICE};
pub use expiry::Expiry;
pub use gaps::{Gap, GapId};
pub use host::{Event, Host, LocationUse, MemberRole, MemberView, Work};
pub use job::BackupJob;
pub use key::KeyFile;
pub use limits::{MAX_TIMELINES, PAGE_NAMES, SizeLimit, is_plausible_name};
pub use log::{LogEntries, Trailer};
pub use object::{AsyncStore, FOLDERS, ObjectStore, Request, Response, StoreResult};
pub use observer::Download;
pub use periods::{Period, describe_history};
pub use point::Point;
pub use prefix::{prefix_of, timeline_of};
pub use proof::{Evidence, Extent, ReplayEnd, UnknownTime, check_past, revision_at};
pub use quorate_store::UnixMs;
pub use record::Record;
pub use repository::{Repository, run_blocking};
pub use restore::{Restored, replay, restore, restore_keys};
pub use status::{Progress, WriterStatus};
pub use survey::restore_index;
pub use target::{RecoveryTarget, rfc3339};
pub use timelines::{Folder, Timelines};
pub use verify::{Verified, verify};
pub use writer::write_backup;

/// The format version in each object. It covers the names and the contents of all of them.
pub const FORMAT: u8 = 4;

#[cfg(test)]
mod tests;
