//! Makes the refusal of an outdated data directory last.
//!
//! Each start counts. So a supervisor that restarts a refused copy would make it catch up with the
//! recorded number of starts, and it could then form a quorum without the entries that it lacks.

use quorate_log::{Disk, Identity, LogError, create_marker, file_exists};
use quorate_planted::planted;
use quorate_store::Store;

use super::hello::storage_id;

/// An empty file that exists if the cluster has refused the directory for good.
pub const OUTDATED_MARKER: &str = "outdated";

/// Marks the directory of a member that its cluster has refused, unless that has removed it.
///
/// A directory that its own state does not record is left alone. It may be a restored one, which a
/// cluster has refused that the operator is about to stop.
///
/// # Errors
/// Those of the disk.
pub fn mark_outdated(disk: &impl Disk, store: &Store) -> Result<(), LogError> {
    let is_recorded = Identity::load(disk)?.is_some_and(|identity| {
        let own = store.members().get(&identity.member);
        own.is_some_and(|own| own.storage.directory == storage_id(&identity).directory)
    });
    if is_recorded && !planted!(ForgetsRefusal) {
        mark_removed(disk)?;
    }
    Ok(())
}

/// Marks the directory of a removed member that has `--join`. After a restart, it would otherwise
/// be treated as a survivor, whose stale state is served, and may be recovered.
///
/// # Errors
/// Those of the disk.
pub fn mark_removed(disk: &impl Disk) -> Result<(), LogError> {
    if !is_outdated(disk)? {
        create_marker(disk, OUTDATED_MARKER)?;
    }
    Ok(())
}

/// Whether the directory is marked. Its member must then not run.
///
/// # Errors
/// Those of the disk.
pub fn is_outdated(disk: &impl Disk) -> Result<bool, LogError> {
    Ok(file_exists(disk, OUTDATED_MARKER)?)
}
