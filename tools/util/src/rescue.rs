//! `quorate rescue`: its arguments, and the call of the server.

use std::path::{Path, PathBuf};

use clap::Parser;
use quorate_daemon::rescue::{Response, Task, execute};
use quorate_rescue::{Given, Options};

use crate::confirmation::Confirmation;
use crate::observer::Terminal;
use crate::output::{Done, print_lines};
use crate::owner::act_as_owner;
use crate::settings::ServerSettings;
use crate::{given, interrupts, progress};

/// Bring back a cluster that has lost its quorum or has damaged data.
///
/// Run this on the host of any server that is left. It reads this data directory, the other
/// servers and the backup, and prints a plan: which data it found, and what would be lost. Without
/// --apply, it changes nothing.
///
/// With --apply, it stops the old members that the plan names, and makes this server the only
/// member of a new cluster. The old files are kept. It refuses if the cluster can recover by
/// itself.
///
/// If the server is not running, its settings come from the ETCD_* variables, from its last start,
/// and from /etc/default/quorate.
#[derive(Clone, Debug, Eq, Parser, PartialEq)]
#[command(name = "quorate rescue", bin_name = "quorate rescue", disable_version_flag = true)]
pub struct Rescue {
    /// The server's --data-dir (default: from ETCD_DATA_DIR or ETCD_CONFIG_FILE).
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    confirmation: Confirmation,
    /// If there are several timelines, keep the one with this source.
    #[arg(long, value_name = "NAME")]
    timeline: Option<String>,
    /// Also read this data directory, snapshot or continuous backup.
    ///
    /// May be repeated. This command reads it, so the server needs no access.
    #[arg(long, value_name = "DIR|FILE|URL")]
    from: Vec<String>,
    /// Key file for an encrypted backup in --from (default: as in the ETCD_* variables).
    #[arg(long, value_name = "FILE")]
    backup_key_file: Option<String>,
    /// Raise the revision by exactly this amount, instead of deriving it from the clock.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..1 << 53))]
    bump_revision: Option<u64>,
    /// Keep the keys with a lease or TTL, although their holders may have changed.
    #[arg(long, conflicts_with = "without_leased_keys")]
    with_leased_keys: bool,
    /// Skip all leases, and the keys with a lease or TTL, such as locks and Patroni's leader key.
    #[arg(long)]
    without_leased_keys: bool,
    /// Also print the last log entry and Raft term of each source.
    #[arg(long)]
    verbose: bool,
}

/// Executes `quorate rescue`.
///
/// # Errors
/// The text for the operator.
pub fn rescue(command: &Rescue) -> Done {
    interrupts::watch()?;
    let mut settings = ServerSettings::from_environment();
    let data_dir = settings.data_dir(command.data_dir.as_deref())?;
    let key_file = match &command.backup_key_file {
        _ if command.from.is_empty() => None,
        Some(file) => Some(file.clone()),
        None => settings.get("backup-key-file")?,
    };
    settings.add_stored(&data_dir);
    let options = Options {
        timeline: command.timeline.clone(),
        from: command.from.iter().map(|from| absolute(from)).collect(),
        key_file: key_file.map(|file| absolute(&file)),
        keeps_leased_keys: command.with_leased_keys,
        omits_leased_keys: command.without_leased_keys,
        bump_revision: command.bump_revision,
        is_verbose: command.verbose,
        ..command.confirmation.options()
    };
    perform(&data_dir, Task::Rescue(options), &settings)
}

/// A path or URL for a printed command, which must work from any directory.
pub(crate) fn absolute(source: &str) -> String {
    match std::path::absolute(source) {
        Ok(path) if !source.contains("://") => path.display().to_string(),
        _ => source.to_owned(),
    }
}

pub(crate) fn perform(data_dir: &Path, mut task: Task, settings: &ServerSettings) -> Done {
    let owner = act_as_owner(data_dir)?;
    let given = match &mut task {
        Task::Rescue(options) => given::open(&owner, options).map_err(|error| error.to_string())?,
        Task::MoveAside(_) | Task::ResetRootPassword => Given(Vec::new()),
    };
    let result = progress::during("waiting for the server", || {
        execute(&owner.dir, &task, given, &Terminal, |options| settings.for_rescue(&owner, options))
    });
    match result.map_err(|error| error.to_string())? {
        Response::Done(text) => print_lines(text.lines()),
        Response::Refused(text) | Response::NotServing(text) => {
            print_lines(text.lines()).map(|_| false)
        }
    }
}
