//! The command line: global flags, and the environment variables that may replace them.
//!
//! Each flag can be set by the variable `ETCDCTL_` plus its name; the command line wins.

use std::ffi::OsString;

use clap::error::{ContextKind, ErrorKind};
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory, FromArgMatches, Parser};
use quorate_client::Client;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::flags::{flags_from_variables, with_global_flags};
use quorate_client::cli::suggestions::{with_restore_tip, without_hidden};
use quorate_kubernetes::View;

use crate::commands;
use crate::context::{Context, Globals};
use crate::extra_arguments;
use crate::help::group_by_task;
use crate::print::{Format, Printer};

/// Command-line client for Quorate and etcd 3.
#[derive(Parser)]
#[command(name = "quoratectl", args_override_self = true, infer_subcommands = true)]
pub(crate) struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    command: commands::Command,
    /// The error for arguments that the command does not take.
    #[arg(skip)]
    failure: Option<Failure>,
}

impl Cli {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if let Some(failure) = self.failure {
            return Err(failure);
        }
        let Globals { connection, write_out, hex, decode, show_secrets, show_managed_fields } =
            self.globals;
        let simple = Printer::new(Format::Simple, hex);
        if let Some(done) = self.command.run_locally(&simple, &write_out, command) {
            return done;
        }
        let view = View { secrets: show_secrets, managed_fields: show_managed_fields };
        let mut print = Printer::new(Format::parse(&write_out)?, hex).with_view(view, decode)?;
        if self.command.imitates_etcdctl() {
            print = print.verbatim();
        }
        let mut settings = connection.resolve().await?;
        settings.includes_advice = !self.command.is_for_applications();
        let client = Client::new(settings)?;
        self.command.run(&Context { client, print }).await
    }
}

/// Parses the command line and the environment variables.
pub(crate) fn parse(line: Vec<OsString>) -> Result<Cli, clap::Error> {
    let command = command();
    let line = flags_after_command(&command, line);
    let mut command = extra_arguments::accept(command, "");
    let matches = match_line(&mut command, &line, std::env::vars_os())?;
    Ok(Cli {
        failure: extra_arguments::check(&matches, &line).err(),
        ..Cli::from_arg_matches(&matches)?
    })
}

fn match_line(
    command: &mut Command,
    line: &[OsString],
    variables: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<ArgMatches, clap::Error> {
    let matches = command.try_get_matches_from_mut(line);
    let matches = matches.map_err(|error| with_restore_tip(without_hidden(error, command)))?;
    // Only the parser knows which words are our flags, and which are values or belong to the
    // command that `lock` runs. So the variables are added afterwards.
    let flags = flags_from_variables(command, &matches, variables);
    if flags.is_empty() {
        return Ok(matches);
    }
    command.try_get_matches_from_mut([&line[..1], &flags, &line[1..]].concat())
}

/// The command line definition, with the name that this process was called by.
pub fn command() -> Command {
    let root = if crate::context::is_etcdctl() {
        // etcdctl 3 has no --version.
        Cli::command().name("etcdctl").bin_name("etcdctl")
    } else {
        Cli::command()
            .bin_name("quoratectl")
            .version(env!("CARGO_PKG_VERSION"))
            // Our name for this is `quorate restore`.
            .mut_subcommand("snapshot", |snapshot| {
                snapshot.mut_subcommand("restore", |restore| restore.hide(true))
            })
    };
    group_by_task(with_global_flags(root))
}

/// Moves a command's flags after its name, as in `--consistency s get k`.
fn flags_after_command(root: &Command, line: Vec<OsString>) -> Vec<OsString> {
    let mut words = line.into_iter();
    let mut before_command: Vec<OsString> = words.next().into_iter().collect();
    let mut moved = Vec::new();
    let mut lists = Vec::new();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        if !text.starts_with('-') || text.trim_start_matches('-').is_empty() {
            before_command.push(word);
            let commands = root.get_subcommands();
            let mut commands = commands.filter(|command| command.get_name().starts_with(&text));
            // A command of two words, such as `member list`.
            if commands.any(Command::has_subcommands) {
                continue;
            }
            break;
        }
        let flag = find_flag(root, &text);
        let is_global = |flag: &Arg| root.get_arguments().any(|arg| std::ptr::eq(arg, flag));
        let is_list = flag.is_some_and(|flag| matches!(flag.get_action(), ArgAction::Append));
        let to = match (flag.is_some_and(is_global), is_list) {
            (true, false) => &mut before_command,
            (true, true) => &mut lists,
            (false, _) => &mut moved,
        };
        to.push(word);
        let has_value = text.contains('=') || !text.starts_with("--") && text.len() > 2;
        // Switches only accept `--flag=value`.
        let takes_value =
            |flag: &Arg| flag.get_action().takes_values() && !flag.is_require_equals_set();
        if !has_value && flag.is_some_and(takes_value) {
            to.extend(words.next());
        }
    }
    // clap adds up the values of a list only within one command. `help` accepts no flags.
    if before_command.last().is_some_and(|word| word == "help" || word == "hel" || word == "--") {
        before_command.splice(1..1, lists.drain(..));
    }
    before_command.into_iter().chain(lists).chain(moved).chain(words).collect()
}

/// Finds the flag that an argument names (`--prefix`, `--rev=3` or `-w`), also in subcommands.
fn find_flag<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    let name = word.split('=').next().unwrap_or_default();
    let is_named = |arg: &&Arg| match name.strip_prefix("--") {
        Some(long) => arg.get_long() == Some(long),
        None => arg.get_short().is_some_and(|letter| name[1..].starts_with(letter)),
    };
    let in_subcommands = || command.get_subcommands().find_map(|command| find_flag(command, word));
    command.get_arguments().find(is_named).or_else(in_subcommands)
}

/// Whether clap prints the help because a subcommand is missing.
pub(crate) fn is_help(error: &clap::Error) -> bool {
    error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
}

/// Whether there are too many positional arguments.
pub(crate) fn is_extra_argument(error: &clap::Error) -> bool {
    let word = error.get(ContextKind::InvalidArg).map(ToString::to_string);
    error.kind() == ErrorKind::UnknownArgument && word.is_some_and(|word| !word.starts_with('-'))
}

#[cfg(test)]
mod global_flag_tests;
#[cfg(test)]
mod tests;
