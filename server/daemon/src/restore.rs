//! Makes a data directory from a continuous backup: for `quorate restore`, and for the founders of
//! a cluster that has lost all its data, or has `--restore-from`. All functions block, and return
//! texts for the operator as errors.

use std::error::Error;
use std::path::Path;

use quorate_backup::BackupError;
use quorate_backup_io::{Location, await_target, wall_clock};
use quorate_log::{Config as JournalConfig, Journal};
use quorate_member::join::{Backup, RestorePoint};
use quorate_node::disk::FsDisk;
use quorate_node::{Plan, random};
use quorate_proto::time::rfc3339;
use quorate_rescue::{
    ClusterId, NewCluster, NewMember, Past, Restoration, RestoreSettings, StaleLocks,
};
use quorate_store::{Predecessors, UnixMs};

use crate::config::RestoreSource;

/// A text for the operator.
pub type RestoreError = Box<dyn Error + Send + Sync>;

/// Time for which `--restore-requested-at` is valid, in milliseconds.
const MAX_REQUEST_AGE_MS: u64 = 24 * 3_600_000;

/// The end of a location's latest timeline. It changes several times in each
/// [`quorate_backup::QUIET_PERIOD`] while any cluster writes to the location.
///
/// Returns `None` if the location has no restorable data. A missing directory is an error: its
/// file system may not be mounted (JOIN-6).
pub(crate) fn survey(location: &Location) -> Result<Option<Backup>, RestoreError> {
    let repository = location.open().map_err(|error| match error {
        BackupError::File(_, ref cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            format!("{error}. Mount it, or create it if this is the first start").into()
        }
        error => RestoreError::from(error),
    })?;
    Ok(repository.survey()?)
}

/// Restores a moment from [`survey`] into the empty directory `path`, at a revision that no earlier
/// cluster has served, and announces the new timeline in the location. Returns a summary.
///
/// All founders get the same state and cluster id, which is not `plan.cluster_id`. That id tells
/// their attempt from others, so **it must be new for each forming**. After an error, the call may
/// be repeated with an empty directory.
pub(crate) fn restore_founder(
    location: &Location,
    point: RestorePoint,
    plan: &Plan,
    path: &Path,
) -> Result<String, RestoreError> {
    let location = location.open()?;
    let source = point.timeline;
    let settings = RestoreSettings {
        protects_clients: true,
        continues_backup: true,
        keeps_leased_keys: true,
        ..Default::default()
    };
    let members = plan.first_members().collect();
    let restoration =
        Restoration::new(settings, plan.cluster_id, members, Past::Agreed(point.predecessors));
    let mut cluster = write(plan, path, |journal| {
        let restored =
            quorate_backup::restore_index(&location.timeline(source), point.index, journal)?;
        restoration.write_backup(restored, journal)
    })?;
    // Last, because the cluster ID depends on the restored state.
    cluster.announce(&location)?;
    for note in &cluster.notes {
        tracing::warn!("{note}");
    }
    Ok(format!("timeline {source} of the backup at {}", cluster.summary()))
}

/// Restores `--restore-from` into the empty directory `path`, and returns a summary. The cluster id
/// depends on the state, so founders that have restored different states refuse each other.
pub(crate) fn restore_source(
    source: &RestoreSource,
    plan: &Plan,
    path: &Path,
) -> Result<String, RestoreError> {
    let location = source.location.open()?;
    let at = source.at;
    let timelines = location.timelines_for(source.timeline)?;
    let (timeline, mut catalog) = location.select(&timelines, source.timeline, at)?;
    let repository = location.timeline(timeline);
    await_target(&repository, &mut catalog, at)?;
    let source_revision = timelines.highest_revision();
    let mut settings = RestoreSettings {
        protects_clients: true,
        source_revision,
        keeps_leased_keys: source.keeps_leased_keys == Some(true),
        now: shared_time(source.requested_at, plan.first_members().count(), wall_clock())?,
        ..Default::default()
    };
    settings.options.without_leases = source.keeps_leased_keys == Some(false);
    let first_members = plan.first_members().collect();
    // Founders use this source only if their own location has no data.
    let past = Past::Agreed(Predecessors::default());
    let restoration = Restoration::new(settings, plan.cluster_id, first_members, past);
    let cluster = write(plan, path, |journal| {
        let restored = quorate_backup::restore(&repository, &catalog, at, journal);
        let restored = restored.map_err(|error| {
            format!("{error} ({})", repository.describe_periods(&catalog).join("; "))
        })?;
        // The source may still be written, so comparing with its end could divide the founders.
        restoration.write_backup(restored, journal).map_err(explain_stale_locks)
    })?;
    for note in &cluster.notes {
        tracing::warn!("{note}");
    }
    Ok(format!("--restore-from at {}", cluster.summary()))
}

/// The time from which all `founders` derive the first revision (FENCING-1).
fn shared_time(
    requested_at: Option<UnixMs>,
    founders: usize,
    now: UnixMs,
) -> Result<UnixMs, String> {
    let problem = match requested_at {
        _ if founders == 1 => return Ok(now),
        Some(time) if now.0.abs_diff(time.0) <= MAX_REQUEST_AGE_MS => return Ok(time),
        Some(_) => {
            "--restore-requested-at is over a day from now, and an earlier restore may have used it"
        }
        None => "all founders must start at the same revision, which depends on the time",
    };
    Err(format!("{problem}. Set --restore-requested-at={} on each founder", rfc3339(now.0)))
}

/// Names the server's flag instead of those of `quorate restore`.
fn explain_stale_locks(error: RestoreError) -> RestoreError {
    let Some(locks) = error.downcast_ref::<StaleLocks>() else { return error };
    format!(
        "{}. Stop the clients that use them as locks. Then set --restore-leased-keys on each \
         founder: `omit` leaves out all leases and their keys, and `keep` restores them with their \
         former holders",
        locks.problem()
    )
    .into()
}

/// Writes the files of the member into the empty directory `path`, as [`NewMember::write`] does.
///
/// # Errors
/// Those of `fill` and of the disk. The caller must discard the directory.
pub fn write(
    plan: &Plan,
    path: &Path,
    fill: impl FnOnce(&mut Journal<FsDisk>) -> Result<Vec<String>, RestoreError>,
) -> Result<NewCluster, RestoreError> {
    let member = NewMember {
        disk: FsDisk::open(path)?,
        journal: JournalConfig::default(),
        directory: random(),
        cluster: ClusterId::OfState(plan.cluster_id),
        id: plan.member_id,
    };
    member.write(fill)
}

#[cfg(test)]
mod tests;
