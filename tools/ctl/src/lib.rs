//! `quoratectl`: a command line client for etcd's v3 API, compatible with `etcdctl`.
//!
//! Each command or family has a file: a type for its arguments, whose documentation is the help,
//! and `run`, which sends requests and prints responses. Called as `etcdctl`, it uses that name.
//!
//! Owns flags, output formats and exit codes. The server decides what requests mean.
//!
//! Source: docs/spec/v3-api.md §4.1.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod arguments;
mod cli;
mod commands;
mod context;
mod extra_arguments;
mod from_backup;
mod help;
mod input;
mod message;
mod print;

use std::io::Write as _;
use std::process::ExitCode;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::{note, runtime, usage};

pub use cli::command as command_line;

/// Executes the command line of this process.
pub fn main() -> ExitCode {
    let done = match cli::parse(std::env::args_os().collect()) {
        Ok(cli) => run(cli),
        Err(error) if error.use_stderr() && !cli::is_help(&error) => {
            let code = if cli::is_extra_argument(&error) { 128 } else { 1 };
            usage::describe(error).lines().for_each(|line| note!("{line}"));
            return ExitCode::from(code);
        }
        Err(help) => write!(std::io::stdout(), "{}", help.render()).map_err(Failure::from),
    };
    done.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

fn run(cli: cli::Cli) -> Result<(), Failure> {
    let runtime = runtime()?;
    let done = runtime.block_on(cli.run());
    // Do not wait for a thread that reads standard input.
    runtime.shutdown_background();
    done
}
