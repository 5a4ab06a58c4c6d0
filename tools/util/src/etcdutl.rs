//! This program under the name `etcdutl`: the commands of etcd's tool that installers run.

mod arguments;

use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
use quorate_client::cli::usage;
use quorate_daemon::config::version;
use quorate_etcd_files as etcd_files;

use self::arguments::{Command, Etcdutl, Snapshot};
use crate::arguments::{Restore, WriteOut};
use crate::commands::{print_status, restore_snapshot};
use crate::output::{Done, finish, note, print_lines};
use crate::secret_urls::check_secret_urls;
use crate::settings::ServerSettings;

/// etcd's tool does not read the server's settings, so scripts expect the defaults even if they are
/// set. The settings that only Quorate has still guard against a split brain.
const SERVER_FLAGS: [&str; 3] = ["join", "backup-to", "backup-key-file"];

/// Returns the definition of the command line.
pub fn command_line() -> clap::Command {
    Etcdutl::command()
}

/// Executes the command line of this process.
pub fn run() -> ExitCode {
    let matches = match command_line().try_get_matches() {
        Ok(matches) => matches,
        Err(error) if error.use_stderr() => {
            usage::describe(error).lines().for_each(|line| quorate_client::note!("{line}"));
            return ExitCode::from(2);
        }
        Err(help) => help.exit(),
    };
    if let Err(error) = check_secret_urls(&matches) {
        return finish(Err(error.into()));
    }
    let arguments = Etcdutl::from_arg_matches(&matches).expect("clap has checked them");
    warn_if_set("--timeout", arguments.timeout.is_some());
    match arguments.command {
        Command::Version => finish(print_lines([
            format!("etcdutl version: {}", version::API_VERSION),
            format!("API version: {}", version::minor()),
            format!("Quorate version: {}", version::QUORATE_VERSION),
        ])),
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
            finish(restore(&file, *target, skip_hash_check))
        }
    }
}

fn status(file: &Path, write_out: WriteOut) -> Done {
    print_status(file, |database| Ok(write_out.format(&etcd_files::etcdutl_status(database)?)))
}

fn restore(file: &Path, mut target: Restore, skip_hash_check: bool) -> Done {
    ServerSettings::from_environment().complete(&mut target, &SERVER_FLAGS)?;
    restore_snapshot(file, &target, target.settings(false), skip_hash_check)?.print()
}

fn warn_if_set(flag: &str, is_set: bool) {
    if is_set {
        note(format!("warning: {flag} has no effect in Quorate"));
    }
}
