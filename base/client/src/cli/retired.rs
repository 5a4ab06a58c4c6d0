//! Refuses the flags, variables and commands that selected or managed a tenant (020).
//!
//! Ignoring one would send a request for a tenant to the cluster's only store. They are not defined
//! as hidden arguments, because completion scripts list those.

use std::ffi::OsStr;
use std::fmt::Display;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use quorate_store::retired::TENANTS_REMOVED;

const FLAGS: [&str; 4] = ["tenant", "from-tenant", "to-tenant", "default-store"];
const COMMANDS: [&str; 2] = ["tenant", "job"];

/// Checks all words of a command line before `--`.
///
/// # Errors
/// If it has a retired flag.
pub fn check_flags(line: &[impl AsRef<OsStr>]) -> Result<(), clap::Error> {
    let words = line.iter().map(|word| word.as_ref().to_string_lossy());
    for word in words.take_while(|word| word != "--") {
        let flag = word.split('=').next().unwrap_or_default();
        if flag.strip_prefix("--").is_some_and(|name| FLAGS.contains(&name)) {
            return Err(refusal(format_args!("{flag} is set")));
        }
    }
    Ok(())
}

/// Checks an environment variable that sets the flag `name`.
pub(super) fn check_variable(variable: &OsStr, name: &str) -> Result<(), clap::Error> {
    if FLAGS.contains(&name) {
        return Err(refusal(format_args!("{} is set", variable.display())));
    }
    Ok(())
}

/// Replaces the parser's error if `line` has a retired flag or command. Unlike [`check_flags`], it
/// does not affect a valid line, such as `lock NAME PROGRAM --tenant`.
pub fn explain(error: clap::Error, line: &[impl AsRef<OsStr>]) -> clap::Error {
    if let Err(refusal) = check_flags(line) {
        return refusal;
    }
    match error.get(ContextKind::InvalidSubcommand) {
        Some(ContextValue::String(name)) if COMMANDS.contains(&name.as_str()) => {
            refusal(format_args!("there is no '{name}' command"))
        }
        _ => error,
    }
}

fn refusal(observation: impl Display) -> clap::Error {
    clap::Error::raw(ErrorKind::UnknownArgument, format!("{observation}: {TENANTS_REMOVED}\n"))
}
