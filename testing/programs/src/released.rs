//! The programs and the pages of the newest release, from the repository's history.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::{cargo, git, output, run};

/// If this variable names a directory, the release's programs are taken from there, and not built.
pub const PROGRAMS_VARIABLE: &str = "QUORATE_RELEASED_PROGRAMS";

/// If this variable names a checkout, the test of the documented names reads that one's docs.
pub const DOCS_VARIABLE: &str = "QUORATE_DOCS";

const NO_SOURCE: &str = "the release's source is not in this clone: run `git fetch --unshallow`";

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

/// Returns a file of the newest release. `path` is relative to the repository's root.
///
/// # Errors
/// If the clone lacks the commit, or the commit lacks the file.
pub fn read(path: &str) -> Result<String> {
    let commit = newest().commit;
    output(&mut git(&["cat-file", "-e", commit])).context(NO_SOURCE)?;
    output(&mut git(&["show", &format!("{commit}:{path}")]))
}

/// Writes all files of the newest release into the empty directory `dir`.
///
/// # Errors
/// If the clone lacks the commit.
pub fn extract(dir: &Path) -> Result<()> {
    let archive = dir.join("source.tar");
    run(git(&["archive", newest().commit, "--output"]).arg(&archive)).context(NO_SOURCE)?;
    run(Command::new("tar").arg("-xf").arg(&archive).current_dir(dir))
}

/// Builds `quorate` and `quoratectl` without optimisation, and puts them into `dir`.
pub(crate) fn build(dir: &Path) -> Result<()> {
    let source = dir.join("source");
    fs::create_dir(&source)?;
    extract(&source)?;
    let mut build = cargo(&["build", "--package=quorate", "--target-dir=target"]);
    build.envs([("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")]);
    run(build.current_dir(&source))?;
    for program in ["quorate", "quoratectl"] {
        fs::rename(source.join("target/debug").join(program), dir.join(program))?;
    }
    Ok(fs::remove_dir_all(source)?)
}
