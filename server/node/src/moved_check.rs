//! Finds out which directories of earlier members are safe to delete (MOVED-1).
//!
//! That reads them and parts of the backup, so it runs on a thread, and only if `doctor` asks.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_backup::{BackupError, Folder, Point, Repository};
use quorate_member::{MovedWrites, UnreadableDirectory};
use quorate_proto::inspect::MovedDirectory;
use quorate_store::{AlarmKind, Ancestry, TimelineId};

use crate::base::Base;
use crate::data_dir::aside::{has_only_member_files, is_moving, moved_sizes};
use crate::disk::FsDisk;
use crate::mutex::Mutex;
use crate::unlocked::{Unlocked, spawn_thread};

/// How long a result is reported. The operator may delete the backup that it relies on.
const RESULT_TTL: Duration = Duration::from_secs(60);
/// How long files and objects are not read again, if their listing is unchanged.
const CACHE_TTL: Duration = Duration::from_hours(1);

/// The checks of one member.
#[derive(Default)]
pub(crate) struct MovedCheck(Mutex<CheckState>);

type Results = BTreeMap<PathBuf, Result<Proof, Doubt>>;

#[derive(Default)]
struct CheckState {
    /// Empty while the thread has it.
    cache: Cache,
    is_running: bool,
    results: Results,
    finished_at: Option<Instant>,
}

#[derive(Default)]
struct Cache {
    /// By path and size.
    directories: BTreeMap<(PathBuf, u64), (MovedWrites, Instant)>,
    timelines: BTreeMap<TimelineId, CachedTimeline>,
}

struct CachedTimeline {
    /// The end that the listing has shown.
    end: Option<Point>,
    kept: Ancestry,
    read_at: Instant,
}

/// Why a directory is safe to delete.
#[derive(Debug, thiserror::Error)]
enum Proof {
    #[error("it has no client's write")]
    NoWrites,
    #[error("the cluster has all its writes")]
    InCluster,
    #[error("timeline {0} of the backup has all its writes, so keep that timeline instead")]
    InBackup(TimelineId),
}

/// Why that is not proven.
#[derive(Debug, thiserror::Error)]
enum Doubt {
    #[error("files are still being moved")]
    Moving,
    #[error("it has files that are not a member's, or cannot be listed")]
    OtherFiles,
    #[error(transparent)]
    Unreadable(#[from] UnreadableDirectory),
    #[error("this member's own data may be damaged")]
    MemberDamaged,
    #[error("the backup cannot be read: {0}")]
    Backup(#[from] BackupError),
    #[error("it may have writes that the cluster and its backup lack")]
    OtherWrites,
}

impl MovedCheck {
    /// Begins a check, unless one is running.
    pub(crate) fn begin(self: &Arc<Self>, base: &Arc<Base>) {
        let mut progress = self.0.lock();
        if progress.is_running {
            return;
        }
        progress.results.clear();
        let mut cache = std::mem::take(&mut progress.cache);
        let check = self.clone();
        let base = base.clone();
        let thread = spawn_thread("check-moved", move |thread| {
            let results = cache.check_all(&base, thread);
            let finished_at = Some(Instant::now());
            *check.0.lock() = CheckState { cache, is_running: false, results, finished_at };
        });
        progress.is_running = thread.is_ok();
    }

    /// Adds the result of the last check.
    pub(crate) fn describe(&self, path: &Path, bytes: u64) -> MovedDirectory {
        let progress = self.0.lock();
        let mut directory = MovedDirectory {
            path: path.display().to_string(),
            bytes,
            is_being_checked: progress.is_running,
            ..MovedDirectory::default()
        };
        if let Some(result) = progress.results.get(path)
            && progress.finished_at.is_some_and(|time| time.elapsed() < RESULT_TTL)
        {
            directory.is_safe_to_delete = result.is_ok();
            directory.reason = result.as_ref().map_or_else(Doubt::to_string, Proof::to_string);
        }
        directory
    }
}

impl Cache {
    fn check_all(&mut self, base: &Base, thread: &mut Unlocked) -> Results {
        self.directories.retain(|_, (_, read_at)| read_at.elapsed() < CACHE_TTL);
        self.timelines.retain(|_, timeline| timeline.read_at.elapsed() < CACHE_TTL);
        let mut results = Results::new();
        for (path, bytes) in moved_sizes(&base.process.config().data_dir) {
            let result = self.check(base, thread, &path, bytes);
            results.insert(path, result);
        }
        results
    }

    fn check(
        &mut self,
        base: &Base,
        thread: &mut Unlocked,
        path: &Path,
        bytes: u64,
    ) -> Result<Proof, Doubt> {
        let config = base.process.config();
        if is_moving(&config.data_dir) {
            return Err(Doubt::Moving);
        }
        let writes = self.read_directory(path, bytes)?;
        if writes.is_empty() {
            return Ok(Proof::NoWrites);
        }
        let is_quarantined = base.state.quarantine().is_some();
        let state_machine = base.state.read(thread);
        let store = state_machine.store();
        // The directory may have the only intact copy of a value.
        if is_quarantined
            || !base.unrepaired.keys(store).is_empty()
            || store.alarms().keys().any(|alarm| alarm.kind == AlarmKind::Corrupt)
        {
            return Err(Doubt::MemberDamaged);
        }
        if writes.are_in(state_machine.ancestry()) {
            return Ok(Proof::InCluster);
        }
        let current = state_machine.ancestry().timeline.as_ref().map(|timeline| timeline.id);
        drop(state_machine);
        let backup = config.backup.as_ref().ok_or(Doubt::OtherWrites)?;
        self.find_in_backup(&backup.location.open_for_member()?, &writes, current)
    }

    /// `current` is the cluster's timeline, whose folder has nothing that the cluster lacks.
    fn find_in_backup(
        &mut self,
        location: &Repository,
        writes: &MovedWrites,
        current: Option<TimelineId>,
    ) -> Result<Proof, Doubt> {
        for folder in location.timelines()?.iter() {
            if Some(folder.id()) != current
                && writes.may_be_in(&folder.timeline)
                && writes.are_in(self.read_timeline(location, folder)?)
            {
                return Ok(Proof::InBackup(folder.id()));
            }
        }
        Err(Doubt::OtherWrites)
    }

    fn read_directory(&mut self, path: &Path, bytes: u64) -> Result<MovedWrites, Doubt> {
        // The operator may have put a snapshot there.
        if !has_only_member_files(path).unwrap_or(false) {
            return Err(Doubt::OtherFiles);
        }
        let key = (path.to_owned(), bytes);
        if let Some((writes, _)) = self.directories.get(&key) {
            return Ok(writes.clone());
        }
        let disk = FsDisk::open(path).map_err(|_| Doubt::OtherFiles)?;
        let writes = MovedWrites::read(&disk)?;
        self.directories.insert(key, (writes.clone(), Instant::now()));
        Ok(writes)
    }

    fn read_timeline(
        &mut self,
        location: &Repository,
        folder: &Folder,
    ) -> Result<&Ancestry, BackupError> {
        let end = folder.end();
        if self.timelines.get(&folder.id()).is_none_or(|cached| cached.end != end) {
            let kept = location.kept_past(folder)?;
            self.timelines
                .insert(folder.id(), CachedTimeline { end, kept, read_at: Instant::now() });
        }
        Ok(&self.timelines[&folder.id()].kept)
    }
}
