//! A thread that prepares, recycles and removes segment files, and refills the disk reserve
//! ([`Reserve`]), so that the log thread does not have to.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use quorate_log::{Disk as _, DiskError, Journal, Reserve, ReserveState};
use quorate_member::{DiskSize, FileJob, SegmentFiles};
use tokio::sync::watch;

use super::{FsDisk, Segments};

/// How often a disk that is short of space is checked.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Settings of the disk reserve, from which segments and a checkpoint can be written when the disk
/// is full.
#[derive(Debug)]
pub struct ReserveOptions {
    /// Size of the longest checkpoint that the reserve must hold, in bytes.
    pub checkpoint_bytes: u64,
    /// The disk was short of space when the member stopped.
    pub is_low_on_space: bool,
    /// Receives the state of the reserve after each job.
    pub reserve_state: watch::Sender<Option<ReserveState>>,
    /// The same for the size of the disk, so that the driver never waits for the file system.
    pub disk_size: watch::Sender<Option<DiskSize>>,
}

/// A handle to the thread. Dropping it waits for all queued jobs.
#[derive(Debug)]
pub(super) struct Files {
    segments: Arc<Segments>,
    jobs: Option<Sender<FileJob>>,
    /// For each finished job, the segment that it prepared, if any.
    done: Receiver<Option<u32>>,
    /// Unfinished jobs.
    pending: usize,
    /// See [`Reserve::awaited_flag`].
    is_awaited: Arc<AtomicBool>,
    /// The last segment that was mapped for readers.
    mapped: u32,
    filled_at: Instant,
    reserve_state: watch::Receiver<Option<ReserveState>>,
    thread: Option<JoinHandle<()>>,
}

impl Files {
    /// # Panics
    /// If the system cannot start a thread.
    pub(super) fn start(
        journal: &Journal<FsDisk>,
        segments: Arc<Segments>,
        options: ReserveOptions,
    ) -> Self {
        let mut reserve = Reserve::new(
            // Not measured, because no request waits for these files.
            journal.disk().untimed(),
            journal.directory(),
            journal.config(),
            options.checkpoint_bytes,
            options.is_low_on_space,
        );
        let is_awaited = reserve.awaited_flag();
        let (jobs, todo) = channel::<FileJob>();
        let (report, done) = channel();
        let reserve_state = options.reserve_state.subscribe();
        let disk = journal.disk().untimed();
        let run = move || {
            for job in todo {
                let prepared = work(&mut reserve, job, &options.reserve_state);
                options.disk_size.send_replace(measure(&disk));
                if report.send(prepared).is_err() {
                    return;
                }
            }
        };
        let thread = Builder::new().name("quorate-files".into()).spawn(run);
        let mut files = Self {
            segments,
            jobs: Some(jobs),
            done,
            pending: 0,
            is_awaited,
            mapped: 0,
            filled_at: Instant::now(),
            reserve_state,
            thread: Some(thread.expect("a process that starts gets its first few threads")),
        };
        // Running a first job publishes the reserve's state and the disk size.
        files.send(FileJob::Reserve(0));
        files
    }

    /// While the disk is short of space, retries to fill the reserve. Returns when to call this
    /// again.
    pub(super) fn retry_if_low_on_space(&mut self) -> Duration {
        let state = *self.reserve_state.borrow();
        if !state.is_some_and(|state| state.is_low_on_space) {
            return Duration::MAX;
        }
        if self.pending == 0 && self.filled_at.elapsed() >= RETRY_INTERVAL {
            self.send(FileJob::Reserve(0));
        }
        RETRY_INTERVAL
    }

    fn take(&mut self, prepared: Option<u32>) -> Option<u32> {
        self.pending -= 1;
        prepared.inspect(|number| self.segments.map(*number))
    }
}

impl SegmentFiles for Files {
    fn send(&mut self, job: FileJob) {
        match &job {
            FileJob::Prepare(..)
            | FileJob::ReleaseSpares
            | FileJob::StopReuse(..)
            | FileJob::SaveDefrag(_) => {}
            FileJob::Recycle(freed) if freed.is_empty() => return,
            // Recycling reuses the files, so unmap them first. That waits for current readers.
            FileJob::Recycle(freed) => self.segments.unmap(freed),
            FileJob::Reserve(_) => self.filled_at = Instant::now(),
        }
        if let Some(jobs) = &self.jobs
            && jobs.send(job).is_ok()
        {
            self.pending += 1;
        }
    }

    fn ready(&mut self) -> Option<u32> {
        let mut ready = None;
        while let Ok(done) = self.done.try_recv() {
            ready = self.take(done).or(ready);
        }
        ready
    }

    fn wait(&mut self) -> Option<u32> {
        let mut ready = None;
        self.is_awaited.store(true, Ordering::Relaxed);
        while self.pending > 0 {
            let Ok(done) = self.done.recv() else { break };
            ready = self.take(done).or(ready);
        }
        self.is_awaited.store(false, Ordering::Relaxed);
        ready
    }

    fn written(&mut self, segment: u32) {
        // Checking the mapping costs system calls, so do it once per segment, not once per batch.
        if segment != self.mapped {
            self.segments.ensure_mapped(segment);
            self.mapped = segment;
        }
    }

    fn rewound(&mut self) {
        self.segments.unmap_removed();
        self.mapped = 0;
    }
}

/// Returns the segment that the job prepared, if any.
fn work(
    reserve: &mut Reserve<FsDisk>,
    job: FileJob,
    reserve_state: &watch::Sender<Option<ReserveState>>,
) -> Option<u32> {
    let done = job.run(reserve);
    // Publish the state even if the job failed: the cause may be a full disk.
    match reserve.state() {
        Ok(now) => {
            reserve_state.send_replace(Some(now));
        }
        Err(error) => tracing::error!(%error, "cannot read the size of the disk reserve"),
    }
    let warn = |error: &DiskError| {
        tracing::warn!(%error, "cannot prepare or recycle segment files");
    };
    done.inspect_err(warn).ok().flatten()
}

fn measure(disk: &FsDisk) -> Option<DiskSize> {
    let free_bytes = disk.free_bytes()?;
    let used_bytes = disk.used_bytes().inspect_err(|error| {
        tracing::warn!(%error, "cannot measure the size of the data directory");
    });
    Some(DiskSize { free_bytes, total_bytes: free_bytes + used_bytes.ok()? })
}

impl Drop for Files {
    fn drop(&mut self) {
        // Closing the channel ends the thread's loop after the queued jobs.
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // A panic there was already logged.
            let _ = thread.join();
        }
    }
}
