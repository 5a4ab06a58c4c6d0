//! `quorate util variables`: gives the scripts of `quorate init` our reader of variable files.
//!
//! A shell would keep a carriage return, expand `$` and run backticks, and systemd does not.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_proto::shell;

use crate::output::{Done, named, print_lines};
use crate::settings::{read_variables, warn_of_ignored_lines};

/// A command of `quorate util variables`.
#[derive(Clone, Debug, Eq, PartialEq, Subcommand)]
pub enum VariablesCommand {
    /// Print each variable on one line, as an assignment for a shell.
    Print {
        /// The file of variables.
        file: PathBuf,
    },
    /// Set variables in another file to their values in this one.
    Copy {
        /// The file that has the values.
        source: PathBuf,
        /// The file to change.
        target: PathBuf,
        /// The variables. Without any, the whole source is appended, with its comments.
        names: Vec<String>,
    },
}

impl VariablesCommand {
    pub(crate) fn execute(&self) -> Done {
        match self {
            Self::Print { file } => print(file),
            Self::Copy { source, target, names } => copy(source, target, names),
        }
    }
}

fn print(path: &Path) -> Done {
    let file = read_variables(path)?;
    warn_of_ignored_lines(path, &file);
    let variables = file.variables();
    print_lines(variables.iter().map(|(name, value)| format!("{name}={}", shell::quote(value))))
}

fn copy(source_path: &Path, target_path: &Path, names: &[String]) -> Done {
    let source = read_variables(source_path)?;
    let mut target = read_variables(target_path)?;
    for name in names {
        target.set(name, source.get(name));
    }
    let mut text = target.text().to_owned();
    if names.is_empty() {
        text.push('\n');
        text += source.text();
    }
    fs::write(target_path, text).map_err(|error| named(target_path, &error))?;
    Ok(true)
}
