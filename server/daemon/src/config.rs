//! Reads etcd's flags, `ETCD_*` variables and config file into one [`Config`].
//!
//! [`parse`] has no side effects: the arguments, the environment and a function that reads the file
//! are its parameters. A [`Config`] has been checked completely.
//!
//! Each flag is a row of a `table`. The command line, the variables and the file are first read as
//! texts (`settings`), and `rules` converts the texts to a `Config`. `clap` is used only for
//! commands such as `quorate util`. It supports neither Go's syntax (`-name x`, `--debug` without a
//! value) nor YAML, and the code to translate them would be longer than the table.
//!
//! CONFIG-1: every setting has an effect, causes a warning, or is refused.
//! CONFIG-2: with a config file, flags and variables are ignored with a warning.

mod backup;
mod cluster;
mod completion;
mod demo;
mod error;
pub(crate) mod etcdutl;
mod flags;
mod help;
mod invocation;
#[cfg(test)]
mod reference;
mod rules;
mod security;
mod settings;
mod syntax;
mod table;
mod traces;
mod usage;
mod util;
mod values;
mod yaml;

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use quorate_cli::suggestions::{with_restore_tip, without_hidden};
use settings::{Query, Settings};

pub use backup::{RestoreBackup, RestoreSource};
pub use cluster::{
    ClusterState, InitialCluster, Join, KeyRegistry, PeerUrls, parse_peer_urls, peer_urls_text,
};
pub use completion::command_line;
pub use error::SettingError;
pub use flags::{Flag, Kind};
pub use invocation::{Demo, Invocation};
pub use quorate_api::{AllowList, Console, version};
pub use quorate_member::AutoCompaction;
pub use quorate_migrate::Migrate;
pub use quorate_node::config::{JwtKeys, LoginConfig, TokenKind};
pub use table::flags;
pub use traces::Traces;
pub use usage::UsageError;
pub use util::{Import, Restore, SnapshotCommand, Subject, UtilCommand, WriteOut};
pub use values::{Config, LogFormat, LogOutput};

/// Reads the command line and the environment. `args` does not contain the name of the program.
///
/// # Errors
/// [`UsageError`] has etcd's texts and exit codes, if etcd has them.
pub fn parse(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl FnOnce(&Path) -> io::Result<String>,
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
            let util = parse_command::<util::Util>(args)?;
            return Ok(
                util.map_or_else(Invocation::Help, |util| Invocation::Util(util.command.into()))
            );
        }
        Some("migrate") => {
            let migrate = parse_command::<Migrate>(args)?;
            return Ok(migrate.map_or_else(Invocation::Help, |m| Invocation::Migrate(Box::new(m))));
        }
        Some("restore") => {
            let restore = parse_command::<RestoreBackup>(args)?;
            return Ok(restore.map_or_else(Invocation::Help, |r| Invocation::Restore(Box::new(r))));
        }
        Some("demo") => return demo::parse(args[1..].to_vec(), env),
        Some(command @ ("gateway" | "grpc-proxy")) => {
            return Err(UsageError::config(format!("Quorate has no command '{command}'")));
        }
        Some(word) if !word.starts_with('-') => return Err(unknown_command(word)),
        _ => {}
    }

    let mut settings = Settings::default();
    match settings.read_command_line(args)? {
        Some(Query::Overview) => return Ok(Invocation::Help(help::overview())),
        Some(Query::Help) => return Ok(Invocation::Help(help::text())),
        Some(Query::Version) => return Ok(Invocation::Version),
        None => {}
    }
    let env: Vec<_> = env.into_iter().collect();
    let misspelt = env.iter();
    let misspelt = misspelt.filter_map(|(name, value)| settings::misspelt_prefix(name, value));
    let misspelt: Vec<_> = misspelt.collect();
    let variables = settings::etcd_variables(env.iter().cloned())?;
    let from_variable = || variables.iter().find(|(name, _)| name == FILE_VARIABLE);
    // Look for a config file before reading the variables: with a file, they are ignored and must
    // not cause conflicts.
    let path = settings
        .optional::<PathBuf>("config-file")
        .or_else(|| from_variable().map(|(_, value)| value.into()));
    if let Some(path) = path {
        settings = read_config_file(&path, &settings.command_line, &variables, read_file)?;
    } else {
        settings.read_variables(&variables)?;
        settings.warnings.extend(misspelt);
    }
    settings.read_defaults(&env)?;
    let config = rules::config(&mut settings).map_err(UsageError::config)?;
    Ok(Invocation::Serve(Box::new(config), settings.warnings))
}

/// Returns etcd's error for a stray argument, followed by the command that was probably meant.
fn unknown_command(word: &str) -> UsageError {
    let mut error = UsageError::config(format!("'{word}' is not a valid flag"));
    let root = command_line();
    let mut names = root.get_subcommands().map(clap::Command::get_name);
    if let Some(name) = names.find(|name| strsim::osa_distance(word, name) <= name.len() / 3) {
        error.text += &format!("Did you mean 'quorate {name}'? ");
    } else if word == "status" {
        error.text += "Did you mean 'quoratectl status'? ";
    }
    error.text += "Run 'quorate help' for a list of commands.\n";
    error
}

/// Translates the arguments of `quorate help` to the equivalent command line with a help flag.
fn help_arguments(topic: &[String]) -> Result<Vec<String>, UsageError> {
    match topic.first().map(String::as_str) {
        None | Some("help" | "-h" | "--help") => Ok(vec!["-h".to_owned()]),
        Some("demo" | "migrate" | "restore" | "util") => {
            // Stop at the first flag: it could take `--help` as its value, and run the command.
            let names = topic.iter().take_while(|word| !word.starts_with('-'));
            Ok(names.cloned().chain(["--help".to_owned()]).collect())
        }
        Some(other) => Err(UsageError::flags(format!("unknown command '{other}'"))),
    }
}

const FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// Reads the settings from a file. Warns about flags and variables, which are ignored.
fn read_config_file(
    path: &Path,
    flags: &[String],
    variables: &[(String, String)],
    read_file: impl FnOnce(&Path) -> io::Result<String>,
) -> Result<Settings, UsageError> {
    let refuse = |reason: String| UsageError::config(format!("{}: {reason}", path.display()));
    let text = read_file(path).map_err(|error| refuse(error.to_string()))?;
    let mut settings = Settings { is_file: true, ..Settings::default() };
    yaml::read(&text, &mut settings).map_err(|error| refuse(error.to_string()))?;

    let flags = flags.iter().filter(|name| *name != "config-file");
    let names = variables.iter().map(|(name, _)| name.clone());
    let ignored: Vec<_> = flags
        .map(|name| format!("--{name}"))
        .chain(names.filter(|name| name != FILE_VARIABLE))
        .collect();
    if !ignored.is_empty() {
        settings.warn_once(format!(
            "reading all settings from {}; ignoring {}",
            path.display(),
            ignored.join(", ")
        ));
    }
    Ok(settings)
}

/// Parses the arguments of a command, or returns the help text that they ask for.
fn parse_command<C: clap::Parser>(args: Vec<String>) -> Result<Result<C, String>, UsageError> {
    let is_short_help = args.iter().any(|arg| arg == "-h");
    let matches = C::command().mut_args(help::hide_advanced).try_get_matches_from(args);
    match matches.and_then(|matches| C::from_arg_matches(&matches)) {
        Ok(command) => Ok(Ok(command)),
        // clap reports a request for help as an error.
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => {
            // `--help` stays unwrapped: the manual pages are built from it.
            let text = error.to_string();
            Ok(Err(if is_short_help { help::wrap(&text) } else { text }))
        }
        Err(error) => Err(UsageError {
            text: with_restore_tip(without_hidden(error, &C::command())).to_string(),
            exit_code: 2,
        }),
    }
}

impl Default for Config {
    /// The defaults of all flags.
    fn default() -> Self {
        rules::config(&mut Settings::default()).expect("the defaults are valid")
    }
}
