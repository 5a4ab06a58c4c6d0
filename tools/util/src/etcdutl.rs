//! This program under the name `etcdutl`: the commands of etcd's tool that installers run.

mod arguments;

use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use quorate_daemon::config::version;
use quorate_etcd_files::{self as etcd_files, HashCheck};

use self::arguments::{Command, Etcdutl, Snapshot};
use crate::arguments::WriteOut;
use crate::commands::restore_snapshot;
use crate::output::{Done, finish, note, print};

/// Returns the definition of the command line.
pub fn command_line() -> clap::Command {
    Etcdutl::command()
}

/// Executes the command line of this process.
pub fn run() -> ExitCode {
    let arguments = Etcdutl::parse();
    warn_if_set("--timeout", arguments.timeout.is_some());
    match arguments.command {
        Command::Version => finish(print(format!(
            "etcdutl version: {}\nAPI version: {}\nQuorate version: {}",
            version::API_VERSION,
            version::minor(),
            version::QUORATE_VERSION
        ))),
        Command::Snapshot(Snapshot::Status { file }) => finish(status(&file, arguments.write_out)),
        Command::Snapshot(Snapshot::Restore {
            file,
            target,
            skip_hash_check,
            wal_dir,
            initial_memory_map_size,
        }) => {
            warn_if_set("--wal-dir", wal_dir.is_some());
            warn_if_set("--initial-memory-map-size", initial_memory_map_size.is_some());
            finish(restore_snapshot(&file, &target, target.settings(false), skip_hash_check))
        }
    }
}

fn status(file: &Path, write_out: WriteOut) -> Done {
    let status = etcd_files::etcdutl_status(&etcd_files::open(file, HashCheck::Skipped)?);
    let status = status.map_err(|error| format!("{}: {error}", file.display()))?;
    print(write_out.format(&status))
}

fn warn_if_set(flag: &str, is_set: bool) {
    if is_set {
        note(format!("warning: {flag} has no effect in Quorate"));
    }
}
