//! What command line programs share on top of the client library: the flags for connecting, the
//! time syntax, YAML, prompts, shell completion, notes, progress, and exit codes.
//!
//! Prints no results, and sends no requests.

pub mod completion;
mod discovery;
pub mod failure;
pub mod flags;
mod notes;
pub mod progress;
pub mod prompt;
pub mod retries;
pub mod setting;
pub mod suggestions;
pub mod terminal;
pub mod time;
pub mod usage;
pub mod yaml;

use tokio::runtime::{Builder, Runtime};

use failure::Failure;
pub use notes::note;

pub use crate::note;

/// Creates a single-threaded runtime with additional threads for blocking work.
///
/// # Errors
/// If the system denies the required resources.
pub fn runtime() -> Result<Runtime, Failure> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| Failure::error(format!("cannot create the runtime: {error}")))
}

/// Returns this machine's id from `/etc/machine-id`.
///
/// # Errors
/// If the file is missing or empty.
pub fn machine_id() -> Result<String, Failure> {
    let id = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    match id.trim() {
        "" => Err(Failure::error("/etc/machine-id is missing or empty: set --machine")),
        id => Ok(id.to_owned()),
    }
}
