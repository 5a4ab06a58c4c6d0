//! `quorate-fleet`: schedules commands on machines, and moves them when a machine fails.
//!
//! Users write units into the cluster ([`mod@unit`]). Engines elect a leader, which assigns each
//! instance to a machine ([`engine`], with the pure function [`schedule`]). Agents run the
//! instances of their machine ([`agent`]). They communicate only through the keys of [`fleet`].
//!
//! Stores nothing outside the cluster except the output and directories of units, and uses clocks
//! only to measure the length of leases.
//!
//! It is an example, and uses Quorate only through [`quorate_client`]. Guarantees: README.md.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod agent;
mod commands;
mod engine;
mod fleet;
mod keeper;
mod launch;
mod os;
mod schedule;
mod unit;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};
use quorate_client::Client;
use quorate_client::cli::completion::Completion;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::flags::{ConnectionFlags, flags_from_variables, with_global_flags};
use quorate_client::cli::suggestions::without_hidden;
use tokio::runtime::{Builder, Runtime};

use agent::Agent;
use unit::{Instance, name};

/// An agent waits for each of its commands on a thread.
const MAX_BLOCKING_THREADS: usize = 1 << 14;

/// Keep commands running on a set of machines.
#[derive(Parser)]
#[command(name = "quorate-fleet", version)]
struct Cli {
    #[command(flatten)]
    connection: ConnectionFlags,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Assign work to machines. Run several engines for failover; only one is active.
    Engine,
    /// Run the work assigned to this machine.
    Agent(agent::Flags),
    /// Create or update units from files (web.json defines unit `web`).
    Submit {
        #[arg(required = true)]
        files: Vec<PathBuf>,
    },
    /// Start units and wait until they are running.
    Start(Names),
    /// Stop units and wait for all instances to exit.
    Stop(Names),
    /// Stop and delete units.
    Destroy(Names),
    /// List all units.
    ListUnits,
    /// List the available machines.
    ListMachines,
    /// Show where a unit is running, or why it is not.
    Status {
        #[arg(value_parser = name)]
        unit: String,
    },
    /// Show an instance's recent output: `web/2`, or `web` for the first instance.
    Journal {
        instance: Instance,
    },
    Completion(Completion),
    /// Run a command for an agent.
    #[command(hide = true)]
    Keep,
}

#[derive(clap::Args)]
struct Names {
    #[arg(required = true, value_parser = name)]
    units: Vec<String>,
}

fn command_line() -> clap::Command {
    with_global_flags(Cli::command())
}

/// Parses the command line. The variables of `quoratectl` set its global flags.
fn parse(
    mut line: Vec<OsString>,
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Cli, clap::Error> {
    let mut command = command_line();
    let matches = command.try_get_matches_from_mut(&line);
    let mut matches = matches.map_err(|error| without_hidden(error, &command))?;
    // A keeper does not connect, and its output is that of a unit.
    if matches.subcommand_name() != Some("keep") {
        line.splice(1..1, flags_from_variables(&command, &matches, variables));
        matches = command.try_get_matches_from_mut(&line)?;
    }
    Cli::from_arg_matches(&matches)
}

fn main() -> ExitCode {
    let cli = parse(std::env::args_os().collect(), std::env::vars_os());
    let Cli { connection, command } = cli.unwrap_or_else(|error| error.exit());
    let done = match command {
        Command::Keep => return keeper::keep().into(),
        Command::Completion(completion) => {
            std::io::stdout().write_all(&completion.script(command_line())).map_err(Failure::from)
        }
        command => runtime().and_then(|runtime| runtime.block_on(run(connection, command))),
    };
    done.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

fn runtime() -> Result<Runtime, Failure> {
    let mut builder = Builder::new_current_thread();
    builder.max_blocking_threads(MAX_BLOCKING_THREADS).enable_all();
    builder.build().map_err(|error| Failure::error(format!("cannot create the runtime: {error}")))
}

async fn run(connection: ConnectionFlags, command: Command) -> Result<(), Failure> {
    let client = Client::new(connection.resolve().await?)?;
    match command {
        Command::Engine => engine::run(&client).await.map(|never| match never {}),
        Command::Agent(flags) => Agent::new(client, flags)?.run().await,
        Command::Submit { files } => commands::submit(&client, &files).await,
        Command::Start(names) => commands::set(&client, &names.units, true).await,
        Command::Stop(names) => commands::set(&client, &names.units, false).await,
        Command::Destroy(names) => commands::destroy(&client, &names.units).await,
        Command::ListUnits => commands::list_units(&client).await,
        Command::ListMachines => commands::list_machines(&client).await,
        Command::Status { unit } => commands::status(&client, &unit).await,
        Command::Journal { instance } => commands::journal(&client, &instance).await,
        Command::Completion(_) | Command::Keep => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoratectl_variables_set_flags_missing_from_the_command_line() {
        let variables = [
            ("ETCDCTL_ENDPOINTS", "https://a:1,https://b:1"),
            ("ETCDCTL_CACERT", "ca.crt"),
            ("ETCDCTL_USER", "root:secret"),
            ("ETCDCTL_WRITE_OUT", "json"),
        ];
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let line = ["quorate-fleet", "--user", "ann:pass", "engine"].map(OsString::from);
        let cli = parse(line.to_vec(), variables);
        let flags = cli.unwrap_or_else(|error| panic!("{error}")).connection;
        assert_eq!(flags.endpoints, ["https://a:1", "https://b:1"]);
        assert_eq!(flags.cacert, Some("ca.crt".into()));
        assert_eq!(flags.user, "ann:pass");
    }
}
