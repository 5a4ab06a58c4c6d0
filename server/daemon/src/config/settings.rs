//! Reads the settings from the command line, in Go's syntax, and from the environment.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::str::FromStr;

use quorate_net::Url;

use super::UsageError;
use super::error::SettingError;
use super::flags::{Flag, Kind, variable};
use super::syntax::list;
use super::table::{self, flag};

/// Not in the table, because it is not a setting: it has no environment variable.
const VERSION: Flag = flag("version", Kind::Bool, "false", "Print the versions.");

/// A flag that prints something instead of running the command.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Query {
    /// `-h`
    Overview,
    /// `--help`
    Help,
    /// `--version`
    Version,
}

/// The values of flags.
#[derive(Default)]
pub(super) struct Settings {
    /// Canonical values (see [`Kind::canonical`]) by the name of the flag.
    pub(super) values: BTreeMap<&'static str, String>,
    /// Canonical values that replace the defaults of the table.
    pub(super) defaults: BTreeMap<&'static str, String>,
    /// Whether the values are from the config file.
    pub(super) is_file: bool,
    /// The flags of the command line, as written, without dashes.
    pub(super) command_line: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl Settings {
    /// Sets a flag. Replaces an earlier value.
    pub(super) fn set(&mut self, flag: &'static Flag, value: &str) -> Result<(), SettingError> {
        if value.is_empty() && matches!(flag.kind, Kind::File | Kind::List | Kind::Urls) {
            return Ok(());
        }
        if value.is_empty() && flag.default.is_empty() && matches!(flag.kind, Kind::Choice(_)) {
            self.values.remove(flag.name);
            return Ok(());
        }
        let value = flag.kind.canonical(value)?;
        // Generated configurations often spell out etcd's defaults, which deserve no warning.
        if !flag.has_effect && !flag.is_default(&value) {
            // `layout` still uses this directory to lock etcd out.
            let effect =
                if flag.name == "wal-dir" { "does not move the log" } else { "has no effect" };
            self.warn_once(format!("--{} {effect}: {}", flag.name, flag.doc));
        }
        self.values.insert(flag.name, value);
        Ok(())
    }

    /// Adds a warning, unless there is one with the same text.
    pub(super) fn warn_once(&mut self, text: String) {
        if !self.warnings.contains(&text) {
            self.warnings.push(text);
        }
    }

    /// Warns of each of `options` that is set, because it needs the flag `missing`.
    pub(super) fn warn_without(&mut self, missing: &str, options: &[&str]) {
        for name in options {
            let flag = table::find(name).expect("a row of the table");
            if self.is_set(name) && !flag.is_default(self.text(name)) {
                self.warn_once(format!("--{name} has no effect without --{missing}"));
            }
        }
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// The value of a flag, or its default.
    pub(super) fn text(&self, name: &str) -> &str {
        let default = || table::find(name).expect("a row of the table").default;
        let value = self.values.get(name).or_else(|| self.defaults.get(name));
        value.map_or_else(default, String::as_str)
    }

    /// The parsed value of a flag. `T` must accept all values that [`Kind::canonical`] returns for
    /// it.
    pub(super) fn get<T: FromStr>(&self, name: &str) -> T {
        let value = self.text(name).parse().ok();
        value.expect("its kind has checked it")
    }

    /// A text or the name of a file. `None` if it is empty.
    pub(super) fn optional<T: for<'a> From<&'a str>>(&self, name: &str) -> Option<T> {
        Some(self.text(name)).filter(|text| !text.is_empty()).map(T::from)
    }

    pub(super) fn list<T: FromIterator<String>>(&self, name: &str) -> T {
        list(self.text(name))
    }

    pub(super) fn urls(&self, name: &str) -> Vec<Url> {
        Url::parse_list(self.text(name)).expect("its kind has checked them")
    }

    /// Reads the command line. Returns `None` if the command is to be run.
    ///
    /// A flag starts with one dash or two. Its value follows after `=` or, except for a boolean, as
    /// the next argument. The flags end at `--` or at the first argument without a dash. Error
    /// texts are those of Go and etcd.
    pub(super) fn read_command_line(
        &mut self,
        args: Vec<String>,
    ) -> Result<Option<Query>, UsageError> {
        let mut args = args.into_iter().peekable();
        while let Some(arg) = args.next_if(|arg| arg.len() >= 2 && arg.starts_with('-')) {
            if arg == "--" {
                break;
            }
            let body = arg.strip_prefix("--").unwrap_or(&arg[1..]);
            if body.starts_with(['-', '=']) {
                return Err(UsageError::flags(format!("bad flag syntax: {arg}")));
            }
            let (name, value) = match body.split_once('=') {
                Some((name, value)) => (name, Some(value.to_owned())),
                None => (body, None),
            };
            let flag = match name {
                "h" => return Ok(Some(Query::Overview)),
                "help" => return Ok(Some(Query::Help)),
                "version" => Some(&VERSION),
                _ => table::find(name),
            };
            let flag = flag.ok_or_else(|| {
                let meant = table::suggestion(name, |flag| format!("--{flag}"));
                UsageError::flags(format!("flag provided but not defined: -{name}{meant}"))
            })?;
            let value = match value {
                Some(value) => value,
                None if flag.is_boolean() => "true".to_owned(),
                None => args
                    .next()
                    .ok_or_else(|| UsageError::flags(format!("flag needs an argument: -{name}")))?,
            };
            self.set(flag, &value).map_err(|reason| {
                UsageError::flags(if flag.is_boolean() {
                    format!("invalid boolean value {value:?} for -{name}: {reason}")
                } else {
                    format!("invalid value {value:?} for flag -{name}: {reason}")
                })
            })?;
            self.command_line.push(name.to_owned());
        }
        if self.values.get(VERSION.name).is_some_and(|value| value == "true") {
            return Ok(Some(Query::Version));
        }
        for older in &self.command_line {
            if let Some(newer) = older.strip_prefix("experimental-")
                && self.command_line.iter().any(|name| name == newer)
            {
                return Err(UsageError::config(format!(
                    "--{newer} is set together with its older name --{older}: remove the older one"
                )));
            }
        }
        match args.next() {
            Some(left) => Err(UsageError::config(format!("'{left}' is not a valid flag"))),
            None => Ok(None),
        }
    }

    /// Reads the variables that replace defaults. Unlike `ETCD_*`, they conflict with no flag, so a
    /// container image can set them.
    pub(super) fn read_defaults(&mut self, env: &[(OsString, OsString)]) -> Result<(), UsageError> {
        for (written, value) in env.iter().filter(|(_, value)| !value.is_empty()) {
            let written = written.to_string_lossy();
            let value = value.to_string_lossy();
            let Some(name) = written.strip_prefix("QUORATE_DEFAULT_") else {
                continue;
            };
            let Some(flag) = table::find(&name.to_lowercase().replace('_', "-")) else {
                self.warn_once(format!("unrecognized environment variable {written}"));
                continue;
            };
            let canonical = flag.kind.canonical(&value).map_err(|reason| {
                UsageError::config(format!("invalid value {value:?} for {written}: {reason}"))
            })?;
            self.defaults.insert(flag.name, canonical);
        }
        Ok(())
    }

    /// Reads the environment. Fails if a variable sets a flag of the command line.
    pub(super) fn read_variables(
        &mut self,
        variables: &[(String, String)],
    ) -> Result<(), UsageError> {
        for (written, value) in variables {
            let name = written.trim_start_matches("ETCD_").to_lowercase().replace('_', "-");
            // The round trip rejects spellings such as ETCD_name, which etcd does not read either.
            let flag = if variable(&name) == *written { table::find(&name) } else { None };
            let Some(flag) = flag else {
                // Do not log the value, which may be a password for another program.
                let meant = table::suggestion(&name, variable);
                self.warn_once(format!("unrecognized environment variable {written}{meant}"));
                continue;
            };
            if self.command_line.contains(&name) {
                return Err(UsageError::config(format!(
                    "conflicting environment variable {written:?} is shadowed by corresponding \
                     command-line flag (either unset environment variable or disable flag)"
                )));
            }
            self.set(flag, value).map_err(|reason| {
                UsageError::config(format!("invalid value {value:?} for {written}: {reason}"))
            })?;
        }
        Ok(())
    }
}

/// Settings that only servers of etcd and Quorate have, so that their names without `ETCD_` are a
/// mistake. Other programs use variables such as `NAME` and `LOG_LEVEL`.
const DISTINCT: [&str; 4] = ["CONSOLE", "ADVERTISE_", "INITIAL_", "LISTEN_"];

/// Warns about a variable that is the name of a setting without `ETCD_`, or with a misspelt
/// `ETCD_`.
pub(super) fn misspelt_prefix(variable: &OsString, value: &OsString) -> Option<String> {
    let name = variable.to_str()?;
    let (prefix, rest) = name.split_once('_').unwrap_or_default();
    let is_near = prefix != "ETCD"
        && prefix.bytes().all(|byte| byte.is_ascii_uppercase())
        && strsim::osa_distance(prefix, "ETCD") == 1;
    let setting = if is_near {
        rest
    } else if DISTINCT.iter().any(|distinct| name.starts_with(distinct)) {
        name
    } else {
        return None;
    };
    let flag = table::find(&setting.to_lowercase().replace('_', "-"))?;
    let meant = format!("ETCD_{setting}");
    // Other programs may have a variable with this name and other values.
    let is_valid = flag.kind.canonical(value.to_str()?).is_ok();
    (meant == flag.variable() && is_valid)
        .then(|| format!("ignoring environment variable {name}; did you mean {meant}?"))
}

/// The variables that begin with `ETCD_` and are not empty, sorted by name. Fails if one is not
/// UTF-8.
pub(super) fn etcd_variables(
    env: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<(String, String)>, UsageError> {
    let mut variables = Vec::new();
    for (name, value) in env {
        let Some(name) = name.to_str().filter(|name| name.starts_with("ETCD_")) else {
            continue;
        };
        let value = value.into_string();
        let value =
            value.map_err(|_| UsageError::config(format!("the value of {name} is not UTF-8")))?;
        if !value.is_empty() {
            variables.push((name.to_owned(), value));
        }
    }
    variables.sort();
    Ok(variables)
}
