//! Makes a data directory from a continuous backup: for `quorate restore`, and for the founders of
//! a cluster that has lost all its data, or has `--restore-from`. All functions block, and return
//! texts for the operator as errors.

use std::error::Error;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use quorate_backup::{BackupError, Catalog, Generation, RecoveryTarget, Restored};
use quorate_backup_io::Location;
use quorate_etcd_files::Options;
use quorate_log::{Config as JournalConfig, Identity, Journal};
use quorate_member::handshake::restored_cluster_id;
use quorate_member::{DiskValues, Opened, begin_restored, write_rows};
use quorate_node::disk::FsDisk;
use quorate_node::{Plan, random};
use quorate_store::tenant::Phase;
use quorate_store::{Cursor, Head, ReplicatedState, Revision, TenantHeads};

use crate::config::RestoreSource;

/// A text for the operator.
pub type RestoreError = Box<dyn Error + Send + Sync>;

/// Time within which a running cluster is expected to have uploaded a write.
const UPLOAD_DELAY: Duration = Duration::from_secs(60);

/// The newest moment of a location that can be restored.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct BackupEnd {
    pub generation: u64,
    pub index: u64,
    /// Changes at least every [`quorate_backup::HEARTBEAT_INTERVAL`] while any cluster writes to
    /// the location. [`restore_founder`] does not change it.
    pub activity: u64,
}

/// The first state of a restored cluster.
pub struct NewCluster {
    /// The cluster ID, which depends on the state.
    pub id: u64,
    /// The revision of the default store.
    pub revision: u64,
    /// Warnings for the operator.
    pub notes: Vec<String>,
}

/// Returns `None` if the location has no restorable data. A missing directory is an error: its
/// file system may not be mounted (JOIN-6).
pub(crate) fn survey(location: &Location) -> Result<Option<BackupEnd>, RestoreError> {
    let repository = location.open().map_err(|error| match error {
        BackupError::File(_, ref cause) if cause.kind() == std::io::ErrorKind::NotFound => {
            format!("{error}. Mount it, or create it if this is the first start").into()
        }
        error => RestoreError::from(error),
    })?;
    Ok(repository.survey()?.map(|survey| BackupEnd {
        generation: survey.generation.0,
        index: survey.index,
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
    generation: u64,
    index: u64,
    plan: &Plan,
    path: &Path,
) -> Result<String, RestoreError> {
    let (location, source, mut founding) = (location.create()?, Generation(generation), None);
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
            without_auth: false,
        };
        Ok((restored, options))
    })?;
    let founding = founding.expect("the restore has succeeded");
    // Register last, because the cluster ID depends on the restored state.
    location.register(founding, cluster.id)?;
    for note in &cluster.notes {
        tracing::warn!("{note}");
    }
    let (summary, next) = (cluster.summary(), founding.generation);
    Ok(format!("{source} of the backup at {summary}; the new cluster will write {next}"))
}

/// Restores `--restore-from` into the empty directory `path`, and returns a summary. The cluster id
/// depends on the state, so founders that have restored different states refuse each other.
pub(crate) fn restore_source(
    source: &RestoreSource,
    plan: &Plan,
    path: &Path,
) -> Result<String, RestoreError> {
    let (location, at) = (source.location.open()?, source.at);
    let generation = source.generation.map(Generation);
    let generation = generation.map_or_else(|| location.newest_generation(), Ok)?;
    let repository = location.generation(generation);
    let catalog = repository.catalog()?;
    if catalog.copies.is_empty() {
        return Err(BackupError::NoCopy.into());
    }
    // A founder that reads the backup a moment later could find more writes.
    if is_beyond_end(at, &catalog, UPLOAD_DELAY) {
        let periods = periods(&catalog);
        return Err(
            format!("the backup has not reached {at}: choose an earlier time\n{periods}").into()
        );
    }
    let cluster = write(plan, path, |journal| {
        let restored = quorate_backup::restore(&repository, &catalog, at, journal);
        let restored = restored.map_err(|error| format!("{error}\n{}", periods(&catalog)))?;
        Ok((restored, Options::default()))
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

/// Gives the next generation to a cluster that was recovered from `old_id`, if that one wrote to
/// the location, and returns its number. A repeated call returns the same number.
pub(crate) fn begin_generation(
    location: &Location,
    old_id: u64,
    cluster_id: u64,
) -> Result<u64, RestoreError> {
    // A missing directory may only be unmounted.
    Ok(location.open()?.register_recovered(old_id, cluster_id)?.0)
}

impl NewCluster {
    /// The revision and the ID, for a message.
    #[must_use]
    pub fn summary(&self) -> String {
        let Self { id, revision, .. } = self;
        format!("revision {revision} (cluster ID {id:x})")
    }
}

/// The restorable periods, one on each line.
#[must_use]
pub fn periods(catalog: &Catalog) -> String {
    let periods = catalog.periods().into_iter();
    let lines = periods.map(|(first, last)| format!("restorable: {first} to {last}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Writes the files of the member, and opens them as it would.
///
/// # Errors
/// Those of `restore` and of the disk. The caller must discard the directory.
pub fn write(
    plan: &Plan,
    path: &Path,
    restore: impl FnOnce(&mut Journal<FsDisk>) -> Result<(Restored, Options), RestoreError>,
) -> Result<NewCluster, RestoreError> {
    let (disk, config) = (FsDisk::open(path)?, JournalConfig::default());
    // This cluster ID is provisional, and is replaced below.
    let mut identity = Identity::create(&disk, config, random(), plan.cluster_id, plan.member_id)?;
    let (mut journal, _) = Journal::open(disk.clone(), identity.directory, config, None)?;
    let (restored, options) = restore(&mut journal)?;
    let notes = write_checkpoint(options, restored, plan, &mut journal)?;
    // Reading the files back verifies them, and yields the state that the cluster ID depends on.
    let values = DiskValues(disk.clone());
    let opened = Opened::read(disk.clone(), identity.directory, config, 0, &values, &mut |_| {})?;
    let state = opened.state_machine.state();
    // Members restored from different states get different IDs, and so reject each other instead of
    // diverging silently.
    let id = restored_cluster_id(
        plan.cluster_id,
        state.digest_with_history(),
        opened.state_machine.time(),
    );
    identity.set_cluster(&disk, id)?;
    let revision = state.default_store().revision().get();
    Ok(NewCluster { id, revision, notes })
}

/// Returns the warnings for the operator.
fn write_checkpoint(
    mut options: Options,
    Restored { state_machine, head, mut tenants, mut notes, .. }: Restored,
    plan: &Plan,
    journal: &mut Journal<FsDisk>,
) -> Result<Vec<String>, RestoreError> {
    let is_incomplete = head.is_incomplete();
    let reason = "`quorate migrate` had not copied all keys";
    if is_incomplete && tenants.heads.is_empty() {
        return Err(format!("{reason} at that point: choose a later one with --at").into());
    }
    restore_tenants(options, state_machine.state(), &mut tenants, &mut notes)?;
    let versions = Cursor::of_versions(&head).with_tenants(tenants);
    let mut head = Head {
        // Membership and alarms describe the old cluster's machines, so they start afresh.
        members: plan.first_members().collect(),
        removed: Vec::new(),
        size: None,
        alarms: Vec::new(),
        mirror: head.mirror.filter(|_| is_incomplete),
        ..head
    };
    // The tenants need their restore. A mirror must keep the revision of its source.
    if is_incomplete {
        notes.push(format!("{reason} into the default store: finish the migration"));
        (options.bump_revision, options.mark_compacted) = (0, false);
    }
    options.apply(&mut head, &mut notes)?;
    let writer = begin_restored(journal, state_machine.time())?;
    write_rows(writer, &head, state_machine.state(), versions)?;
    Ok(notes)
}

/// Bumps and compacts the revisions of all tenants as those of the default store.
fn restore_tenants(
    options: Options,
    state: &ReplicatedState,
    tenants: &mut TenantHeads,
    notes: &mut Vec<String>,
) -> Result<(), RestoreError> {
    // The flag is for an operator who has lost the password.
    let options = Options { without_auth: false, ..options };
    for (id, tenant, head) in &mut tenants.heads {
        // The lost cluster may have committed the move, so the expiry must not let it serve.
        tenant.is_suspended |= matches!(tenant.phase, Phase::Held(_));
        let mut head = Head { alarms: Vec::new(), ..head.clone() };
        let is_mirror = state.get(*id).is_some_and(|store| store.mirror().is_some());
        let warning = match tenant.phase {
            Phase::Filling(job) => {
                Some(format!("had an unfinished job ({job}): see `quoratectl job list`"))
            }
            Phase::Prepared(job) => Some(format!(
                "was being moved to this cluster (job {job}). Any writes it accepted after the \
                 restore point are lost. See `quoratectl job list`"
            )),
            Phase::Held(job) => Some(format!(
                "was being moved to another cluster (job {job}) and is now suspended. If the move \
                 succeeded, delete the tenant here; otherwise, resume it"
            )),
            Phase::Serving if is_mirror => Some(
                "was being migrated from etcd: finish the migration or delete the tenant"
                    .to_owned(),
            ),
            Phase::Serving | Phase::Moved(_) => None,
        };
        notes.extend(warning.map(|warning| format!("tenant {} {warning}", tenant.name)));
        // A copy must keep the revision of its source, and goes on refusing clients.
        if tenant.is_listed() && !is_mirror {
            // The revision of one tenant must not fail the restore of all others.
            let room = (Revision::MAX_ASSIGNED.get()).saturating_sub(head.revision.get());
            if options.bump_revision > room {
                notes.push(format!(
                    "tenant {}'s revision can only be bumped by {room}: restart its clients",
                    tenant.name
                ));
            }
            let options = Options { bump_revision: options.bump_revision.min(room), ..options };
            options.apply(&mut head, notes)?;
        } else if !tenant.is_listed() && (options.bump_revision > 0 || options.mark_compacted) {
            // A later attempt of the move may take the copy over, and continue at its revision.
            notes.push(format!(
                "--bump-revision and --mark-compacted do not apply to the inactive copy of tenant \
                 {}. If a move activates it, its revision will go backward: restart all clients \
                 that used it on this cluster",
                tenant.name
            ));
        }
        tenants.replaced.insert(*id, head);
    }
    let heads = tenants.heads.iter();
    let count = heads.filter(|(_, tenant, _)| tenant.is_listed()).count();
    if count > 0 {
        notes.push(format!(
            "restored {count} tenant{}. Delete any that have moved to another cluster since the \
             restore point",
            if count == 1 { "" } else { "s" }
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
