//! Waits for a running cluster to show its backup complete up to a recent time.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_backup::{
    BackupError, Catalog, PROOF_DELAY, RecoveryTarget, Repository, UnixMs, check_past,
};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Refuses a target in the future. If it is a time within the last few seconds, waits for the
/// timeline `repository` to reach it, and updates its `catalog`. Blocks.
///
/// # Errors
/// [`BackupError::UnknownTime`], and those of the store.
pub fn await_target(
    repository: &Repository,
    catalog: &mut Catalog,
    target: RecoveryTarget,
) -> Result<(), BackupError> {
    let RecoveryTarget::Time(time) = target else { return Ok(()) };
    // This machine's clock may be behind.
    check_past(time, wall_clock().max(catalog.proven_end().time))?;
    let deadline = UnixMs(time.0.saturating_add(PROOF_DELAY.as_millis() as u64));
    repository.await_time(catalog, time, &mut || {
        let may_arrive = wall_clock() < deadline;
        if may_arrive {
            std::thread::sleep(POLL_INTERVAL);
        }
        may_arrive
    })
}

/// This machine's time.
pub fn wall_clock() -> UnixMs {
    let elapsed = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    UnixMs(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX))
}
