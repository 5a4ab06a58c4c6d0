//! The marker that keeps a server from running with an outdated directory.
//!
//! Each start counts. So a supervisor that restarts a refused copy would make it catch up with the
//! recorded number of starts, and it could then form a quorum without the entries that it lacks.

use quorate_log::{Disk, LogError, create_marker, file_exists};

/// An empty file that exists if the cluster has refused the directory for good.
pub const OUTDATED_MARKER: &str = "outdated";

pub(crate) fn set_marker(disk: &impl Disk, name: &str, is_set: bool) -> Result<(), LogError> {
    match (is_set, file_exists(disk, name)?) {
        (true, false) => create_marker(disk, name)?,
        (false, true) => disk.remove(name).and_then(|()| disk.sync_dir())?,
        (true, true) | (false, false) => {}
    }
    Ok(())
}

/// Marks the directory: see [`super::Handshake::is_refused_for_good`].
///
/// # Errors
/// Those of the disk.
pub fn mark_outdated(disk: &impl Disk) -> Result<(), LogError> {
    set_marker(disk, OUTDATED_MARKER, true)
}

/// Whether the directory is marked. Its member must then not run.
///
/// # Errors
/// Those of the disk.
pub fn is_outdated(disk: &impl Disk) -> Result<bool, LogError> {
    Ok(file_exists(disk, OUTDATED_MARKER)?)
}
