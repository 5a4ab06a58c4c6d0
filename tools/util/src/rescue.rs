//! `quorate rescue`: its arguments, and the call of the server.

use std::path::{Path, PathBuf};

use clap::Parser;
use quorate_backup_io::ScratchDisk;
use quorate_daemon::rescue::{Response, Task, execute};
use quorate_rescue::{Given, Options};

use crate::confirmation::Confirmation;
use crate::interaction::Interaction;
use crate::observer::Terminal;
use crate::output::{Done, Result, print_lines};
use crate::owner::{Owner, act_as_owner};
use crate::settings::ServerSettings;
use crate::{given, interrupts, progress};

/// Bring back a cluster that has lost its quorum or has damaged data.
///
/// Run this on the host of any server that is left. It reads this data directory, the other
/// servers and the backup, and prints a plan: which data it found, and what would be lost. On a
/// terminal, it then asks. Without a terminal or --yes, it changes nothing, and prints the command
/// that carries out the plan.
///
/// The rescue stops the old members that the plan names, and makes this server the only member of a
/// new cluster. The old files are kept. It refuses if the cluster can recover by itself.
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
    #[command(flatten)]
    interaction: Interaction,
}

/// Executes `quorate rescue`.
///
/// # Errors
/// The text for the operator.
pub fn rescue(command: &Rescue) -> Done {
    command.interaction.finish(run(command))
}

fn run(command: &Rescue) -> Done {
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
        is_verbose: command.interaction.verbose,
        ..command.confirmation.options()
    };
    replace_cluster(&data_dir, options, &settings, &command.interaction)
}

/// A path or URL for a printed command, which must work from any directory.
pub(crate) fn absolute(source: &str) -> String {
    match std::path::absolute(source) {
        Ok(path) if !source.contains("://") => path.display().to_string(),
        _ => source.to_owned(),
    }
}

/// Plans a rescue or a restore, and carries it out if the operator agrees.
pub(crate) fn replace_cluster(
    data_dir: &Path,
    mut options: Options,
    settings: &ServerSettings,
    interaction: &Interaction,
) -> Done {
    let owner = act_as_owner(data_dir)?;
    // Both steps read this one download, so a backup that grows meanwhile does not move the point.
    let Given(sources) = given::open(&owner, &mut options).map_err(|error| error.to_string())?;
    interaction.plan_and_apply(&options, |options| {
        let task = Task::Rescue(options.clone());
        match send(&owner, &task, Given(sources.clone()), settings)? {
            Response::Rescue(report) => Ok(report),
            Response::Done(text) => Err(format!("the server has sent no plan, but: {text}").into()),
        }
    })
}

/// Performs a task that needs neither a confirmation nor `--from`.
pub(crate) fn perform(data_dir: &Path, task: &Task, settings: &ServerSettings) -> Done {
    match send(&act_as_owner(data_dir)?, task, Given(Vec::new()), settings)? {
        Response::Rescue(report) => print_lines(report.text().lines()).map(|_| report.is_ok()),
        Response::Done(text) => print_lines(text.lines()),
    }
}

fn send(
    owner: &Owner,
    task: &Task,
    given: Given<ScratchDisk>,
    settings: &ServerSettings,
) -> Result<Response> {
    let result = progress::during("waiting for the server", || {
        execute(&owner.dir, task, given, &Terminal, |options| settings.for_rescue(owner, options))
    });
    Ok(result.map_err(|error| error.to_string())?)
}
