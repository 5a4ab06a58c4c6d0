//! Finds out from the command line whether to run the server or one of the commands.

use std::ffi::OsString;
use std::io;
use std::path::Path;

use quorate_client::cli::suggestions::{with_restore_tip, without_hidden};
use quorate_client::cli::usage;
use quorate_daemon::config::{self, Config, ParsedFlags, Query, UsageError};
use quorate_migrate::Migrate;
use quorate_util::{Init, Rescue, RestoreBackup, Util, UtilCommand};

use crate::completion::command_line;
use crate::help;

/// What to do, according to the command line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Invocation {
    /// Run a server. The warnings are about settings without the expected effect. Log them once the
    /// log is open.
    Serve(Box<Config>, Vec<String>),
    /// Print [`version::text`](config::version::text).
    Version,
    /// Print this text.
    Help(String),
    /// Execute a command of `quorate util`.
    Util(Box<UtilCommand>),
    /// Create the files of a cluster.
    Init(Box<Init>),
    /// Copy a running etcd.
    Migrate(Box<Migrate>),
    /// Bring back a cluster from the data that is left.
    Rescue(Box<Rescue>),
    /// Restore a snapshot or a continuous backup.
    Restore(Box<RestoreBackup>),
    /// Run a cluster of three to try out. All members get these flags.
    Demo(Vec<String>),
    /// Run a disposable server for tests, and print these warnings about its flags.
    TestServer(Box<Config>, Vec<String>),
}

/// Reads the command line and the environment. `args` does not contain the name of the program.
///
/// # Errors
/// [`UsageError`] has etcd's texts and exit codes, if etcd has them.
pub fn parse(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> Result<Invocation, UsageError> {
    let mut args = args
        .into_iter()
        .map(|arg| {
            arg.into_string()
                .map_err(|arg| UsageError::flags(format!("argument {arg:?} is not UTF-8")))
        })
        .collect::<Result<Vec<_>, _>>()?;
    if args.first().is_some_and(|arg| arg == "help") {
        args = help_arguments(&args[1..])?;
    }
    match args.first().map(String::as_str) {
        Some("util") => {
            return parse_command(args, |util: Util| Invocation::Util(util.command.into()));
        }
        Some("init") => return parse_command(args, |init: Init| Invocation::Init(init.into())),
        Some("migrate") => {
            return parse_command(args, |migrate: Migrate| Invocation::Migrate(migrate.into()));
        }
        Some("rescue") => {
            return parse_command(args, |rescue: Rescue| Invocation::Rescue(rescue.into()));
        }
        Some("restore") => {
            return parse_command(args, |restore: RestoreBackup| {
                Invocation::Restore(restore.into())
            });
        }
        Some("demo") => {
            return Ok(match config::parse_demo(args[1..].to_vec(), env)? {
                ParsedFlags::Run(flags) => Invocation::Demo(flags),
                ParsedFlags::Query(Query::Overview | Query::Help) => {
                    Invocation::Help(help::DEMO.into())
                }
                ParsedFlags::Query(Query::Version) => Invocation::Version,
            });
        }
        Some("test-server") => return parse_test_server(args[1..].to_vec()),
        Some(command @ ("gateway" | "grpc-proxy")) => {
            return Err(UsageError::config(format!("Quorate has no command '{command}'")));
        }
        Some(word) if !word.starts_with('-') => return Err(unknown_command(word)),
        _ => {}
    }
    Ok(match config::parse(args, env, read_file)? {
        ParsedFlags::Run((config, warnings)) => Invocation::Serve(Box::new(config), warnings),
        ParsedFlags::Query(Query::Overview) => Invocation::Help(help::overview()),
        ParsedFlags::Query(Query::Help) => Invocation::Help(help::text()),
        ParsedFlags::Query(Query::Version) => Invocation::Version,
    })
}

fn parse_test_server(args: Vec<String>) -> Result<Invocation, UsageError> {
    Ok(match config::parse_test_server(args)? {
        ParsedFlags::Run((config, warnings)) => Invocation::TestServer(Box::new(config), warnings),
        ParsedFlags::Query(Query::Overview | Query::Help) => {
            Invocation::Help(help::TEST_SERVER.into())
        }
        ParsedFlags::Query(Query::Version) => Invocation::Version,
    })
}

/// Returns etcd's error for a stray argument, followed by the command that was probably meant.
fn unknown_command(word: &str) -> UsageError {
    let root = command_line();
    let mut names = root.get_subcommands().map(clap::Command::get_name);
    let guess = match names.find(|name| strsim::osa_distance(word, name) <= name.len() / 3) {
        Some(name) => format!("Did you mean 'quorate {name}'? "),
        None if word == "status" => "Did you mean 'quoratectl status'? ".to_owned(),
        // The client becomes the server if it is copied or linked under another name.
        None if ["get", "put", "del", "watch", "member", "endpoint"].contains(&word) => format!(
            "Did you mean 'quoratectl {word}'? This program is the client only if its name \
             contains 'quoratectl' or 'etcdctl'. "
        ),
        None => String::new(),
    };
    UsageError::config(format!("'{word}' is not a valid flag"))
        .with_advice(&format!("{guess}Run 'quorate help' for a list of commands."))
}

/// Translates the arguments of `quorate help` to the equivalent command line with a help flag.
fn help_arguments(topic: &[String]) -> Result<Vec<String>, UsageError> {
    match topic.first().map(String::as_str) {
        None | Some("help" | "-h" | "--help") => Ok(vec!["-h".to_owned()]),
        Some("demo" | "init" | "migrate" | "rescue" | "restore" | "test-server" | "util") => {
            // Stop at the first flag: it could take `--help` as its value, and run the command.
            let names = topic.iter().take_while(|word| !word.starts_with('-'));
            Ok(names.cloned().chain(["--help".to_owned()]).collect())
        }
        Some(other) => Err(UsageError::flags(format!("unknown command '{other}'"))),
    }
}

/// Parses the arguments of a command, or returns the help text that they ask for.
fn parse_command<C: clap::Parser>(
    args: Vec<String>,
    invocation: impl FnOnce(C) -> Invocation,
) -> Result<Invocation, UsageError> {
    let is_short_help = args.iter().any(|arg| arg == "-h");
    let matches = C::command().mut_args(help::hide_advanced).try_get_matches_from(args);
    if let Ok(matches) = &matches {
        let checked = quorate_util::check_secret_urls(matches);
        checked.map_err(|error| UsageError::command(format!("error: {error}\n")))?;
    }
    match matches.and_then(|matches| C::from_arg_matches(&matches)) {
        Ok(command) => Ok(invocation(command)),
        // clap reports a request for help as an error.
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => {
            // `--help` stays unwrapped: the manual pages are built from it.
            let text = error.to_string();
            Ok(Invocation::Help(if is_short_help { help::wrap(&text) } else { text }))
        }
        Err(error) => {
            let error = with_restore_tip(without_hidden(error, &C::command()));
            Err(UsageError::command(usage::describe(error)))
        }
    }
}
