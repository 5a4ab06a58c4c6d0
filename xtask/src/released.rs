//! Builds servers of released versions from the repository's history.
//!
//! Debug builds, so that they share dependencies with the other suites.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::{tools, workspace};

/// Returns the version and the commit of the newest release.
pub(crate) fn newest() -> (&'static str, &'static str) {
    let mut lines = include_str!("../../testdata/releases.txt").lines();
    let last = lines.next_back().and_then(|line| line.split_once(' '));
    last.expect("the last line is a version and a commit")
}

/// Builds the server of the newest release. `None` if the clone does not contain its history.
pub(crate) fn server() -> Result<Option<PathBuf>> {
    let (version, commit) = newest();
    let git = || {
        let mut git = Command::new("git");
        git.arg("-C").arg(workspace::root());
        git
    };
    let is_there = git().args(["cat-file", "-e", commit]).output()?;
    if !is_there.status.success() {
        return Ok(None);
    }
    let dir = workspace::target().join("released").join(commit);
    let name = format!("quorate-{}", &commit[..7]);
    let server = dir.join(&name);
    if server.is_file() {
        return Ok(Some(server));
    }
    let source = dir.join("source");
    std::fs::create_dir_all(&source)?;
    let archive = dir.join("source.tar");
    let mut make = git();
    make.args(["archive", "--output"]).arg(&archive).arg(commit);
    tools::run(&mut make)?;
    let mut unpack = Command::new("tar");
    unpack.arg("-xf").arg(&archive).arg("-C").arg(&source);
    tools::run(&mut unpack)?;
    build(&source, version, &name)?;
    std::fs::rename(workspace::target().join("debug").join(&name), &server)?;
    Ok(Some(server))
}

/// Builds the server in the current build directory. The binary and its crates are renamed, so that they do not replace
/// the current ones.
fn build(source: &Path, version: &str, name: &str) -> Result<()> {
    let program = format!("\n[[bin]]\nname = \"{name}\"\npath = \"src/main.rs\"\n");
    change(&source.join("crates/server/Cargo.toml"), |text| {
        text + &program
    })?;
    // Build metadata makes the crates different for cargo, and leaves the version the same.
    let (old, new) = (
        format!("version = \"{version}\""),
        format!("version = \"{version}+{name}\""),
    );
    change(&source.join("Cargo.toml"), |text| {
        text.replacen(&old, &new, 1)
    })?;
    let mut cargo = tools::cargo(&["build", "--workspace", "--bin", name]);
    cargo.current_dir(source);
    tools::run(cargo.env("CARGO_TARGET_DIR", workspace::target()))
}

fn change(file: &Path, change: impl FnOnce(String) -> String) -> Result<()> {
    let text = std::fs::read_to_string(file).context("the release's manifest")?;
    Ok(std::fs::write(file, change(text))?)
}
