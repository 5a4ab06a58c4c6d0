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
use std::path::PathBuf;
use std::time::Duration;

use quorate_api::grpc::Api;
use quorate_backup::{BackupError, Catalog, KeyFile, Owner, RecoveryTarget, Repository};
use quorate_backup_io::{Location, ScratchDisk};
use quorate_member::DiskValues;
use quorate_net::redact;
use quorate_node::MemoryBudget;
use quorate_node::disk::{Disk as _, FsDisk};
use quorate_proto::shell::quote;
use quorate_recorder::{Moment, Source, backup_flags};
use quorate_store::{Requester, Revision, Store};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;

/// How long a call waits for its turn, and then for each object.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Disk space that a replay leaves to the log, in bytes. It also leaves half of what it has found.
const MIN_FREE_BYTES: u64 = 256 << 20;
/// The memory for each name in a listing, in bytes.
const NAME_BYTES: u64 = 192;

static TURN: Semaphore = Semaphore::const_new(1);

/// The right to read the member's backup.
#[derive(Clone)]
pub(crate) struct BackupAccess {
    location: Location,
    owner: Owner,
    data_dir: PathBuf,
    /// A replay ends once the process has more anonymous memory, in bytes.
    max_memory_bytes: u64,
    /// Whether this member's uploads fail.
    pub(crate) is_failing: bool,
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
    #[error("{}", redact(&.0.to_string()))]
    Backup(#[from] BackupError),
}

/// Reads a state, and decides whether the replay continues.
type Visitor<'a> = dyn FnMut(Source<'_>) -> Result<ControlFlow<()>, BackupError> + 'a;

/// The backup of this cluster. Its methods block.
pub(crate) struct BackupReader {
    access: BackupAccess,
    repository: Repository,
    /// The command of `quoratectl` that does the same search.
    command: String,
    /// Why parts of the backup were skipped.
    pub(crate) problems: Vec<String>,
}

impl BackupAccess {
    /// Returns `None` if there is no backup, or if the requester is not root (LOOKBACK-3).
    pub(crate) async fn of(api: &Api, requester: &Requester) -> Option<Self> {
        let node = &api.node;
        let location = node.config().backup.as_ref()?.location.clone();
        let is_root =
            |store: &Store| (store.auth().rights(requester)).is_ok_and(|rights| rights.is_root());
        let owner = node.backups().owner().await;
        api.view(is_root).await.then(|| Self {
            location,
            owner,
            data_dir: node.config().data_dir.clone(),
            // Well before the member begins to close connections.
            max_memory_bytes: MemoryBudget::of(node.config()).bytes / 4 * 3,
            is_failing: (node.backups().backup_status())
                .is_some_and(|backup| !backup.error.is_empty()),
        })
    }

    /// The flags with which `quoratectl` reads the same backup.
    pub(crate) fn flags(&self) -> Vec<String> {
        let Location { url, key_file } = &self.location;
        backup_flags(url, key_file.as_ref().map(KeyFile::path))
    }

    /// Runs `work` on a thread. `command` is the subcommand of `quoratectl` that does the same.
    pub(crate) async fn run<T: Send + 'static>(
        self,
        command: &'static str,
        work: impl FnOnce(BackupReader) -> Result<T, BackupError> + Send + 'static,
    ) -> Result<T, SearchError> {
        let turn = timeout(STALL_TIMEOUT, TURN.acquire()).await.map_err(|_| SearchError::Busy)?;
        // `None` only shows that the thread makes progress.
        let (sender, mut receiver) = mpsc::channel(1);
        // Not a thread of the runtime, which would delay a shutdown.
        std::thread::spawn(move || {
            let progress = sender.clone();
            // A full channel only means that the call is busy.
            let is_needed = move || progress.try_send(None).is_ok() || !progress.is_closed();
            let result = self.open(command, is_needed).and_then(work);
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
        is_needed: impl Fn() -> bool + 'static,
    ) -> Result<BackupReader, BackupError> {
        let flags = self.flags().iter().map(|flag| format!(" {}", quote(flag))).collect::<String>();
        let command = format!("quoratectl {command}{flags}");
        let disk = FsDisk::open(&self.data_dir).map_err(BackupError::member)?;
        let free_bytes = move || disk.free_bytes().unwrap_or(u64::MAX);
        let min_free_bytes = MIN_FREE_BYTES.max(free_bytes() / 2);
        let max_bytes = self.max_memory_bytes;
        let advice = command.clone();
        let repository = self.location.open()?.of_cluster(&self.owner)?;
        // Abort the replay before it exhausts memory or disk space (LOOKBACK-1).
        let repository = repository.observed(move |download| {
            if !is_needed() {
                Err(BackupError::Abandoned)
            } else if download.bytes > 0 && quorate_os::anonymous_bytes() > Some(max_bytes) {
                Err(too_large("memory", &advice))
            } else if download.bytes > 0 && free_bytes() < min_free_bytes {
                Err(too_large("disk space", &advice))
            } else {
                Ok(())
            }
        });
        Ok(BackupReader { access: self, repository, command, problems: Vec::new() })
    }
}

fn too_large(resource: &str, command: &str) -> BackupError {
    BackupError::member(format!(
        "this member does not have enough {resource} to search that part of the backup: run \
         `{command}` with the same selection, on a machine that does"
    ))
}

impl BackupReader {
    /// Lists the backup, starting at the last full copy before `since`. Also returns whether there
    /// are older copies.
    pub(crate) fn catalog(&self, since: Moment) -> Result<(Catalog, bool), BackupError> {
        let mut copies = self.repository.copies()?;
        let first_needed = copies.iter().rposition(|copy| match since {
            Moment::Revision(revision) => copy.point.revision < revision.get(),
            Moment::Time(time) => copy.point.time < time,
        });
        let skipped = first_needed.unwrap_or(0);
        copies.drain(..skipped);
        let (first, last) = copies.first().zip(copies.last()).ok_or(BackupError::NoCopy)?;
        // The log has at most one small object for each second.
        let seconds = last.point.time.0.saturating_sub(first.point.time.0) / 1_000;
        let names = seconds.min(last.point.index - first.point.index);
        if names > self.access.max_memory_bytes / 2 / NAME_BYTES {
            return Err(too_large("memory", &self.command));
        }
        Ok((self.repository.catalog_of(copies)?, skipped > 0))
    }

    /// Calls `visit` with each state from the full copy at `position` up to the next copy. An error
    /// that may not affect the next copy is added to `problems`. Other errors are returned.
    pub(crate) fn replay(
        &mut self,
        catalog: &Catalog,
        position: usize,
        visit: &mut Visitor<'_>,
    ) -> Result<ControlFlow<()>, BackupError> {
        let mut journal = ScratchDisk::journal_in(&self.access.data_dir)?;
        let flow = quorate_backup::replay(
            &self.repository,
            catalog,
            position,
            &mut journal,
            &mut |store, values| match visit(Source {
                store,
                values,
                oldest: store.oldest_unpurged(),
            }) {
                Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                result => ControlFlow::Break(result),
            },
        );
        match flow {
            Ok(flow) => flow.break_value().unwrap_or(Ok(ControlFlow::Continue(()))),
            Err(
                error @ (BackupError::Corrupt(..)
                | BackupError::NotCovered(_)
                | BackupError::Member(_)),
            ) => {
                self.note(error);
                Ok(ControlFlow::Continue(()))
            }
            Err(error) => Err(error),
        }
    }

    /// Calls `visit` with each state, starting at the last full copy before `since`.
    pub(crate) fn replay_since(
        &mut self,
        since: Moment,
        visit: &mut Visitor<'_>,
    ) -> Result<(), BackupError> {
        let (catalog, _) = self.catalog(since)?;
        for position in 0..catalog.copies.len() {
            if self.replay(&catalog, position, visit)?.is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Restores a moment, and passes its revision to `read`.
    pub(crate) fn at<T>(
        &self,
        moment: Moment,
        read: impl FnOnce(Source<'_>, Revision) -> Result<T, BackupError>,
    ) -> Result<T, BackupError> {
        let (catalog, _) = self.catalog(moment)?;
        let target = match moment {
            Moment::Revision(revision) => RecoveryTarget::Revision(revision.get()),
            Moment::Time(time) if time < catalog.end().time => RecoveryTarget::Time(time),
            // The store has compacted writes that the backup does not have yet.
            Moment::Time(time) => return Err(BackupError::NotCovered(RecoveryTarget::Time(time))),
        };
        let mut journal = ScratchDisk::journal_in(&self.access.data_dir)?;
        let restored = quorate_backup::restore(&self.repository, &catalog, target, &mut journal)?;
        journal.sync()?;
        let store = restored.state_machine.store();
        let values = journal.disk().clone();
        read(Source::of(store, &DiskValues(values)), restored.head.revision)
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
    use super::*;

    /// LOOKBACK-4.
    #[tokio::test(start_paused = true)]
    async fn a_hanging_backup_store_takes_one_thread_and_fails_each_search() {
        let directory = tempfile::tempdir().unwrap();
        let access = BackupAccess {
            location: Location { url: directory.path().display().to_string(), key_file: None },
            owner: Owner { directories: vec![1], ..Owner::default() },
            data_dir: directory.path().to_owned(),
            max_memory_bytes: u64::MAX,
            is_failing: false,
        };
        let (release, released) = std::sync::mpsc::channel::<()>();
        let hanging = access.clone().run("", move |_| Ok(released.recv())).await;
        assert!(matches!(hanging, Err(SearchError::Stalled)));
        for _ in 0..100 {
            let result = access.clone().run("", |_| Ok(())).await;
            assert!(matches!(result, Err(SearchError::Busy)));
        }
        drop(release);
        tokio::time::resume();
        access.run("", |_| Ok(())).await.unwrap();
    }
}
