//! `cargo xtask release`: the checklist for a release.

use anyhow::{Result, ensure};
use clap::Parser as _;
use quorate_tools::needs::{CONTAINERS, IP, Need, PACKERS, RELEASE};
use quorate_tools::{self as tools, workspace};

use crate::ci::{self, Ci};
use crate::dist::{self, Dist, VERSION};
use crate::setup::{self, Setup};
use crate::soak::Soak;
use crate::tiers;

/// What the test target `release` needs.
pub(crate) const NEEDS: [Need; 4] = [CONTAINERS, IP, PACKERS, RELEASE];

pub(crate) fn run(no_soak: bool) -> Result<()> {
    check_version()?;
    ci::advisories()?;
    Setup::default().run()?;
    setup::install(&NEEDS)?;
    Ci::default().run()?;

    // All further tests use the programs that are published.
    Dist::default().run()?;
    let programs = dist::programs()?;
    for target in ["quick", "full", "interop", "release"] {
        tools::run(tiers::command(target, &programs).env("QUORATE_PACKAGES", dist::directory()))?;
    }
    if !no_soak {
        Soak::parse_from(["soak", "--programs", &programs.to_string_lossy()]).run()?;
    }
    println!(
        "\nAll checks passed, and the packages are in target/packages. To publish:\n\n  \
         git tag v{VERSION} && git push origin v{VERSION}\n\n\
         Then add this version and commit to testdata/releases.txt, and set the next version."
    );
    Ok(())
}

/// Checks that everything is committed, and that the version is new and has a date in CHANGELOG.md.
fn check_version() -> Result<()> {
    ensure!(
        !VERSION.ends_with("-dev"),
        "{VERSION} is a development version: see \"How to release\" in CONTRIBUTING.md"
    );
    let git = |args: &[&str]| tools::output(&mut tools::git(args));
    let changed = git(&["status", "--porcelain"])?;
    ensure!(
        changed.is_empty(),
        "commit or remove these files first:\n{changed}"
    );
    // The release workflow runs on the tag.
    let tags = git(&[
        "tag",
        "--list",
        &format!("v{VERSION}"),
        "--no-contains=HEAD",
    ])?;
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
