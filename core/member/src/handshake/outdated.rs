//! Markers that keep a server from running with an outdated directory, or with an empty one.
//!
//! Each start counts. So a supervisor that restarts a refused copy would make it catch up with the
//! recorded number of starts, and it could then form a quorum without the entries that it lacks.

use quorate_log::{Disk, LogError, create_marker, file_exists};

/// An empty file that exists if the cluster has refused the directory for good.
pub const OUTDATED_MARKER: &str = "outdated";

/// An empty file that exists from when the operator moves a member aside until another one starts.
pub const MOVED_MARKER: &str = "moved-aside";

/// Whether the server must not help to create a cluster: that would hide the data which it has had.
///
/// # Errors
/// Those of the disk.
pub fn is_moved_aside(disk: &impl Disk) -> Result<bool, LogError> {
    Ok(file_exists(disk, MOVED_MARKER)?)
}

/// Sets [`is_moved_aside`] durably.
///
/// # Errors
/// Those of the disk.
pub fn set_moved_aside(disk: &impl Disk, is_set: bool) -> Result<(), LogError> {
    set_marker(disk, MOVED_MARKER, is_set)
}

pub(super) fn set_marker(disk: &impl Disk, name: &str, is_set: bool) -> Result<(), LogError> {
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
