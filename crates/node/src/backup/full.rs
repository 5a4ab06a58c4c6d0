//! Takes full copies on a thread of their own, and deletes expired backups after each.

use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;
use tokio::sync::mpsc;

use bytes::Bytes;
use quorate_backup::{BackupError, CopyUpload, Point, Repository};
use quorate_member::transfer::Sending;
use quorate_store::{Body, ClusterTime, Requester};
use tokio::runtime::Handle;

use super::schedule::Schedule;
use super::{Backups, UploadError};
use crate::config::BackupConfig;
use crate::process::wall_clock;
use crate::spool::Spool;
use crate::state::StateReadGuard;
use crate::throttle::RequestThrottle;

/// Most versions and bytes that are read under one lock of the state machine.
const FRAME_LIMITS: (usize, usize) = (512, 512 << 10);
/// Number of frames that wait in memory for their upload.
const QUEUED_FRAMES: usize = 4;
/// A failed copy is retried after this multiple of the time that it took, so that failures cost little CPU.
const BACKOFF_FACTOR: u32 = 3;

/// The index of a copy and when it began, or an error and when to retry.
type CopyResult = Result<(u64, Instant), (UploadError, Instant)>;

/// Decides when to take a full copy.
pub(super) struct Copier<'a> {
    backups: &'a Arc<Backups>,
    config: &'a BackupConfig,
    runtime: &'a Handle,
    schedule: Schedule,
    running: Option<JoinHandle<CopyResult>>,
    failed: Option<(UploadError, Instant)>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        backups: &'a Arc<Backups>,
        config: &'a BackupConfig,
        runtime: &'a Handle,
    ) -> Self {
        Self {
            backups,
            config,
            runtime,
            schedule: Schedule::default(),
            running: None,
            failed: None,
        }
    }

    /// Why the copy that is due has failed.
    pub(super) fn error(&self) -> Option<&UploadError> {
        self.failed.as_ref().map(|(error, _)| error)
    }

    /// Collects the result of a copy that has ended. Returns whether there was one.
    pub(super) fn collect(&mut self) -> bool {
        let Some(thread) = self.running.take_if(|thread| thread.is_finished()) else {
            return false;
        };
        let result = thread.join().expect("a full copy does not panic");
        if let Ok((index, began)) = result {
            self.schedule.copied(index, began);
        }
        self.failed = result.err();
        true
    }

    /// Starts a copy if the `newest` usable one is missing or too old.
    pub(super) fn maybe_start(&mut self, newest: Option<Point>) {
        let (now, interval) = ((Instant::now(), wall_clock()), self.config.interval);
        if newest.is_some_and(|copy| !self.schedule.is_due(copy, interval, now)) {
            self.failed = None;
            return;
        }
        let began = Instant::now();
        if self.running.is_some()
            || self
                .failed
                .as_ref()
                .is_some_and(|(_, retry)| began < *retry)
        {
            return;
        }
        let (backups, config, runtime) = (
            self.backups.clone(),
            self.config.clone(),
            self.runtime.clone(),
        );
        self.running = Some(std::thread::spawn(move || {
            let copied = copy_and_expire(&backups, &config, &runtime);
            let copied = copied.map(|index| (index, began));
            copied.map_err(|error| (error, Instant::now() + began.elapsed() * BACKOFF_FACTOR))
        }));
    }
}

/// Returns the index of the copy.
fn copy_and_expire(
    backups: &Arc<Backups>,
    config: &BackupConfig,
    runtime: &Handle,
) -> Result<u64, UploadError> {
    let (began, repository) = (Instant::now(), config.location.create()?);
    // Even in an idle cluster, each copy gets an index of its own, and the current cluster time.
    runtime.block_on(backups.proposer.propose(&Requester::Member, Body::Tick))?;
    let time = backups.state.machine().time();
    let throttle = RequestThrottle::new(backups.process.metrics());
    let copy = upload_state(backups, &repository, runtime)?.finish(&|| throttle.pause())?;
    tracing::info!(
        revision = copy.point.revision,
        bytes = copy.bytes,
        took_ms = began.elapsed().as_millis() as u64,
        "backed up a full copy, and verified it by a trial restore"
    );
    if let Some(retention) = config.retention {
        let oldest = time.0.saturating_sub(retention.as_millis() as u64);
        if let Err(error) = repository.expire(ClusterTime(oldest)) {
            tracing::warn!(%error, "could not delete expired backups");
        }
    }
    Ok(copy.point.index)
}

/// Reads the state on another thread, which a slow store must not hold up.
fn upload_state<'a>(
    backups: &Arc<Backups>,
    repository: &'a Repository,
    runtime: &Handle,
) -> Result<CopyUpload<'a>, UploadError> {
    let ((sending, point, digest), guard) =
        backups
            .state
            .begin_walk(crate::Unlocked::unchecked(), |machine| {
                (
                    Sending::begin(machine),
                    Point::of(machine, wall_clock()),
                    machine.store().digest(),
                )
            });
    let mut upload = CopyUpload::new(repository, point, digest);
    let (sender, frames) = mpsc::channel(QUEUED_FRAMES);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| read_state(backups, guard, sending, sender, runtime));
        upload_frames(frames, &mut upload)?;
        reader.join().expect("reading the state does not panic")
    })?;
    Ok(upload)
}

fn upload_frames(
    mut frames: mpsc::Receiver<Bytes>,
    upload: &mut CopyUpload<'_>,
) -> Result<(), BackupError> {
    std::iter::from_fn(|| frames.blocking_recv()).try_for_each(|frame| upload.add(&frame))
}

fn read_state(
    backups: &Arc<Backups>,
    guard: StateReadGuard,
    mut sending: Sending,
    sender: mpsc::Sender<Bytes>,
    runtime: &Handle,
) -> Result<(), UploadError> {
    let (mut spool, throttle) = (
        Spool::new(&backups.reader, sender),
        RequestThrottle::new(backups.process.metrics()),
    );
    spool.send(sending.head().into())?;
    let _runtime = runtime.enter();
    let mut more = true;
    while more {
        let mut frame = Vec::new();
        more = backups
            .reader
            .read_blocking(crate::Unlocked::unchecked(), |machine, values| {
                // This runs again if a value was not in memory.
                frame.clear();
                sending.frame(machine, values, FRAME_LIMITS, &mut frame)
            })?;
        if guard.is_over() || !backups.writes_backups() {
            return Err(UploadError::NotLeader);
        }
        spool.send(frame.into())?;
        throttle.pause();
    }
    drop(guard);
    Ok(spool.finish(sending.end().into())?)
}
