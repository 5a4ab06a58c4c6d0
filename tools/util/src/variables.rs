//! Reads files of variables for our commands, and for the scripts of `quorate init`.
//!
//! The scripts call `quorate util variables`, because a shell would keep a carriage return, expand
//! `$` and run backticks, which systemd does not.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use quorate_daemon::config::EnvironmentFile;
use quorate_proto::shell;

use crate::output::{Done, Result, named, note, print_lines};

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

/// Reads a file of variables that `quorate init` or `quorate util certificates` has written.
pub(crate) fn read_variables(path: &Path) -> Result<EnvironmentFile> {
    Ok(EnvironmentFile::read(path).map_err(|error| named(path, &error))?)
}

/// Reads the file `name` in each subfolder of `dir` that has one, and returns it with that folder.
pub(crate) fn read_in_folders(dir: &Path, name: &str) -> Result<Vec<(PathBuf, EnvironmentFile)>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(|error| named(dir, &error))? {
        let folder = entry.map_err(|error| named(dir, &error))?.path();
        let path = folder.join(name);
        if path.symlink_metadata().is_ok() {
            files.push((folder, read_variables(&path)?));
        }
    }
    Ok(files)
}

pub(crate) fn warn_of_ignored_lines(path: &Path, file: &EnvironmentFile) {
    for line in file.ignored_lines() {
        let path = path.display();
        note(format!("warning: line {line} of {path} is not NAME=VALUE, so systemd ignores it"));
    }
}
