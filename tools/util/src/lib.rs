//! The commands that work on the files of a member: `quorate init`, `quorate util`, `quorate
//! rescue`, `quorate restore` and `etcdutl`.
//!
//! They run on the member's host and need no cluster. All functions block, and print their results.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod arguments;
mod certificates;
mod commands;
mod confirmation;
mod earlier_backup;
pub mod etcdutl;
mod export;
mod given;
mod init;
mod interaction;
mod interrupts;
mod list;
mod observer;
mod output;
mod owner;
mod progress;
mod rescue;
mod restore;
mod secret;
mod secret_urls;
mod settings;
mod variables;

pub use arguments::{
    Import, Restore, RestoreBackup, SnapshotCommand, Subject, Util, UtilCommand, WriteOut,
};
pub use commands::execute;
pub use init::{Init, init};
pub use output::{Done, finish, note, print, print_lines};
pub use rescue::{Rescue, rescue};
pub use restore::restore;
pub use secret_urls::check_secret_urls;
pub use variables::VariablesCommand;
