//! The audit log: one line of JSON for each write and each administrative call of a client.
//!
//! The task that serves a request formats its line (`line`, `write`) and appends it to a buffer
//! (`queue`). A thread moves the buffer to the file (`file`). Writes get their line in
//! `quorate_node::Proposer::propose_for_client`, all other calls in `quorate_api`.
//!
//! AUDITLOG-1: a line never has a value or a password, and its length is bounded.
//! AUDITLOG-2: no request waits for the file. A line that cannot be written is counted, and the
//!     next lines that are written are preceded by the number of lost ones.
//! AUDITLOG-3: a write that was proposed has a line with its outcome, also if its client
//!     disconnects before the response.
//! AUDITLOG-4: the files have only complete lines, and exceed their size limit only for a single
//!     longer line.
//! AUDITLOG-5: a transaction that may have taken effect, such as an undo, lists all its keys. They
//!     continue in further lines.
//!
//! Format: docs/logging.md.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod file;
mod line;
mod queue;
mod write;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_store::{Operation, Outcome, Revision};
use tokio::sync::watch;
use tokio::time::timeout;

use file::RotatedFile;
use line::Line;
pub use line::{Client, Verdict};
use queue::Queue;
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
    /// Closed when the thread has ended.
    ended: watch::Receiver<()>,
}

impl AuditLog {
    /// Opens the file, and starts the thread that writes it.
    ///
    /// # Errors
    /// If the file cannot be opened, or the thread cannot be started.
    pub fn open(config: &AuditConfig) -> io::Result<Self> {
        // Open the file on this thread, so that a bad path fails the startup.
        let mut file = RotatedFile::open(config.path.clone(), config.max_bytes)?;
        let queue = Arc::<Queue>::default();
        let (end, ended) = watch::channel(());
        let lines = queue.clone();
        let builder = std::thread::Builder::new().name("audit-log".to_owned());
        builder.spawn(move || {
            lines.drain(|lines| file.append(lines));
            drop(end);
        })?;
        Ok(Self { prefixes: config.prefixes.clone(), queue, ended })
    }

    /// Waits until the remaining lines are written, unless the file blocks. Later lines are lost.
    pub async fn close(&self) {
        self.queue.close();
        let mut ended = self.ended.clone();
        // Nothing is ever sent: `changed` returns when the thread drops the sender.
        if timeout(CLOSE_TIMEOUT, ended.changed()).await.is_err() {
            tracing::error!("timed out flushing the audit log; the last lines were lost");
        }
    }

    /// Logs a call that is not a proposed write. `request` describes it, without values and
    /// passwords. `revision` is the store's revision after the call.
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
            line.text("request", &quorate_net::redact(request));
        }
        self.queue.push(&line.end(revision, verdict));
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

    fn push(&self, write: &Write, outcome: Option<&Outcome>, verdict: Verdict<'_>) {
        write.format(&self.prefixes, outcome, verdict, |line| self.queue.push(line));
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.queue.close();
    }
}

/// A write whose outcome is not known yet. Dropping it logs an unknown outcome.
pub struct PendingWrite {
    log: Arc<AuditLog>,
    write: Write,
    is_finished: bool,
}

impl PendingWrite {
    /// A write of `client` that is about to be proposed.
    pub fn new(log: Arc<AuditLog>, client: Client, operation: Operation) -> Self {
        Self { log, write: Write::new(client, operation), is_finished: false }
    }

    /// The write's operation.
    pub fn operation(&self) -> &Operation {
        &self.write.operation
    }

    /// Sets the keys that the line of a lease's revocation lists.
    pub fn set_lease_keys(&mut self, keys: LeaseKeys) {
        self.write.lease_keys = keys;
    }

    /// Logs the write with its outcome in the store.
    pub fn finish(&mut self, outcome: &Outcome) {
        self.is_finished = true;
        let log = &self.log;
        let write = &self.write;
        match &outcome.result {
            Ok(_) => log.push(write, Some(outcome), Verdict::Done),
            Err(refusal) => log.push(write, None, Verdict::Refused(&refusal.to_string())),
        }
    }

    /// Logs a write that has no outcome.
    pub fn fail(&mut self, verdict: Verdict<'_>) {
        self.is_finished = true;
        self.log.push(&self.write, None, verdict);
    }
}

impl Drop for PendingWrite {
    fn drop(&mut self) {
        if !self.is_finished {
            self.fail(Verdict::Unknown("the request was cancelled"));
        }
    }
}
