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
//! The commands that work on a server's files get its settings from [`read_values`].
//!
//! CONFIG-1: every setting has an effect, causes a warning, or is refused.
//! CONFIG-2: with a config file, flags and variables are ignored with a warning.

mod backup;
mod backup_location;
mod cluster;
mod demo;
mod environment_file;
mod error;
mod flags;
mod record;
#[cfg(test)]
mod reference;
mod rules;
mod secret_urls;
mod security;
mod settings;
mod syntax;
mod table;
mod test_server;
mod traces;
mod usage;
mod values;
mod yaml;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use settings::Settings;

pub use backup::{RestoreSource, parse_recovery_target};
pub(crate) use backup_location::check_backup_location;
pub use cluster::{
    ClusterState, InitialCluster, Join, KeyRegistry, PeerUrls, parse_peer_urls, peer_urls_text,
};
pub use demo::parse_demo;
pub use environment_file::EnvironmentFile;
pub use error::SettingError;
pub use flags::{Flag, Kind};
pub use quorate_api::{AllowList, Console, version};
pub use quorate_member::AutoCompaction;
pub use quorate_member::join::MAX_CLUSTER_SIZE;
pub use quorate_node::config::{JwtKeys, LoginConfig, TokenKind};
pub use record::{Record, host_name};
pub use secret_urls::check_secret_url;
pub use settings::Query;
pub use table::{GROUPS, INERT, flags};
pub use test_server::parse_test_server;
pub use traces::Traces;
pub use usage::UsageError;
pub use values::{Config, LogFormat, LogOutput, Variables};

/// What the flags ask for.
#[derive(Debug)]
pub enum ParsedFlags<T> {
    /// Run with these settings.
    Run(T),
    /// Print something instead.
    Query(Query),
}

/// Reads the server's flags and the environment. `args` does not contain the name of the program.
///
/// The configuration comes with warnings about settings without the expected effect. Log them once
/// the log is open.
///
/// # Errors
/// [`UsageError`] has etcd's texts and exit codes, if etcd has them.
pub fn parse(
    args: Vec<String>,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> Result<ParsedFlags<(Config, Vec<String>)>, UsageError> {
    let mut settings = Settings::default();
    if let Some(query) = settings.read_command_line(args)? {
        return Ok(ParsedFlags::Query(query));
    }
    let mut settings = read_environment(settings, env, read_file)?;
    let config = rules::config(&mut settings).map_err(UsageError::config)?;
    Ok(ParsedFlags::Run((config, settings.warnings)))
}

/// Returns the values that a server in this environment has for some flags, if they are set.
/// Unlike [`parse`], it does not check other variables, or whether the settings are complete.
///
/// # Errors
/// If one of these variables or the config file is invalid.
pub fn read_values(
    flags: &[&str],
    variables: &Variables,
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> Result<BTreeMap<&'static str, String>, UsageError> {
    let names = flags.iter().map(|flag| flags::variable(flag)).chain([FILE_VARIABLE.to_owned()]);
    let env = names.filter_map(|name| Some((name.as_str().into(), variables.get(&name)?.into())));
    let mut values = read_environment(Settings::default(), env, read_file)?.values;
    values.retain(|flag, value| flags.contains(flag) && !value.is_empty());
    Ok(values)
}

/// Adds the variables to the settings of the command line, or replaces these by the config file.
fn read_environment(
    mut settings: Settings,
    env: impl IntoIterator<Item = (OsString, OsString)>,
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> Result<Settings, UsageError> {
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
    Ok(settings)
}

const FILE_VARIABLE: &str = "ETCD_CONFIG_FILE";

/// Reads the settings from a file. Warns about flags and variables, which are ignored.
fn read_config_file(
    path: &Path,
    flags: &[String],
    variables: &[(String, String)],
    read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
) -> Result<Settings, UsageError> {
    let refuse = |reason: String| UsageError::config(format!("{}: {reason}", path.display()));
    let bytes = read_file(path).map_err(|error| refuse(error.to_string()))?;
    let mut settings = Settings { is_file: true, ..Settings::default() };
    yaml::read(&bytes, &mut settings).map_err(|error| refuse(error.to_string()))?;
    settings.values.insert("config-file", path.display().to_string());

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

impl Config {
    /// The configuration of a server that is started with only these flags, as names and values.
    ///
    /// # Errors
    /// If a value is invalid, or the values contradict each other.
    ///
    /// # Panics
    /// If a name is not that of a flag.
    pub fn from_flags<'a>(
        flags: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Self, SettingError> {
        let mut settings = Settings::default();
        for (name, value) in flags {
            settings.set(table::find(name).expect("a row of the table"), value)?;
        }
        rules::config(&mut settings)
    }
}

impl Default for Config {
    /// The defaults of all flags.
    fn default() -> Self {
        Self::from_flags([]).expect("the defaults are valid")
    }
}
