//! Decides at which starts `--force-new-cluster` begins a rescue.
//!
//! FORCE-1: of consecutive starts with the flag, none acts after one has succeeded. Otherwise a
//!     forgotten flag would leave the members that were added since.

use quorate_log::{Disk, LogError, file_exists};
use quorate_planted::planted;

use super::outdated::set_marker;

/// An empty file that exists if the directory's member last started with the flag.
pub const FORCE_MARKER: &str = "forced";

/// Whether the flag acts on a directory that has data.
///
/// # Errors
/// Those of the disk.
pub fn is_force_armed(disk: &impl Disk) -> Result<bool, LogError> {
    let has_acted = file_exists(disk, FORCE_MARKER)?;
    if planted!(ForcesAtEveryStart) {
        return Ok(true);
    }
    Ok(!has_acted)
}

/// Records whether a member starts with the flag. A rescue does so in the directory that it writes.
///
/// # Errors
/// Those of the disk.
pub fn record_force_flag(disk: &impl Disk, is_set: bool) -> Result<(), LogError> {
    set_marker(disk, FORCE_MARKER, is_set)
}
