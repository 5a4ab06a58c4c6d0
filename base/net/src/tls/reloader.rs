//! A thread that reads files again, so that no other thread blocks if their volume hangs.
//!
//! Each handshake requests a check and awaits it, so a changed file takes effect at the next
//! handshake. A check is also requested once a second.
//!
//! CERTFILE-3: while the files hang, their last valid content stays in use. Handshakes wait only
//!     until the hang is noticed and logged, and nothing else waits at all.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// How often the files are checked without a handshake.
const INTERVAL: Duration = Duration::from_secs(1);
/// How long a handshake waits for a check before the files count as stalled.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Only a check that is faster than this ends a stall, so that a slow volume does not flap.
const FAST_CHECK: Duration = Duration::from_millis(100);

/// The thread ends when all clones are dropped.
#[derive(Clone)]
pub(super) struct Reloader {
    /// One waiting request is enough: the next check serves all callers.
    requests: SyncSender<()>,
    progress: Arc<Progress>,
}

#[derive(Default)]
struct Progress {
    /// The paths, for the log.
    files: String,
    started_checks: AtomicU64,
    finished_checks: watch::Sender<u64>,
    is_stalled: AtomicBool,
}

impl Reloader {
    /// Starts a thread that calls `refresh` for each check. `refresh` must not hold a lock that
    /// others need while it accesses a file.
    pub(super) fn start(files: String, refresh: impl Fn() + Send + 'static) -> io::Result<Self> {
        let (requests, pending_requests) = sync_channel(1);
        let progress = Arc::new(Progress { files, ..Progress::default() });
        let reloader = Self { requests, progress: progress.clone() };
        let run = move || {
            for () in pending_requests {
                let number = progress.started_checks.fetch_add(1, SeqCst) + 1;
                let began = Instant::now();
                refresh();
                if began.elapsed() < FAST_CHECK && progress.is_stalled.swap(false, SeqCst) {
                    tracing::info!(files = progress.files, "TLS files are readable again");
                }
                progress.finished_checks.send_replace(number);
            }
        };
        let builder = thread::Builder::new().name("tls-files".to_owned());
        builder.spawn(run)?;
        Ok(reloader)
    }

    /// Waits for a check that starts after this call, unless the files are stalled.
    pub(super) async fn check(&self) {
        let progress = &self.progress;
        // A check that is already running may have read the files before they changed.
        let next = progress.started_checks.load(SeqCst) + 1;
        // If the channel is full, the queued request serves this caller too.
        let _ = self.requests.try_send(());
        if progress.is_stalled.load(SeqCst) {
            return;
        }
        let mut finished_checks = progress.finished_checks.subscribe();
        let finished = finished_checks.wait_for(|number| *number >= next);
        let is_late = timeout(STALL_TIMEOUT, finished).await.is_err();
        if is_late && !progress.is_stalled.swap(true, SeqCst) {
            tracing::warn!(
                files = progress.files,
                "timed out reading TLS files; still using the last valid version"
            );
        }
    }

    /// Describes the stall, if there is one.
    pub(super) fn stall(&self) -> Option<String> {
        let progress = &self.progress;
        progress.is_stalled.load(SeqCst).then(|| format!("timed out reading {}", progress.files))
    }

    /// Requests checks forever.
    pub(super) async fn check_periodically(self) {
        loop {
            sleep(INTERVAL).await;
            self.check().await;
        }
    }
}
