//! The server of the newest release, built from the repository's history.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{cargo, git, run};

/// Returns the version and the commit of the newest release.
pub fn newest() -> (&'static str, &'static str) {
    let mut lines = include_str!("../../../testdata/releases.txt").lines();
    let last = lines.next_back().and_then(|line| line.split_once(' '));
    last.expect("the last line is a version and a commit")
}

/// Builds it without optimisation, as `quorate` in `dir`.
pub(crate) fn build(dir: &Path) -> Result<()> {
    let source = dir.join("source");
    fs::create_dir(&source)?;
    let archive = source.join("source.tar");
    run(git(&["archive", newest().1, "--output"]).arg(&archive))
        .context("the release's source is not in this clone: run `git fetch --unshallow`")?;
    run(Command::new("tar").arg("-xf").arg(&archive).current_dir(&source))?;
    let mut build = cargo(&["build", "--package=quorate", "--target-dir=target"]);
    build.envs([("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")]);
    run(build.current_dir(&source))?;
    fs::rename(source.join("target/debug/quorate"), dir.join("quorate"))?;
    Ok(fs::remove_dir_all(source)?)
}
