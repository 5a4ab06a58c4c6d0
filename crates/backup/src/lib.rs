//! Continuous backups in a directory or an object store: full copies of the state, and the log entries between them.
//!
//! Defines the objects, and restores a state from them. `quorate_node::backup` decides when they are written. All calls
//! block, and must not be made from an async task.
//!
//! BACKUP-1: an object that is incomplete, modified or renamed is refused.
//! BACKUP-2: a full copy is listed only after a trial restore has returned the state that was copied.
//! BACKUP-3: a restore returns the keys of exactly the requested moment, or fails. A time after the end of the backup
//!     means its end, because an idle cluster uploads nothing.
//! BACKUP-4: only one cluster writes to a repository.
//! BACKUP-5: expiry keeps everything that is needed to restore a moment within the retention period.
//! BACKUP-6: no decision rests on a single reading of a wall clock.
//! BACKUP-7: a process encrypts all objects with the same key.
//!
//! Format: docs/formats/backup.md. Source: docs/decisions/014-backups.md.

mod catalog;
mod copy;
mod envelope;
mod error;
mod log;
mod owner;
mod provider;
mod repository;
mod restore;
mod search;
mod secrets;
mod target;
mod timeline;
mod verify;

pub use catalog::{Catalog, FullCopy, LogChunk, Point};
pub use copy::CopyUpload;
pub use envelope::KeyFile;
pub use error::BackupError;
pub use log::LogEntries;
pub use owner::{ConditionalWrites, Owner};
pub use repository::{Location, Repository};
pub use restore::{Restored, restore};
pub use target::RecoveryTarget;
pub use verify::{Verified, verify};

/// Approximate size of an object, in bytes. One with a single long value is larger.
pub const OBJECT_BYTES: usize = 4 << 20;

#[cfg(test)]
mod tests;
