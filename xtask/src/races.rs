//! Checks the hand-offs between the server's threads with loom: the program in `races/`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use quorate_programs::{cargo, workspace};

/// A separate workspace.
pub(crate) fn root() -> PathBuf {
    workspace::root().join("races")
}

/// Runs all checks and their planted races, and then clippy, because nothing else compiles them.
pub(crate) fn run() -> Result<()> {
    quorate_programs::run(&mut command("run"))?;
    quorate_programs::run(command("clippy").args(["--all-targets", "--", "-Dwarnings"]))
}

fn command(name: &str) -> Command {
    let mut command = cargo(&[name, "--target-dir"]);
    command.arg(workspace::target().join("races")).current_dir(root());
    command
}
