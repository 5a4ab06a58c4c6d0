//! The audit log: one line of JSON for each write and each administrative call of a client.
//!
//! The task that serves a request formats its line (`line`, `write`) and appends it to a buffer
//! (`queue`). A thread moves the buffer to the file (`file`). Writes get their line in
//! `quorate_node::Proposer::propose_for_client`, all other calls in `quorate_api`.
//!
//! AUDITLOG-1: a line never has a value or a password, and its length is bounded.
//! AUDITLOG-2: a file that blocks delays requests only once, and briefly. A line that cannot be
//!     written is counted, and the next lines that are written are preceded by the number of lost
//!     ones.
//! AUDITLOG-3: a write that was proposed has a line with its outcome, also if its client
//!     disconnects before the response.
//! AUDITLOG-4: the files have only complete lines, and exceed their size limit only for a single
//!     longer line.
//! AUDITLOG-5: a transaction that may have taken effect, such as an undo, lists all its keys. They
//!     continue in further lines.
//! AUDITLOG-6: the line of a request that took effect is written before its response, or the
//!     member reports a [`Fault`] or lost lines.
//! AUDITLOG-7: the refused requests of clients without credentials cannot fill a file (`budget`).
//! AUDITLOG-8: if a run ends before all its lines are on the disk, the next run's first line says
//!     so (`marker`).
//!
//! Format: docs/logging.md.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod budget;
mod file;
mod line;
mod marker;
mod queue;
mod write;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_store::{Operation, Outcome, Revision};
use tokio::sync::watch;
use tokio::time::timeout;

use budget::RefusalBudget;
use file::RotatedFile;
use line::Line;
pub use line::{Client, Verdict};
pub use marker::MARKER_FILE;
use marker::Marker;
pub use queue::Fault;
use queue::{Queue, WRITE_TIMEOUT};
pub use write::LeaseKeys;
use write::Write;

/// Timeout for writing the last lines when the member stops.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of the audit log.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct AuditConfig {
    /// The file.
    pub path: PathBuf,
    /// Only writes to keys with one of these prefixes are logged. Empty: all writes.
    pub prefixes: Vec<String>,
    /// Size at which the file is rotated. `None`: never.
    pub max_bytes: Option<u64>,
}

/// Accepts lines for the audit log.
pub struct AuditLog {
    prefixes: Vec<String>,
    queue: Arc<Queue>,
    budget: Mutex<RefusalBudget>,
    marker: Marker,
    /// Closed when the thread has ended. True if the file then is complete and durable.
    ended: watch::Receiver<bool>,
}

impl AuditLog {
    /// Opens the file, and starts the thread that writes it. `data_dir` gets the [`MARKER_FILE`].
    ///
    /// # Errors
    /// If the file cannot be opened, or the thread cannot be started.
    pub fn open(config: &AuditConfig, data_dir: &Path) -> io::Result<Self> {
        // Open the file on this thread, so that a bad path fails the startup.
        let mut file = RotatedFile::open(config.path.clone(), config.max_bytes)?;
        let queue = Arc::<Queue>::default();
        let marker = Marker::create(data_dir);
        if marker.is_unclean {
            if let Err(error) = file.remove_torn_line() {
                tracing::warn!(%error, "cannot check that the audit log's last line is complete");
            }
            queue.push(&Line::unclean_start());
        }
        let (end, ended) = watch::channel(false);
        let lines = queue.clone();
        let builder = std::thread::Builder::new().name("audit-log".to_owned());
        builder.spawn(move || {
            let is_complete = lines.drain(|lines| file.append(lines));
            let synced = file.sync();
            if let Err(error) = &synced {
                tracing::error!(%error, "cannot sync the audit log");
            }
            end.send_replace(is_complete && synced.is_ok());
        })?;
        let budget = Mutex::new(RefusalBudget::new(config.max_bytes));
        Ok(Self { prefixes: config.prefixes.clone(), queue, budget, marker, ended })
    }

    /// Waits until the remaining lines are written, unless the file blocks. Later lines are lost.
    pub async fn close(&self) {
        let omitted = self.budget().take_unreported();
        self.report_omitted(omitted);
        self.queue.close();
        let mut ended = self.ended.clone();
        if timeout(CLOSE_TIMEOUT, ended.changed()).await.is_err() {
            tracing::error!("timed out flushing the audit log; the last lines may be lost");
        }
        if *ended.borrow() {
            self.marker.remove();
        }
    }

    /// Waits until all lines so far are written (AUDITLOG-6), unless the file blocks (AUDITLOG-2).
    pub async fn flush(&self) {
        // The other requests of the same Raft batch add their lines first, and share the write.
        tokio::task::yield_now().await;
        let Some(batch) = self.queue.request_write() else {
            return;
        };
        if timeout(WRITE_TIMEOUT, self.queue.wait_for(batch)).await.is_err() {
            self.queue.note_timeout(batch);
        }
    }

    /// Logs a call that is not a proposed write. `request` describes it, without values and
    /// passwords, and with its URLs redacted. `revision` is the store's revision after the call.
    pub fn call(
        &self,
        client: &Client,
        call: &str,
        request: &str,
        revision: Revision,
        verdict: Verdict<'_>,
    ) {
        let mut line = Line::begin(client, call);
        if !request.is_empty() {
            line.text("request", request);
        }
        self.push_line(client, &line.end(revision, verdict), verdict);
    }

    /// Logs a write that was refused before it could be proposed.
    pub fn refuse(&self, client: Client, operation: Operation, reason: &str) {
        let write = Write::new(client, operation);
        self.push(&write, None, Verdict::Refused(reason));
    }

    /// Number of lines that were written since the start.
    pub fn written_lines(&self) -> u64 {
        self.queue.written_lines.get()
    }

    /// Number of lines that were lost since the start (AUDITLOG-2).
    pub fn lost_lines(&self) -> u64 {
        self.queue.lost_lines.get()
    }

    /// Time since a line was last lost; `None` if none was.
    pub fn loss_age(&self) -> Option<Duration> {
        self.queue.loss_age()
    }

    /// Why lines are not being written; `None` if they are.
    pub fn fault(&self) -> Option<Fault> {
        self.queue.fault()
    }

    /// Returns whether the write has a line.
    fn push(&self, write: &Write, outcome: Option<&Outcome>, verdict: Verdict<'_>) -> bool {
        let mut has_line = false;
        write.format(&self.prefixes, outcome, verdict, |line, verdict| {
            has_line |= self.push_line(&write.client, line, verdict);
        });
        has_line
    }

    /// Returns false if the line is omitted (AUDITLOG-7).
    fn push_line(&self, client: &Client, line: &[u8], verdict: Verdict<'_>) -> bool {
        if matches!(verdict, Verdict::Refused(_)) && !client.has_credentials() {
            let decision = self.budget().spend(line.len());
            self.report_omitted(decision.omitted);
            if !decision.is_logged {
                return false;
            }
        } else {
            self.budget().refill(line.len());
        }
        self.queue.push(line);
        true
    }

    fn report_omitted(&self, count: u64) {
        if count > 0 {
            self.queue.push(&Line::omitted_refusals(count));
        }
    }

    fn budget(&self) -> MutexGuard<'_, RefusalBudget> {
        self.budget.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// A write whose outcome is not known yet. Dropping it logs that it was cancelled.
pub struct PendingWrite {
    log: Arc<AuditLog>,
    write: Write,
    is_proposed: bool,
    is_finished: bool,
}

impl PendingWrite {
    /// A write of `client` that is about to be proposed.
    pub fn new(log: Arc<AuditLog>, client: Client, operation: Operation) -> Self {
        Self { log, write: Write::new(client, operation), is_proposed: false, is_finished: false }
    }

    /// The write's operation.
    pub fn operation(&self) -> &Operation {
        &self.write.operation
    }

    /// Sets the keys that the line of a lease's revocation lists.
    pub fn set_lease_keys(&mut self, keys: LeaseKeys) {
        self.write.lease_keys = keys;
    }

    /// Records that the write may take effect from now on.
    pub fn mark_proposed(&mut self) {
        self.is_proposed = true;
    }

    /// Logs the write with its outcome in the store. Returns whether it has a line, for which the
    /// response must wait ([`AuditLog::flush`]).
    pub fn finish(&mut self, outcome: &Outcome) -> bool {
        self.is_finished = true;
        let log = &self.log;
        let write = &self.write;
        match &outcome.result {
            Ok(_) => log.push(write, Some(outcome), Verdict::Done),
            Err(refusal) => log.push(write, None, Verdict::Refused(&refusal.to_string())),
        }
    }

    /// Logs a write that has no outcome. Returns whether it has a line.
    pub fn fail(&mut self, verdict: Verdict<'_>) -> bool {
        self.is_finished = true;
        let verdict = match verdict {
            // Otherwise a client could evade AUDITLOG-7 by disconnecting during the admission.
            Verdict::Unknown(reason) if !self.is_proposed => Verdict::Refused(reason),
            verdict => verdict,
        };
        self.log.push(&self.write, None, verdict)
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if !self.is_finished {
            self.fail(Verdict::Unknown("the request was cancelled"));
        }
    }
}
