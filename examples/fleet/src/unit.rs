//! Units: the commands to run, as users write them and as the cluster stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Maximum size of the fields that the engine copies into each assignment. It writes up to 100 in
/// one transaction, which is limited to 1.5 MiB.
const MAX_WORK_BYTES: usize = 10_000;

/// Environment variables by name.
pub(crate) type Environment = BTreeMap<String, String>;

/// Labels of a machine, or those that a unit requires.
pub(crate) type Labels = BTreeMap<String, String>;

/// A command to run, with one or more instances.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Unit {
    /// The program and its arguments.
    pub(crate) command: Vec<String>,
    #[serde(default)]
    pub(crate) restart: Restart,
    /// The user that runs the command, instead of the unit's own.
    pub(crate) user: Option<String>,
    /// The working directory, instead of the unit's own.
    pub(crate) directory: Option<PathBuf>,
    #[serde(default)]
    pub(crate) environment: Environment,
    /// Whether the command gets the agent's connection settings, including its password.
    #[serde(default)]
    pub(crate) login: bool,
    /// Number of instances.
    #[serde(default = "one")]
    pub(crate) count: u32,
    /// Labels that a machine must have.
    #[serde(default)]
    pub(crate) labels: Labels,
    /// Units that must not run on the same machine. May include the unit itself.
    #[serde(default)]
    pub(crate) conflicts: BTreeSet<String>,
    /// Runs one instance on each machine with the labels, and ignores `count`.
    #[serde(default)]
    pub(crate) one_per_machine: bool,
    #[serde(default)]
    pub(crate) started: bool,
}

fn one() -> u32 {
    1
}

/// When to restart a command that has exited.
#[derive(Clone, Copy, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Restart {
    #[default]
    Always,
    OnFailure,
    Never,
}

/// Why a unit or a name is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InvalidUnit {
    #[error(transparent)]
    File(#[from] std::io::Error),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error("`command` is empty")]
    NoProgram,
    #[error("`command` and `environment` are longer than 10,000 bytes: use a script")]
    CommandTooLong,
    #[error("`directory` is not an absolute path")]
    RelativeDirectory,
    #[error("`environment` has a name that is empty or contains `=`")]
    VariableName,
    #[error("`count` must be from 1 to 1000, got {0}")]
    Count(u32),
    #[error("{0:?} is not a valid instance number")]
    Number(String),
    #[error("invalid name {0:?}: use letters, digits, -, _, . and @, and do not start with a dot")]
    Name(String),
}

impl FromStr for Unit {
    type Err = InvalidUnit;

    fn from_str(text: &str) -> Result<Self, InvalidUnit> {
        let unit: Self = serde_json::from_str(text)?;
        if unit.command.first().is_none_or(String::is_empty) {
            return Err(InvalidUnit::NoProgram);
        }
        let work = (&unit.command, &unit.environment, &unit.directory, &unit.user);
        if json(&work).len() > MAX_WORK_BYTES {
            return Err(InvalidUnit::CommandTooLong);
        }
        if unit.directory.as_deref().is_some_and(Path::is_relative) {
            return Err(InvalidUnit::RelativeDirectory);
        }
        let mut names = unit.environment.keys();
        if names.any(|name| name.is_empty() || name.contains('=')) {
            return Err(InvalidUnit::VariableName);
        }
        // Larger numbers are probably typing errors.
        if !(1..=1000).contains(&unit.count) {
            return Err(InvalidUnit::Count(unit.count));
        }
        Ok(unit)
    }
}

/// Encodes a value as JSON, as the cluster stores it.
pub(crate) fn json(of: &impl Serialize) -> Bytes {
    let text = serde_json::to_vec(of);
    text.expect("all keys are strings").into()
}

/// An instance of a unit, such as `web/2`.
#[derive(Clone, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Instance {
    pub(crate) unit: String,
    /// Starts at 1.
    pub(crate) number: u32,
}

impl Instance {
    /// The instances of `unit` with the numbers 1 to `count`.
    pub(crate) fn first(unit: &str, count: u32) -> impl Iterator<Item = Self> {
        (1..=count).map(|number| Self { unit: unit.to_owned(), number })
    }
}

impl fmt::Display for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.unit, self.number)
    }
}

impl FromStr for Instance {
    type Err = InvalidUnit;

    fn from_str(text: &str) -> Result<Self, InvalidUnit> {
        let (unit, number) = text.split_once('/').unwrap_or((text, "1"));
        let unit = name(unit)?;
        let parsed = number.parse();
        let number = parsed.map_err(|_| InvalidUnit::Number(number.to_owned()))?;
        Ok(Self { unit, number })
    }
}

/// Checks that a name can be used in a key.
pub(crate) fn name(text: &str) -> Result<String, InvalidUnit> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if !text.is_empty() && text.chars().all(is_valid) && !text.starts_with('.') {
        Ok(text.to_owned())
    } else {
        Err(InvalidUnit::Name(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::Unit;

    #[test]
    fn an_invalid_unit_is_refused_with_the_reason() {
        let wrong = |text: &str| text.parse::<Unit>().unwrap_err().to_string();
        let unknown = wrong("{\"command\": [\"a\"],\n \"cuont\": 3}");
        assert!(unknown.contains("unknown field `cuont`"), "{unknown}");
        assert!(unknown.contains("line 2"), "{unknown}");
        assert!(wrong("{}").contains("missing field `command`"));
        assert!(wrong(r#"{"command": [""]}"#).contains("`command` is empty"));
        let long = "a".repeat(10_000);
        assert!(wrong(&format!(r#"{{"command": ["{long}"]}}"#)).contains("a script"));
        let long = long.repeat(100);
        let environment = format!(r#"{{"command": ["a"], "environment": {{"A": "{long}"}}}}"#);
        assert!(wrong(&environment).contains("a script"));
        assert!(wrong(r#"{"command": ["a"], "environment": {"A=": ""}}"#).contains("a name"));
        assert!(wrong(r#"{"command": ["a"], "directory": "b"}"#).contains("absolute"));
        assert!(wrong(r#"{"command": ["a"], "count": 0}"#).contains("1 to 1000"));
        assert!(wrong(r#"{"command": ["a"], "restart": "often"}"#).contains("on-failure"));
    }
}
