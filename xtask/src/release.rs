//! `cargo xtask release`: the checklist for a release.

use anyhow::{Result, ensure};
use clap::{Parser as _, ValueEnum};
use quorate_programs::needs::{CONTAINERS, IP, Need, PACKERS, RELEASE};
use quorate_programs::workspace;

use crate::ci::{self, Ci};
use crate::dist::{self, Dist, VERSION};
use crate::setup::{self, Setup};
use crate::soak::Soak;
use crate::tiers;

/// What the test target `release` needs.
pub(crate) const NEEDS: [Need; 4] = [CONTAINERS, IP, PACKERS, RELEASE];

#[derive(clap::Args)]
pub(crate) struct Release {
    /// Run only these steps. Those after `dist` use the programs and packages that it has built.
    steps: Vec<Step>,
}

#[derive(Clone, Copy, ValueEnum)]
enum Step {
    /// Check the dependencies for security advisories.
    Advisories,
    /// Run the checks of every change, and the nightly ones.
    Ci,
    /// Build the packages.
    Dist,
    /// Build the programs again in another directory, and compare them.
    Reproduce,
    /// Run all end-to-end tests.
    E2e,
    /// Run all tests with other software.
    Interop,
    /// Test the packages, the guide's commands, and an upgrade.
    Packages,
    /// Run the long tests and the fuzzers. Takes hours and 40 GB of disk space.
    Soak,
}

impl Release {
    pub(crate) fn run(self) -> Result<()> {
        check_version()?;
        if !self.steps.is_empty() {
            return self.steps.iter().try_for_each(|step| step.run());
        }
        ensure!(
            dist::profile_archive()?.exists(),
            "{VERSION} has no profile: run `cargo xtask pgo`, and commit the result"
        );
        Step::value_variants().iter().try_for_each(|step| step.run())?;
        println!(
            "\nAll checks passed, and the packages are in target/packages. To publish:\n\n  \
             git tag v{VERSION} && git push origin v{VERSION}\n\n\
             Then add this version and commit to testdata/releases.txt, and set the next version."
        );
        Ok(())
    }
}

impl Step {
    fn run(self) -> Result<()> {
        if !matches!(self, Self::Advisories | Self::Ci | Self::Dist) {
            dist::check_commit()?;
        }
        let programs = dist::programs()?;
        let test = |target| {
            quorate_programs::run(
                tiers::command(target, &programs).env("QUORATE_PACKAGES", dist::directory()),
            )
        };
        match self {
            Self::Advisories => ci::advisories(),
            Self::Ci => Ci::default().run().and_then(|()| Ci::nightly()),
            Self::Dist => Dist::default().run(),
            Self::Reproduce => dist::reproduce(),
            Self::E2e => {
                setup::install(&ci::E2E_NEEDS)?;
                ["quick", "full"].into_iter().try_for_each(test)
            }
            Self::Interop => Setup::default().run().and_then(|()| test("interop")),
            Self::Packages => setup::install(&NEEDS).and_then(|()| test("release")),
            Self::Soak => {
                Setup::default().run()?;
                Soak::parse_from(["soak", "--programs", &programs.to_string_lossy()]).run()
            }
        }
    }
}

/// Checks that everything is committed, and that the version is new and has a date in CHANGELOG.md.
fn check_version() -> Result<()> {
    ensure!(
        !VERSION.ends_with("-dev"),
        "{VERSION} is a development version: see \"How to release\" in CONTRIBUTING.md"
    );
    let git = |args: &[&str]| quorate_programs::output(&mut quorate_programs::git(args));
    let changed = git(&["status", "--porcelain"])?;
    ensure!(changed.is_empty(), "commit or remove these files first:\n{changed}");
    // The release workflow runs on the tag.
    let tags = git(&["tag", "--list", &format!("v{VERSION}"), "--no-contains=HEAD"])?;
    ensure!(tags.is_empty(), "{VERSION} is already released: set a new version in Cargo.toml");
    let changes = std::fs::read_to_string(workspace::root().join("CHANGELOG.md"))?;
    let heading = format!("## {VERSION} (2");
    ensure!(
        changes.lines().any(|line| line.starts_with(&heading)),
        "CHANGELOG.md needs the date of the release: ## {VERSION} (YYYY-MM-DD)"
    );
    Ok(())
}
