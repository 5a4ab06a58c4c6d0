//! Makes a data directory from a continuous backup: for `quorate restore`, and for the founders of
//! a cluster that has lost all its data, or has `--restore-from`. All functions block, and return
//! texts for the operator as errors.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_backup::{BackupError, Catalog, Generation, RecoveryTarget};
use quorate_backup_io::Location;
use quorate_etcd_files::Options;
use quorate_log::{Config as JournalConfig, Journal};
use quorate_member::join::{Backup, RestorePoint};
use quorate_node::disk::FsDisk;
use quorate_node::{Plan, random};
use quorate_rescue::{ClusterId, FirstState, NewCluster, NewMember, Restoration, RestoreSettings};

use crate::config::RestoreSource;

/// A text for the operator.
pub type RestoreError = Box<dyn Error + Send + Sync>;

/// Time within which a running cluster is expected to have uploaded a write.
const UPLOAD_DELAY: Duration = Duration::from_secs(60);

/// The newest moment of a location that can be restored. Its `activity` changes at least every
/// [`quorate_backup::HEARTBEAT_INTERVAL`] while any cluster writes to the location.
/// [`restore_founder`] does not change it.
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
    Ok(repository.survey()?.map(|survey| Backup {
        end: RestorePoint { generation: survey.generation.0, index: survey.index },
        activity: survey.activity,
    }))
}

/// Restores a moment from [`survey`] into the empty directory `path`, at a revision that no earlier
/// cluster has served, and registers the new cluster as the next generation. Returns a summary.
///
/// All founders get the same state and cluster id, which is not `plan.cluster_id`. That id tells
/// their attempt from others, so **it must be new for each forming**. After an error, the call may
/// be repeated with an empty directory.
pub(crate) fn restore_founder(
    location: &Location,
    RestorePoint { generation, index }: RestorePoint,
    plan: &Plan,
    path: &Path,
) -> Result<String, RestoreError> {
    let location = location.create()?;
    let source = Generation(generation);
    let mut founding = None;
    let cluster = write(plan, path, |journal| {
        let restored = quorate_backup::restore_index(&location.generation(source), index, journal)?;
        let revision = restored.head.revision.get();
        // The lost cluster may have served revisions that never reached the backup, so the new one
        // starts above the restored revision.
        let first = founding.insert(location.plan_founding(plan.cluster_id, revision)?);
        let options = Options {
            // If another founder has restored another moment, the registration fails.
            bump_revision: first.revision.saturating_sub(revision),
            // Watchers that resume from an old revision must fail instead of missing the rollback.
            mark_compacted: true,
            ..Options::default()
        };
        let members = plan.first_members().collect();
        FirstState { members, options, ..FirstState::default() }.write(restored, journal)
    })?;
    let founding = founding.expect("the restore has succeeded");
    // Register last, because the cluster ID depends on the restored state.
    location.register(founding, cluster.id)?;
    for note in &cluster.notes {
        tracing::warn!("{note}");
    }
    let summary = cluster.summary();
    let next = founding.generation;
    Ok(format!("{source} of the backup at {summary}; the new cluster will write {next}"))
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
    let (_, repository, catalog) = location.select(source.generation.map(Generation), at)?;
    // A founder that reads the backup a moment later could find more writes.
    if is_beyond_end(at, &catalog, UPLOAD_DELAY) {
        let periods = periods(&catalog);
        return Err(
            format!("the backup has not reached {at}: choose an earlier time\n{periods}").into()
        );
    }
    let settings = RestoreSettings { protects_clients: true, ..RestoreSettings::default() };
    let first_members = plan.first_members().collect();
    let mut restoration =
        Restoration::new(settings, plan.cluster_id, first_members, Some(Ok(location)));
    let cluster = write(plan, path, |journal| {
        let restored = quorate_backup::restore(&repository, &catalog, at, journal);
        let restored = restored.map_err(|error| format!("{error}\n{}", periods(&catalog)))?;
        restoration.write_backup(restored, journal)
    })?;
    for note in &cluster.notes {
        tracing::warn!("{note}");
    }
    Ok(format!("--restore-from at {}", cluster.summary()))
}

/// Whether a time is after the backup's last write, and not yet `delay` in the past.
#[must_use]
pub fn is_beyond_end(at: RecoveryTarget, catalog: &Catalog, delay: Duration) -> bool {
    let RecoveryTarget::Time(time) = at else {
        return false;
    };
    UNIX_EPOCH + Duration::from_millis(time.0) + delay > SystemTime::now()
        // This machine's clock may be behind.
        && catalog.periods().iter().all(|(_, end)| end.time < time)
}

/// The restorable periods, one on each line.
#[must_use]
pub fn periods(catalog: &Catalog) -> String {
    let periods = catalog.periods().into_iter();
    let lines = periods.map(|(first, last)| format!("restorable: {first} to {last}"));
    lines.collect::<Vec<_>>().join("\n")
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
