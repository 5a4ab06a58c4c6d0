//! Reads compacted history from the continuous backup.
//!
//! A thread replays the backup into a second store, as `quoratectl --from-backup` does, and runs
//! the search on each state. The values are in files without names in the data directory: `$TMPDIR`
//! may be in memory, or read-only. The thread ends at its next object once the call is gone.
//!
//! LOOKBACK-1: a replay ends before it leaves the member short of memory or disk space.
//! LOOKBACK-3: only root makes a member read its backup.
//! LOOKBACK-4: a process runs one such thread at a time, also if the object store hangs. A call
//!     then answers from the store's own history, and names the problem.
//!
//! Source: docs/decisions/019-flight-recorder.md.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::grpc::Api;
use quorate_backup::{
    BackupError, Catalog, FullCopy, KeyFile, RecoveryTarget, Repository, UnknownTime,
    position_of_revision,
};
use quorate_backup_io::{Location, ReserveMemory, ScratchDisk};
use quorate_history::{Archive, ArchivedState, Moment, Visitor, WriteCollector, backup_flags};
use quorate_net::memory::CallMemory;
use quorate_node::MemoryBudget;
use quorate_node::disk::{Disk as _, FsDisk};
use quorate_proto::Reason;
use quorate_proto::shell::quote;
use quorate_store::{Ancestor, Ancestry, Requester, Revision, Store};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tonic::Status;

/// How long a call waits for its turn, and then for each object.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Disk space that a replay leaves to the log, in bytes. It also leaves half of what it has found.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// The memory for each name in a listing, in bytes.
const NAME_BYTES: u64 = 192;
/// A client may compact a write before the leader has uploaded it. A search looks for it this many
/// more times, at this interval.
const UPLOAD_RETRIES: u32 = 10;
const UPLOAD_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The number of earlier full copies that may replace a corrupt one.
const FALLBACK_COPIES: usize = 2;

static TURN: Semaphore = Semaphore::const_new(1);

/// The right to read the member's backup.
#[derive(Clone)]
pub(crate) struct BackupAccess {
    location: Location,
    ancestry: Ancestry,
    data_dir: PathBuf,
    /// A replay ends once the process has more anonymous memory, in bytes.
    max_memory_bytes: u64,
}

/// Why a backup was not read to the end.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SearchError {
    #[error("another backup search is still running: try again later, or use another member")]
    Busy,
    #[error(
        "backup storage has not responded for {}s: check that it is reachable",
        STALL_TIMEOUT.as_secs()
    )]
    Stalled,
    #[error("backup search failed: see the member's log")]
    Panicked,
    #[error("{0}")]
    Backup(#[from] BackupError),
}

/// The disk space that temporary files may take from the data directory (LOOKBACK-1).
pub(crate) struct ScratchSpace {
    disk: FsDisk,
    min_free_bytes: u64,
}

/// The backup of this cluster. Its methods block.
pub(crate) struct BackupReader {
    access: BackupAccess,
    location: Repository,
    /// The cluster's timeline, and its ancestors.
    ancestors: Vec<Ancestor>,
    /// The position of the one that is read.
    selected: usize,
    /// Reports progress, and returns whether the call still waits.
    pub(crate) is_needed: Rc<dyn Fn() -> bool>,
    /// The command of `quoratectl` that does the same search.
    command: String,
    /// Why parts of the backup were skipped.
    pub(crate) problems: Vec<String>,
}

impl SearchError {
    /// The error of a call that needs a compacted state.
    pub(crate) fn into_status(self) -> Status {
        let status = Status::out_of_range(format!(
            "that state is compacted and could not be read from the backup: {self}"
        ));
        let is_missing = matches!(
            self,
            Self::Backup(
                BackupError::NotCovered(_) | BackupError::UnknownTime(UnknownTime::BeforeHistory)
            )
        );
        if is_missing { Reason::NotInBackup.attach(status) } else { status }
    }
}

impl BackupAccess {
    /// Returns `None` if there is no backup, or if the requester is not root (LOOKBACK-3).
    pub(crate) async fn of(api: &Api, requester: &Requester) -> Option<Self> {
        let node = &api.node;
        let location = node.config().backup.as_ref()?.location.clone();
        let is_root =
            |store: &Store| (store.auth().rights(requester)).is_ok_and(|rights| rights.is_root());
        let ancestry = node.backups().ancestry().await;
        api.view(is_root).await.then(|| Self {
            location,
            ancestry,
            data_dir: node.config().data_dir.clone(),
            // Well before the member begins to close connections.
            max_memory_bytes: MemoryBudget::of(node.config()).bytes / 4 * 3,
        })
    }

    /// The flags with which `quoratectl` reads the same backup.
    fn flags(&self) -> Vec<String> {
        let Location { url, key_file } = &self.location;
        backup_flags(url, key_file.as_ref().map(KeyFile::path))
    }

    /// Runs `work` on a thread. `command` is the subcommand of `quoratectl` that does the same.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        memory: &CallMemory<'_>,
        command: &'static str,
        work: impl FnOnce(BackupReader) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, SearchError> {
        let turn = timeout(STALL_TIMEOUT, TURN.acquire()).await.map_err(|_| SearchError::Busy)?;
        // `None` only shows that the thread makes progress.
        let (sender, mut receiver) = mpsc::channel(1);
        let reserve = object_memory(memory);
        // Not a thread of the runtime, which would delay a shutdown.
        std::thread::spawn(move || {
            let progress = sender.clone();
            // A full channel only means that the call is busy.
            let is_needed = move || progress.try_send(None).is_ok() || !progress.is_closed();
            let result = self.open(command, reserve, is_needed).and_then(work);
            // Release the turn first: the final send blocks until the call reads it.
            drop(turn);
            let _ = sender.blocking_send(Some(result));
        });
        loop {
            let message = timeout(STALL_TIMEOUT, receiver.recv()).await;
            let message = message.map_err(|_| SearchError::Stalled)?;
            // The thread always sends a final message, so a closed channel means that it panicked.
            if let Some(result) = message.ok_or(SearchError::Panicked)? {
                return Ok(result?);
            }
        }
    }

    fn open(
        self,
        command: &str,
        reserve: ReserveMemory,
        is_needed: impl Fn() -> bool + 'static,
    ) -> Result<BackupReader, BackupError> {
        let flags = self.flags().iter().map(|flag| format!(" {}", quote(flag))).collect::<String>();
        let command = format!("quoratectl {command}{flags}");
        let space = ScratchSpace::of(&self.data_dir)?;
        let max_bytes = self.max_memory_bytes;
        let advice = command.clone();
        let is_needed = Rc::new(is_needed);
        let is_download_needed = is_needed.clone();
        // Abort the replay before it exhausts memory or disk space (LOOKBACK-1).
        let location = self.location.open_reserving(reserve)?.observed(move |download| {
            if !is_download_needed() {
                Err(BackupError::Abandoned)
            } else if download.bytes > 0 && quorate_os::anonymous_bytes() > Some(max_bytes) {
                Err(too_large("memory", &advice))
            } else if download.bytes > 0 && space.is_used_up() {
                Err(too_large("disk space", &advice))
            } else {
                Ok(())
            }
        });
        Ok(BackupReader {
            ancestors: location.ancestors(&self.ancestry)?,
            selected: 0,
            access: self,
            location,
            is_needed,
            command,
            problems: Vec::new(),
        })
    }
}

impl ScratchSpace {
    pub(crate) fn of(data_dir: &Path) -> Result<Self, BackupError> {
        let disk = FsDisk::open(data_dir).map_err(BackupError::member)?;
        let min_free_bytes = MIN_FREE_BYTES.max(disk.free_bytes().unwrap_or(0) / 2);
        Ok(Self { disk, min_free_bytes })
    }

    pub(crate) fn is_used_up(&self) -> bool {
        self.disk.free_bytes().is_some_and(|free| free < self.min_free_bytes)
    }
}

/// Reserves the objects that a thread reads for the client of a call.
pub(crate) fn object_memory(memory: &CallMemory<'_>) -> ReserveMemory {
    let client = memory.client().clone();
    Arc::new(move |bytes| Some(Box::new(client.blocking_reserve(bytes).ok()?)))
}

fn has_reached(archive: &Archive<ScratchDisk>, moment: Moment) -> bool {
    let end = archive.catalog.proven_end();
    match moment {
        Moment::Revision(revision) => revision.get() <= end.revision,
        Moment::Time(time) => time <= end.time,
    }
}

fn discarded(moment: Moment, restored: Revision) -> BackupError {
    BackupError::member(format!(
        "{} is after revision {restored}, from which this cluster was restored or has branched: \
         use that revision, or one that `quoratectl changes` lists",
        RecoveryTarget::from(moment)
    ))
}

fn too_large(resource: &str, command: &str) -> BackupError {
    BackupError::member(format!(
        "this member does not have enough {resource} to search that part of the backup: give it \
         more and try again, or run `{command}` for the same keys on a machine that has enough"
    ))
}

impl BackupReader {
    /// The last revision that may be read from the timeline at this position.
    fn last_revision(&self, position: usize) -> Revision {
        Revision::new(self.ancestors[position].last_revision.min(Revision::MAX_LOADED.get()))
    }

    /// Whether the writes up to a revision are in the parent of the selected timeline.
    pub(crate) fn is_before_restore(&self, revision: Revision) -> bool {
        self.selected + 1 < self.ancestors.len()
            && revision.get() <= self.ancestors[self.selected].first_revision
    }

    /// Selects the timeline with the cluster's last write up to a revision. Returns the revision up
    /// to which that timeline may be read.
    pub(crate) fn select_write(&mut self, mut revision: Revision) -> Revision {
        while self.is_before_restore(revision) {
            self.selected += 1;
            revision = revision.min(self.last_revision(self.selected));
        }
        revision
    }

    /// Lists the selected timeline from one full copy on, whose position `choose` returns.
    fn archive(
        &self,
        choose: impl Fn(&[FullCopy]) -> usize,
    ) -> Result<Archive<ScratchDisk>, BackupError> {
        let repository = self.location.timeline(self.ancestors[self.selected].id);
        let mut copies = repository.copies()?;
        let skipped = choose(&copies);
        copies.drain(..skipped);
        let (first, last) = copies.first().zip(copies.last()).ok_or(BackupError::NoCopy)?;
        // The log has at most one small object for each second.
        let seconds = last.point.time.0.saturating_sub(first.point.time.0) / 1_000;
        let names = seconds.min(last.point.index - first.point.index);
        if names > self.access.max_memory_bytes / 2 / NAME_BYTES {
            return Err(too_large("memory", &self.command));
        }
        let data_dir = self.access.data_dir.clone();
        Ok(Archive {
            catalog: Catalog {
                reader: Some(self.access.ancestry.clone()),
                ..repository.catalog_of(copies)?
            },
            repository,
            has_older_copies: skipped > 0,
            new_journal: Box::new(move || ScratchDisk::journal_in(&data_dir)),
        })
    }

    /// As [`Self::archive`], but waits a few seconds for the uploads to reach a moment.
    pub(crate) fn archive_up_to(
        &self,
        moment: Moment,
        choose: impl Fn(&[FullCopy]) -> usize,
    ) -> Result<Archive<ScratchDisk>, BackupError> {
        for _ in 0..UPLOAD_RETRIES {
            let archive = self.archive(&choose)?;
            if has_reached(&archive, moment) || self.selected > 0 || !(self.is_needed)() {
                return Ok(archive);
            }
            std::thread::sleep(UPLOAD_RETRY_INTERVAL);
        }
        self.archive(choose)
    }

    /// Calls `visit` with each state, starting at the last full copy before `since`. Damage is
    /// added to `problems`.
    pub(crate) fn replay_since(
        &mut self,
        since: Moment,
        visit: &mut Visitor<'_>,
    ) -> Result<(), BackupError> {
        let archive = self.archive(|copies| since.copy_before(copies))?;
        let mut damage = Vec::new();
        let result = archive.replay(0..archive.catalog.copies.len(), &mut damage, visit);
        damage.into_iter().for_each(|damage| self.note(damage.error));
        result.map(drop)
    }

    /// Extends `writes` through all timelines that have led to this cluster, up to `goal` or the
    /// first gap. The goal moves if the member compacts meanwhile.
    pub(crate) fn collect(
        &mut self,
        writes: &mut impl WriteCollector,
        goal: &dyn Fn() -> Revision,
    ) -> Result<(), BackupError> {
        self.selected = position_of_revision(&self.ancestors, writes.end().get());
        loop {
            let last = self.last_revision(self.selected);
            if writes.end() < last {
                let since = Moment::Revision(writes.end().next());
                let archive = self
                    .archive_up_to(Moment::Revision(goal()), |copies| since.copy_before(copies))?;
                let mut damage = Vec::new();
                archive.replay(0..archive.catalog.copies.len(), &mut damage, &mut |source| {
                    writes.add(source, last);
                    let is_done = writes.end() >= last.min(goal()) || writes.end() < source.oldest;
                    Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
                })?;
                damage.into_iter().for_each(|damage| self.note(damage.error));
            }
            if self.selected == 0 || writes.end() < last || writes.end() >= goal() {
                return Ok(());
            }
            self.selected -= 1;
            writes.skip_to(Revision::new(self.ancestors[self.selected].first_revision));
        }
    }

    /// Restores a moment of the cluster's past, and selects its timeline (FOLDER-6).
    fn restore(&mut self, moment: Moment) -> Result<ArchivedState<ScratchDisk>, BackupError> {
        if let Moment::Revision(revision) = moment {
            self.selected = position_of_revision(&self.ancestors, revision.get());
            if revision.get() < self.ancestors[self.selected].first_revision
                && self.is_before_restore(revision)
            {
                return Err(discarded(moment, self.last_revision(self.selected + 1)));
            }
            let archive = self.archive_up_to(moment, |copies| moment.copy_before(copies))?;
            return self.restore_from(&archive, moment);
        }
        loop {
            let archive = self.archive_up_to(moment, |copies| moment.copy_before(copies))?;
            let has_parent = self.selected + 1 < self.ancestors.len();
            match self.restore_from(&archive, moment) {
                Err(BackupError::UnknownTime(UnknownTime::BeforeHistory)) if has_parent => {
                    self.selected += 1;
                }
                // Only a later write that the restore has kept shows that the time is before it.
                Ok(state) if state.revision() >= self.last_revision(self.selected) => {
                    return Err(discarded(moment, self.last_revision(self.selected)));
                }
                result => return result,
            }
        }
    }

    /// Restores a moment. Refuses the state of a migration that did not have all keys yet.
    pub(crate) fn restore_complete(
        &mut self,
        moment: Moment,
    ) -> Result<ArchivedState<ScratchDisk>, BackupError> {
        let state = self.restore(moment)?;
        if state.source().store.is_incomplete() {
            return Err(BackupError::NotCovered(moment.into()));
        }
        Ok(state)
    }

    /// Also tries some earlier full copies than those of `archive`, if an object is corrupt.
    fn restore_from(
        &self,
        archive: &Archive<ScratchDisk>,
        moment: Moment,
    ) -> Result<ArchivedState<ScratchDisk>, BackupError> {
        let result = archive.restore(moment.into());
        if !archive.has_older_copies || !matches!(result, Err(BackupError::Corrupt(..))) {
            return result;
        }
        let earlier = |copies: &[_]| moment.copy_before(copies).saturating_sub(FALLBACK_COPIES);
        self.archive(earlier)?.restore(moment.into())
    }

    pub(crate) fn note(&mut self, error: BackupError) {
        let is_corrupt = matches!(error, BackupError::Corrupt(..));
        let mut problem = SearchError::from(error).to_string();
        if is_corrupt {
            // A member lists only the last full copy before the search, to save memory.
            problem += &format!(". `{}` also tries earlier full copies", self.command);
        }
        self.problems.push(problem);
        self.problems.dedup();
    }
}

#[cfg(test)]
mod tests {
    use quorate_store::{Timeline, TimelineId};

    use super::*;

    /// LOOKBACK-4.
    #[tokio::test(start_paused = true)]
    async fn a_hanging_backup_store_takes_one_thread_and_fails_each_search() {
        let directory = tempfile::tempdir().unwrap();
        let timeline = Some(Timeline::new(TimelineId::derive([1])));
        let access = BackupAccess {
            location: Location { url: directory.path().display().to_string(), key_file: None },
            ancestry: Ancestry { timeline, ..Ancestry::default() },
            data_dir: directory.path().to_owned(),
            max_memory_bytes: u64::MAX,
        };
        let memory = CallMemory::for_member();
        let (release, released) = std::sync::mpsc::channel::<()>();
        let hanging = access.clone().run(&memory, "", move |_| Ok(released.recv())).await;
        assert!(matches!(hanging, Err(SearchError::Stalled)));
        for _ in 0..100 {
            let result = access.clone().run(&memory, "", |_| Ok(())).await;
            assert!(matches!(result, Err(SearchError::Busy)));
        }
        drop(release);
        tokio::time::resume();
        access.run(&memory, "", |_| Ok(())).await.unwrap();
    }
}
