//! Reads etcd's flags, `ETCD_*` variables and config file into one [`Config`].
//!
//! [`parse`] has no side effects: the arguments, the environment and a function that reads the file are its parameters.
//! A [`Config`] has been checked completely.
//!
//! Each flag is a row of a `table`. The command line, the variables and the file are first read as texts (`settings`),
//! and `rules` converts the texts to a `Config`. `clap` is used only for commands such as
//! `quorate util`. It supports neither Go's syntax (`-name x`, `--debug` without a value) nor YAML, and the code to
//! translate them would be longer than the table.
//!
//! CONFIG-1: every setting has an effect, causes a warning, or is refused.
//! CONFIG-2: with a config file, flags and variables are ignored with a warning.

mod backup;
mod cluster;
mod completion;
mod demo;
mod flags;
mod help;
#[cfg(test)]
mod reference;
mod rules;
mod security;
mod settings;
mod syntax;
mod table;
mod traces;
mod util;
mod yaml;

use std::ffi::OsString;
use std::fmt;
use std::io;
use std::path::{Path, PathBuf};

use quorate_net::{ListenUrl, UrlError, tls};
use quorate_proto::duration::DurationError;
use quorate_proto::inspect::Listener;
use settings::Settings;
use tracing::Level;

pub use backup::RestoreBackup;
pub use cluster::{
    ClusterState, InitialCluster, KeyRegistry, PeerUrls, parse_peer_urls, peer_urls_text,
};
pub use completion::command_line;
pub use demo::Demo;
pub use flags::{Flag, Kind};
pub use quorate_api::{AllowList, Console, version};
pub use quorate_member::AutoCompaction;
pub use quorate_migrate::Migrate;
pub use quorate_node::config::{JwtKeys, LoginConfig, TokenKind};
pub use table::flags;
pub use traces::Traces;
pub use util::{Import, Restore, SnapshotCommand, Subject, UtilCommand, WriteOut};

/// All settings of a server.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Config {
    /// The settings of the member.
    pub member: quorate_node::Config,
    /// URLs to listen on for clients; not empty.
    pub listen_client_urls: Vec<ListenUrl>,
    /// URLs to listen on for other members; not empty.
    pub listen_peer_urls: Vec<ListenUrl>,
    /// Additional URLs for `/metrics` and `/health`.
    pub listen_metrics_urls: Vec<ListenUrl>,
    /// Where a member without data finds the other members.
    pub initial_cluster: InitialCluster,
    /// Whether a member without data creates a cluster or joins one.
    pub initial_cluster_state: ClusterState,
    /// Join a full discovered cluster as a learner, instead of exiting.
    pub learner_if_full: bool,
    /// TLS of all URLs and of the connections to other members.
    pub tls: tls::Settings,
    /// Hashed into the ids of the cluster and its initial members.
    pub initial_cluster_token: String,
    /// Allow other processes to listen on the same ports.
    pub socket_reuse_port: bool,
    /// Number of threads that serve clients. If there are none, the thread that runs Raft does.
    pub client_threads: usize,
    /// Whether `/v2` is served.
    pub enable_v2: bool,
    /// Whether v3 is also served as JSON over HTTP.
    pub enable_grpc_gateway: bool,
    /// Who may use the console, and for what.
    pub console: Console,
    /// Allowed origins of web pages.
    pub cors: AllowList,
    /// Allowed host names of HTTP requests. If empty, they depend on the address of the port.
    pub host_whitelist: AllowList,
    /// The lowest level that is logged.
    pub log_level: Level,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// Where to log; not empty.
    pub log_outputs: Vec<LogOutput>,
    /// Where to send traces of requests; `None`: nowhere.
    pub traces: Option<Traces>,
}

/// The format of log messages.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum LogFormat {
    /// One JSON object per line, with etcd's fields.
    Json,
    /// Columns separated by tabs.
    Console,
}

/// A destination of log messages.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LogOutput {
    /// Standard error, which systemd hands to its journal.
    Stderr,
    /// Standard output.
    Stdout,
    /// Appended to a file.
    File(PathBuf),
}

/// What to do, according to the command line.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Invocation {
    /// Run a server. The warnings are about settings without the expected effect. Log them once the log is open.
    Serve(Box<Config>, Vec<String>),
    /// Print [`version::text`].
    Version,
    /// Print this text.
    Help(String),
    /// Execute a command of `quorate util`.
    Util(UtilCommand),
    /// Copy a running etcd.
    Migrate(Box<Migrate>),
    /// Restore a continuous backup.
    Restore(Box<RestoreBackup>),
    /// Run a cluster of three to try out.
    Demo(Demo),
}

/// Why a setting is invalid. The text is etcd's if etcd has one.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum SettingError {
    /// Any other reason.
    #[error("{0}")]
    Invalid(String),
    /// An invalid URL.
    #[error(transparent)]
    Url(#[from] UrlError),
    /// An invalid duration.
    #[error(transparent)]
    Duration(#[from] DurationError),
}

/// Returns a [`SettingError`].
fn invalid<T>(text: impl Into<String>) -> Result<T, SettingError> {
    Err(SettingError::Invalid(text.into()))
}

/// Why a command line is invalid. The text for standard error ends with a newline.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error("{text}")]
pub struct UsageError {
    text: String,
    exit_code: u8,
}

/// Reads the command line and the environment. `args` does not contain the name of the program.
///
/// # Errors
/// [`UsageError`] has etcd's texts and exit codes, if etcd has them.
pub fn parse(
    args: impl IntoIterator<Item = OsString>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl FnOnce(&Path) -> io::Result<String>,
) -> Result<Invocation, UsageError> {
    let args = args
        .into_iter()
        .map(|arg| {
            arg.into_string()
                .map_err(|arg| UsageError::flags(format!("argument {arg:?} is not UTF-8")))
        })
        .collect::<Result<Vec<_>, _>>()?;
    match args.first().map(String::as_str) {
        Some("util") => {
            let util = parse_command::<util::Util>(args)?;
            return Ok(util.map_or_else(Invocation::Help, |util| Invocation::Util(util.command)));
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
            return Err(UsageError::config(format!(
                "Quorate has no command '{command}'"
            )));
        }
        _ => {}
    }

    let mut settings = Settings::default();
    if let Some(other) = settings.read_command_line(args)? {
        return Ok(other);
    }
    let env = Vec::from_iter(env);
    let misspelt = env.iter();
    let misspelt = misspelt.filter_map(|(name, value)| settings::misspelt_prefix(name, value));
    let misspelt = Vec::from_iter(misspelt);
    let variables = settings::etcd_variables(env)?;
    let from_variable = || variables.iter().find(|(name, _)| name == FILE_VARIABLE);
    let path = settings
        .optional::<PathBuf>("config-file")
        .or_else(|| from_variable().map(|(_, value)| value.into()));
    if let Some(path) = path {
        settings = read_config_file(&path, &settings.command_line, &variables, read_file)?;
    } else {
        settings.read_variables(&variables)?;
        settings.warnings.extend(misspelt);
    }
    let config = rules::config(&mut settings).map_err(UsageError::config)?;
    Ok(Invocation::Serve(Box::new(config), settings.warnings))
}

const FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// Reads the settings from a file. Warns about flags and variables, which are ignored.
fn read_config_file(
    path: &Path,
    flags: &[String],
    variables: &[(String, String)],
    read_file: impl FnOnce(&Path) -> io::Result<String>,
) -> Result<Settings, UsageError> {
    let refuse = |why: String| UsageError::config(format!("{}: {why}", path.display()));
    let text = read_file(path).map_err(|error| refuse(error.to_string()))?;
    let mut settings = Settings {
        is_file: true,
        ..Settings::default()
    };
    yaml::read(&text, &mut settings).map_err(|error| refuse(error.to_string()))?;

    let flags = flags.iter().filter(|name| *name != "config-file");
    let names = variables.iter().map(|(name, _)| name.clone());
    let ignored: Vec<_> = flags
        .map(|name| format!("--{name}"))
        .chain(names.filter(|name| name != FILE_VARIABLE))
        .collect();
    if !ignored.is_empty() {
        settings.warn_once(format!(
            "all settings are read from {}; ignored: {}",
            path.display(),
            ignored.join(", ")
        ));
    }
    Ok(settings)
}

/// Parses the arguments of a command, or returns the help text that they ask for.
fn parse_command<C: clap::Parser>(args: Vec<String>) -> Result<Result<C, String>, UsageError> {
    match C::try_parse_from(args) {
        Ok(command) => Ok(Ok(command)),
        Err(error) if error.kind() == clap::error::ErrorKind::DisplayHelp => {
            Ok(Err(error.to_string()))
        }
        Err(error) => Err(UsageError {
            text: error.to_string(),
            exit_code: 2,
        }),
    }
}

impl Config {
    /// The client and peer listeners that other machines can connect to.
    pub(crate) fn network_listeners(&self) -> Vec<Listener> {
        let ports = [
            (&self.listen_client_urls, &self.tls.clients, false),
            (&self.listen_peer_urls, &self.tls.peers, true),
        ];
        let listeners = ports.into_iter().flat_map(|(urls, tls, is_for_peers)| {
            let is_local = |listen: &ListenUrl| listen.address.ip().to_canonical().is_loopback();
            let urls = urls.iter().filter(move |listen| !is_local(listen));
            urls.map(move |ListenUrl { url, .. }| Listener {
                url: url.to_string(),
                is_for_peers,
                requires_certificate: url.scheme.is_secure() && tls.asks_for_certificates(),
            })
        });
        listeners.collect()
    }
}

impl Default for Config {
    /// The defaults of all flags.
    fn default() -> Self {
        rules::config(&mut Settings::default()).expect("the defaults are valid")
    }
}

impl UsageError {
    /// An unknown flag or an invalid value. As in Go, the usage follows, and the exit code is 2.
    fn flags(text: String) -> Self {
        Self {
            text: format!("{text}\n{}", help::usage()),
            exit_code: 2,
        }
    }

    /// Any other error in the settings. The exit code is 1.
    fn config(text: impl fmt::Display) -> Self {
        Self {
            text: format!("error verifying flags, {text}. See 'quorate --help'.\n"),
            exit_code: 1,
        }
    }

    /// The exit code of the process.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        self.exit_code
    }
}
