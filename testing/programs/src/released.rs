//! The server of the newest release, built from the repository's history.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{cargo, git, run};

/// A line of `testdata/releases.txt`.
#[derive(Clone, Copy, Debug)]
pub struct Release {
    /// Such as `1.2.3`.
    pub version: &'static str,
    /// Its commit.
    pub commit: &'static str,
}

/// Returns the newest release.
pub fn newest() -> Release {
    let lines = include_str!("../../../testdata/releases.txt").lines();
    let last = lines.rev().find(|line| !line.starts_with('#')).expect("there is a release");
    let (version, commit) = last.split_once(' ').expect("a line is a version and a commit");
    Release { version, commit }
}

/// Builds it without optimisation, as `quorate` in `dir`.
pub(crate) fn build(dir: &Path) -> Result<()> {
    let release = newest();
    let source = dir.join("source");
    fs::create_dir(&source)?;
    let archive = source.join("source.tar");
    run(git(&["archive", release.commit, "--output"]).arg(&archive))
        .context("the release's source is not in this clone: run `git fetch --unshallow`")?;
    run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;
    let mut build = cargo(&["build", "--package=quorate", "--target-dir=target"]);
    build.envs([("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")]);
    run(build.current_dir(&source))?;
    fs::rename(source.join("target/debug/quorate"), dir.join("quorate"))?;
    Ok(fs::remove_dir_all(source)?)
}
