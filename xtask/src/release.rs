//! `cargo xtask release`: the checklist for a release.

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::dist::{self, Dist, VERSION};
use crate::systems::Installation;
use crate::tools::{self, cargo};
use crate::{packages, workspace};

/// Check everything that a release needs, build its packages, and print the remaining steps.
#[derive(clap::Args)]
pub(crate) struct Release {}

impl Release {
    pub(crate) fn run(self) -> Result<ExitCode> {
        check_version()?;
        let bin = tools::ensure_crate("cargo-deny", "0.22.3")?;
        tools::run(tools::with_path(&mut cargo(&["deny", "check"]), &bin)?)?;
        tools::run(Command::new(std::env::current_exe()?).arg("test"))?;
        Dist::default().run()?;
        println!(
            "{}",
            packages::check(&dist::directory(), Installation::start()?)?
        );
        println!(
            "\nAll checks passed. Now publish the files in target/packages, and run:\n\n  \
             git tag v{VERSION} && git push origin v{VERSION}\n\n\
             Then add this version and commit to testdata/releases.txt."
        );
        Ok(ExitCode::SUCCESS)
    }
}

/// Checks that everything is committed, and that the version is new and has a date in CHANGELOG.md.
fn check_version() -> Result<()> {
    let git = |args: &[&str]| {
        let mut git = Command::new("git");
        tools::output(git.arg("-C").arg(workspace::root()).args(args))
    };
    let changed = git(&["status", "--porcelain"])?;
    ensure!(
        changed.is_empty(),
        "commit or remove these files first:\n{changed}"
    );
    let tags = git(&["tag", "--list", &format!("v{VERSION}")])?;
    ensure!(
        tags.is_empty(),
        "{VERSION} is already released: set a new version in Cargo.toml"
    );
    let changes = std::fs::read_to_string(workspace::root().join("CHANGELOG.md"))?;
    let heading = format!("## {VERSION} (2");
    ensure!(
        changes.lines().any(|line| line.starts_with(&heading)),
        "CHANGELOG.md needs the date of the release: ## {VERSION} (YYYY-MM-DD)"
    );
    Ok(())
}
