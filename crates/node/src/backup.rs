//! Continuous backups: the leader uploads its applied entries every second, and a full copy at an interval.
//!
//! Uploads run on threads of their own. The driver only records where the applied entries are in the log ([`Backlog`]),
//! so a slow or unreachable repository never delays a write. Followers record them too, so that a new leader can continue.
//!
//! Source: docs/decisions/014-backups.md.

mod backlog;
mod full;
mod schedule;
mod upload;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorate_backup::{BackupError, Location, Verified};
use quorate_log::{Identity, Journal, LogError};
use quorate_net::redact;
use quorate_proto::inspect::BackupStatus;
use quorate_store::ValueError;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::cluster::Cluster;
use crate::config::BackupConfig;
use crate::disk::FsDisk;
use crate::error::Unavailable;
use crate::process::{Process, wall_clock};
use crate::proposer::Proposer;
use crate::reader::Reader;
use crate::state::State;
pub(crate) use backlog::Backlog;
use full::Copier;
use upload::Uploader;

/// Pause between uploads of the log.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Time for the last upload when the member stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// An upload that takes longer is reported as a failure.
const STALL_TIMEOUT: Duration = Duration::from_secs(15);
/// A lasting failure is logged at this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// The time of the last upload is corrected if the wall clock has since jumped by more than this.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The backup state of a member.
pub struct Backups {
    pub(crate) process: Arc<Process>,
    pub(crate) state: Arc<State>,
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) backlog: Mutex<Backlog>,
    pub(crate) progress: Mutex<Progress>,
    /// The warning about a store that ignores conditional writes.
    pub(crate) store_warning: OnceLock<()>,
}

#[derive(Default)]
pub(crate) struct Progress {
    status: BackupStatus,
    /// When the upload in progress began.
    busy_since: Option<Instant>,
    /// `status.complete_at` by the monotonic clock.
    complete_at: Option<Instant>,
    /// Later writes may not be restorable from full copies up to this log index.
    damaged_index: u64,
}

/// The thread that uploads the log.
pub(crate) struct BackupThread {
    stop: mpsc::Sender<()>,
    ended: oneshot::Receiver<()>,
}

/// Why an upload has failed. It is retried.
#[derive(Debug, thiserror::Error)]
enum UploadError {
    #[error(transparent)]
    Backup(#[from] BackupError),
    #[error(transparent)]
    Value(#[from] ValueError),
    #[error(transparent)]
    Unavailable(#[from] Unavailable),
    #[error("cannot take a full copy: {0}")]
    Spool(#[from] std::io::Error),
    #[error("backups have stopped until the next start: see the panic in the log")]
    Panicked,
    #[error("entries were removed from the log before they were uploaded")]
    Behind,
    #[error("this member is no longer the leader")]
    NotLeader,
}

impl Backups {
    pub(crate) fn backlog(&self) -> MutexGuard<'_, Backlog> {
        self.backlog.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn progress(&self) -> MutexGuard<'_, Progress> {
        self.progress.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl BackupThread {
    /// Returns `None` if backups are disabled.
    pub(crate) fn start(backups: &Arc<Backups>) -> Option<Self> {
        let config = backups.process.config().backup.clone()?;
        let ((stop, stopping), (end, ended)) = (mpsc::channel(), oneshot::channel());
        let (backups, runtime) = (backups.clone(), Handle::current());
        std::thread::spawn(move || {
            if catch_unwind(AssertUnwindSafe(|| {
                run(&backups, &config, &runtime, &stopping)
            }))
            .is_err()
            {
                report(&backups, Some(&UploadError::Panicked), &mut None);
            }
            drop(end);
        });
        Some(Self { stop, ended })
    }

    /// Uploads the remaining entries.
    pub(crate) async fn stop(self) {
        drop(self.stop);
        if tokio::time::timeout(STOP_TIMEOUT, self.ended)
            .await
            .is_err()
        {
            tracing::warn!("stopping before the last writes are backed up");
        }
    }
}

fn run(backups: &Arc<Backups>, config: &BackupConfig, runtime: &Handle, stopping: &Receiver<()>) {
    let mut copier = Copier::new(backups, config, runtime);
    let (mut uploader, mut logged) = (None, None::<Instant>);
    let mut pause = backups.process.config().heartbeat_interval;
    while stopping.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        if !backups.writes_backups() {
            upload_rest(uploader.take());
            backups.progress().status.error.clear();
            continue;
        }
        pause = UPLOAD_INTERVAL;
        let resume = || Uploader::resume(backups, &config.location, runtime);
        backups.progress().busy_since = Some(Instant::now());
        let uploaded = uploader
            .take()
            .map_or_else(resume, Ok)
            .and_then(|mut uploader| {
                if copier.collect() || uploader.next_check <= Instant::now() {
                    uploader.check()?;
                }
                uploader.upload()?;
                copier.maybe_start(uploader.copy());
                Ok(uploader)
            });
        backups.progress().busy_since = None;
        // Uploads continue with the old key, so that putting it back is enough.
        let key_error = config.location.check_key().err().map(UploadError::from);
        let error = uploaded
            .as_ref()
            .err()
            .or(key_error.as_ref())
            .or(copier.error());
        report(backups, error, &mut logged);
        uploader = uploaded.ok();
    }
    upload_rest(uploader);
}

/// Uploads the last entries of a former leader, because the next one may stop before its first upload.
fn upload_rest(uploader: Option<Uploader<'_>>) {
    if let Some(Err(error)) = uploader.map(|mut uploader| uploader.upload()) {
        tracing::warn!(%error, "could not back up the last writes");
    }
}

/// `logged` is when the current failure was last logged.
fn report(backups: &Arc<Backups>, error: Option<&UploadError>, logged: &mut Option<Instant>) {
    let text = error.map(|error| redact(&error.to_string()).into_owned());
    backups.progress().status.error = text.unwrap_or_default();
    match error {
        Some(error) if logged.is_none_or(|at| at.elapsed() > LOG_INTERVAL) => {
            tracing::error!(%error, "cannot write the backup");
            *logged = Some(Instant::now());
        }
        None if logged.take().is_some() => tracing::info!("backups have resumed"),
        Some(_) | None => {}
    }
}

impl Backups {
    /// The state of the backup when this member last wrote it; `None` if backups are disabled.
    pub fn backup_status(&self) -> Option<BackupStatus> {
        let location = &self.process.config().backup.as_ref()?.location;
        let progress = self.progress();
        let mut status = BackupStatus {
            url: location.url.clone(),
            is_encrypted: location.key_file.is_some(),
            ..progress.status.clone()
        };
        if let Some(complete_at) = progress.complete_at {
            // BACKUP-6: ages stay correct if the clock was wrong at the last upload.
            let time = wall_clock()
                .0
                .saturating_sub(complete_at.elapsed().as_millis() as u64);
            if time.abs_diff(status.complete_at) > CLOCK_TOLERANCE_MS {
                status.complete_at = time;
            }
        }
        let busy = progress
            .busy_since
            .map_or(Duration::ZERO, |since| since.elapsed());
        if status.error.is_empty() && busy > STALL_TIMEOUT {
            status.error = format!("no upload has finished for {} s", busy.as_secs());
        }
        Some(status)
    }

    /// Verifies a backup, with a trial restore into a temporary directory. After a problem, a leader takes a full copy. Blocks.
    ///
    /// # Errors
    /// As [`quorate_backup::verify`], and those of the directory.
    pub fn verify_backup(&self, location: &Location) -> Result<Verified, BackupError> {
        location.check_key()?;
        let directory = tempfile::tempdir();
        let directory =
            directory.map_err(|error| BackupError::File(std::env::temp_dir(), error))?;
        let disk = FsDisk::open(directory.path()).map_err(LogError::from)?;
        let config = quorate_log::Config::default();
        let identity = Identity::create(&disk, config, crate::random::random(), 0, 0)?;
        let (mut journal, _) = Journal::open(disk, identity.directory, config, None)?;
        let verified = quorate_backup::verify(&location.open()?, &mut journal)?;
        if !verified.problems.is_empty() {
            self.note_backup_damage();
        }
        Ok(verified)
    }

    /// Makes the leader take a new full copy.
    fn note_backup_damage(&self) {
        let index = self.state.machine().applied().0;
        self.progress().damaged_index = index;
    }

    fn writes_backups(&self) -> bool {
        let id = self.process.member_id();
        let own = self
            .state
            .machine()
            .store()
            .members()
            .get(&id)
            .map(|own| own.storage);
        let is_published = own == Some(self.process.storage_id());
        is_published && self.cluster.status().leader == Some(id) && self.state.admit().is_ok()
    }
}
