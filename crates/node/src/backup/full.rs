//! Takes full copies on a thread of their own, and deletes expired backups after each.

use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_backup::{CopyUpload, Point, Repository};
use quorate_member::transfer::Sending;
use quorate_store::UnixMs;
use tokio::runtime::Handle;

use super::UploadError;
use crate::config::BackupConfig;
use crate::throttle::RequestThrottle;
use crate::{Node, wall_clock};

/// Most versions and bytes that are read under one lock of the state machine.
const FRAME_LIMITS: (usize, usize) = (512, 512 << 10);
/// A failed copy is retried after this multiple of the time that it took, so that failures cost little CPU.
const BACKOFF_FACTOR: u32 = 3;

/// Decides when to take a full copy.
pub(super) struct Copier<'a> {
    node: &'a Node,
    config: &'a BackupConfig,
    runtime: &'a Handle,
    /// An error comes with the time of the retry.
    running: Option<JoinHandle<Result<(), (UploadError, Instant)>>>,
    failed: Option<(UploadError, Instant)>,
}

impl<'a> Copier<'a> {
    pub(super) fn new(node: &'a Node, config: &'a BackupConfig, runtime: &'a Handle) -> Self {
        Self {
            node,
            config,
            runtime,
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
        self.failed = thread.join().expect("a full copy does not panic").err();
        true
    }

    /// Starts a copy if the `newest` usable one is missing or too old.
    pub(super) fn maybe_start(&mut self, newest: Option<Point>) {
        let age = |copy: Point| Duration::from_millis(wall_clock().0.abs_diff(copy.time.0));
        if newest.is_some_and(|copy| age(copy) < self.config.interval) {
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
        let (node, config, runtime) =
            (self.node.clone(), self.config.clone(), self.runtime.clone());
        self.running = Some(std::thread::spawn(move || {
            let copied = copy_and_expire(&node, &config, &runtime);
            copied.map_err(|error| (error, Instant::now() + began.elapsed() * BACKOFF_FACTOR))
        }));
    }
}

fn copy_and_expire(
    node: &Node,
    config: &BackupConfig,
    runtime: &Handle,
) -> Result<(), UploadError> {
    let (began, repository) = (Instant::now(), config.location.create()?);
    let throttle = RequestThrottle::new(node);
    let pause = || throttle.pause(node);
    let copy = upload_state(node, &repository, runtime, &pause)?.finish(&pause)?;
    tracing::info!(
        revision = copy.point.revision,
        bytes = copy.bytes,
        took_ms = began.elapsed().as_millis() as u64,
        "backed up a full copy, and verified it by a trial restore"
    );
    if let Some(retention) = config.retention {
        let oldest = wall_clock().0.saturating_sub(retention.as_millis() as u64);
        if let Err(error) = repository.expire(UnixMs(oldest)) {
            tracing::warn!(%error, "could not delete expired backups");
        }
    }
    Ok(())
}

fn upload_state<'a>(
    node: &Node,
    repository: &'a Repository,
    runtime: &Handle,
    pause: &dyn Fn(),
) -> Result<CopyUpload<'a>, UploadError> {
    let mut machine = node.0.machine_mut();
    let (guard, mut sending) = (node.guard_state(), Sending::begin(&mut machine));
    let (point, digest) = (Point::of(&machine, wall_clock()), machine.store().digest());
    drop(machine);
    let mut upload = CopyUpload::new(repository, point, digest);
    upload.add(&sending.head())?;
    let (mut frame, mut more) = (Vec::new(), true);
    while more {
        more = runtime.block_on(node.read(|machine, values| {
            // This runs again if a value was not in memory.
            frame.clear();
            sending.frame(machine, values, FRAME_LIMITS, &mut frame)
        }))?;
        if guard.is_over() || !node.writes_backups() {
            return Err(UploadError::NotLeader);
        }
        upload.add(&frame)?;
        pause();
    }
    upload.add(&sending.end())?;
    Ok(upload)
}
