//! The sources that the operator names with `--from`.
//!
//! The command opens them, because a running server may not see them: its unit hides `/tmp` and
//! `/home`. The command turns each into a directory, and then responds to the server's reads as a
//! peer would.

use quorate_backup::{
    BackupError, Catalog, EARLIER_LOCATION_ADVICE, Folder, RecoveryTarget, Repository, UnknownTime,
    restore,
};
use quorate_log::{Corrupt, Disk, DiskError, Files, Identity, Journal, MemoryDisk};
use quorate_member::Fence;
use quorate_store::TimelineId;

use crate::WriteError;
use crate::server::{Activity, ChangedServer, Client, Host, Transport};
use crate::source::{Source, write_checkpoint};

/// The command's side: each directory with the name by which the operator chooses it.
pub struct Given<D>(pub Vec<(String, D)>);

impl<D: Disk + 'static> Host for Given<D> {
    type Disk = Files;

    fn introduce(&self) -> (String, u64, Activity) {
        (String::new(), 0, Activity::Stopped)
    }

    fn moved_directories(&self) -> Vec<String> {
        self.0.iter().map(|(name, _)| name.clone()).collect()
    }

    fn open(&self, directory: &str) -> Result<Files, DiskError> {
        let found = self.0.iter().find(|(name, _)| name == directory);
        Ok(found.map_or(Files::of(MemoryDisk::default()), |(_, disk)| Files::of(disk.clone())))
    }

    fn fence(&self, _: &Fence, _: Option<&Fence>) -> Result<bool, WriteError> {
        Err("a source in --from is only read".into())
    }
}

/// The server's side: the directories that the command has made of `--from`.
pub(crate) fn list(transport: Transport) -> Result<Vec<(String, Files)>, WriteError> {
    let mut directories =
        Client { transport, proof: 0 }.describe(&ChangedServer::default())?.directories;
    // A command has no data directory of its own.
    directories.retain(|(name, _)| !name.is_empty());
    Ok(directories)
}

/// Turns the end of a timeline in a backup `location` into a directory on the disk of `scratch`.
/// Returns the corrupt object at which it ends early, if there is one.
///
/// # Errors
/// Those of the location and of the disk.
pub fn download<D: Disk + 'static>(
    location: &Repository,
    folder: &Folder,
    scratch: Journal<D>,
) -> Result<Option<Corrupt>, WriteError> {
    folder.check_end()?;
    let disk = scratch.disk().clone();
    let source = Source::of_backup(String::new(), location, folder, &[])?;
    let mut source = source.ok_or(BackupError::NoCopy)?;
    source.download(scratch)?;
    if let Some(mut identity) = Identity::load(&disk)? {
        identity.set_cluster(&disk, folder.cluster_id().unwrap_or(0))?;
    }
    Ok(source.damage.pop())
}

/// A point in a backup that [`download_point`] has restored.
#[derive(Clone, Debug)]
pub struct RestoredPoint {
    /// The timeline that has it.
    pub timeline: TimelineId,
    /// It is the end of the location's latest timeline.
    pub is_latest: bool,
    /// Warnings for the operator.
    pub notes: Vec<String>,
}

/// Turns a point in a backup `location` into a directory on the disk of `scratch`. Like a snapshot,
/// it has no members, so a rescue never continues it with a later log. `choice` is the operator's
/// `--timeline`. `await_upload` may wait for the chosen timeline to reach `at`.
///
/// # Errors
/// Those of [`Repository::select`], of the location and of the disk.
pub fn download_point<D: Disk>(
    location: &Repository,
    choice: Option<&str>,
    at: RecoveryTarget,
    scratch: &mut Journal<D>,
    await_upload: impl FnOnce(&Repository, &mut Catalog) -> Result<(), BackupError>,
) -> Result<RestoredPoint, WriteError> {
    let choice = choice.map(str::parse).transpose()?;
    let timelines = location.timelines_for(choice)?;
    let (timeline, mut catalog) = location.select(&timelines, choice, at)?;
    let repository = location.timeline(timeline);
    await_upload(&repository, &mut catalog)?;
    let restored = restore(&repository, &catalog, at, scratch);
    let mut restored = restored.map_err(|error| explain(&error, &repository, &catalog))?;
    restored.head.members.clear();
    write_checkpoint(&restored, scratch)?;
    restored.notes.extend(restored.describe_end());
    let latest = timelines.latest(RecoveryTarget::Latest).ok().flatten();
    let is_latest = restored.end.is_some() && latest.map(Folder::id) == Some(timeline);
    Ok(RestoredPoint { timeline, is_latest, notes: restored.notes })
}

/// The text of a restore's error, with what else the operator can restore from `catalog`.
#[must_use]
pub fn explain(error: &BackupError, repository: &Repository, catalog: &Catalog) -> String {
    if let BackupError::Corrupt(name, _) = error
        && let Some(end) = catalog.before(name)
    {
        return format!("{error}. To restore the writes before it, use --at={}", end.revision);
    }
    if let BackupError::UnknownTime(unknown) = error
        && let Some(revision) = unknown.closest_revision()
    {
        return format!("{}. To restore that revision, use --at={revision}", unknown.reason());
    }
    if matches!(
        error,
        BackupError::NotCovered(_) | BackupError::UnknownTime(UnknownTime::BeforeHistory)
    ) {
        let periods = repository.describe_periods(catalog).join("; ");
        return format!(
            "{error}: choose another --at or --timeline ({periods}). {EARLIER_LOCATION_ADVICE}"
        );
    }
    error.to_string()
}

/// The error for a `--from` in which nothing was found.
#[must_use]
pub fn has_no_data(from: &str) -> WriteError {
    format!(
        "--from={from} has no readable data. Pass a snapshot file, a backup location, or a data \
         directory: the one with the file `identity`, not its parent"
    )
    .into()
}
