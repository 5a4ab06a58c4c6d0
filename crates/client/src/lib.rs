//! The client library of `quoratectl` and `quorate-fleet`.
//!
//! Tries endpoints in turn, supports TLS and passwords, and retries requests if that is safe. Keeps
//! leases alive, with the locks that depend on them, and resumes watchers after a lost connection.
//!
//! Defines the flags for connecting, and prints no results. Its errors are messages for the user of
//! the command.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod client;
pub mod completion;
mod discovery;
pub mod failure;
mod notes;
pub mod session;
pub mod settings;
pub mod terminal;
pub mod watcher;

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use quorate_net::RecentErrors;
pub use quorate_recipes::prefix_end;
use tokio::runtime::{Builder, Runtime};

use failure::Failure;
pub use notes::note;

/// Maximum number of threads that wait for child processes or files.
const MAX_BLOCKING_THREADS: usize = 1 << 14;

/// Creates a single-threaded runtime with additional threads for blocking work.
///
/// # Errors
/// If the system denies the required resources.
pub fn runtime() -> Result<Runtime, Failure> {
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(MAX_BLOCKING_THREADS);
    let runtime = builder.enable_all().build();
    runtime.map_err(|error| Failure::error(format!("cannot create the runtime: {error}")))
}

/// How long the same error of a retried request is not written again.
const REPEAT_INTERVAL: Duration = Duration::from_secs(60);

/// Writes the error of a request that is retried to standard error, the same one at most once a
/// minute.
pub fn note_retry(error: &Failure) {
    static RECENT: Mutex<RecentErrors<String>> = Mutex::new(RecentErrors::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    if recent.is_new(error.text.clone(), REPEAT_INTERVAL, Instant::now()) {
        note!("{}; retrying", error.text);
    }
}

/// Returns this machine's id from `/etc/machine-id`.
///
/// # Errors
/// If the file is missing or empty.
pub fn machine_id() -> Result<String, Failure> {
    let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    match id.trim() {
        "" => Err(Failure::error("/etc/machine-id has no id: set --machine")),
        id => Ok(id.to_owned()),
    }
}
