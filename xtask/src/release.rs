//! `cargo xtask release`: the checklist for a release.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use clap::{Parser as _, ValueEnum};
use quorate_programs::needs::{CONTAINERS, IP, Need, PACKERS, RELEASE};
use quorate_programs::workspace;

use crate::ci::{self, Ci};
use crate::dist::{self, Dist, VERSION};
use crate::evidence::Evidence;
use crate::setup::{self, Setup};
use crate::soak::Soak;
use crate::tiers;

/// What the test target `release` needs.
pub(crate) const NEEDS: [Need; 4] = [CONTAINERS, IP, PACKERS, RELEASE];

#[derive(clap::Args)]
pub(crate) struct Release {
    /// Run only these steps. Those after `dist` use the programs and packages that it has built.
    steps: Vec<Step>,
    /// The etcd to compare with, unless docs/evidence.json is complete and of this code.
    #[arg(long, value_name = "BINARY")]
    etcd: Option<PathBuf>,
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
    /// Run the benchmarks and the long tests. Last, because it rewrites pages.
    Evidence,
}

impl Release {
    pub(crate) fn run(self) -> Result<()> {
        check_version()?;
        if self.steps.is_empty() || self.steps.iter().any(|step| matches!(step, Step::Dist)) {
            check_profile()?;
        }
        if !self.steps.is_empty() {
            return self.steps.iter().try_for_each(|step| self.run_step(*step));
        }
        Step::value_variants().iter().try_for_each(|step| self.run_step(*step))?;
        println!(
            "\nAll checks passed, and the packages are in target/packages. To publish, commit the \
             results and today's date in CHANGELOG.md, and run:\n\n  \
             git tag v{VERSION} && git push origin v{VERSION}\n\n\
             Then add this version and commit to testdata/releases.txt, and set the next version."
        );
        Ok(())
    }

    fn run_step(&self, step: Step) -> Result<()> {
        let programs = dist::programs()?;
        if !matches!(step, Step::Advisories | Step::Ci | Step::Dist | Step::Evidence) {
            dist::check_commit(&programs, &dist::commit()?)
                .context("run `cargo xtask release dist` first")?;
        }
        let test = |target| {
            quorate_programs::run(
                tiers::command(target, &programs).env("QUORATE_PACKAGES", dist::directory()),
            )
        };
        match step {
            Step::Advisories => ci::advisories(),
            Step::Ci => Ci::default().run().and_then(|()| Ci::nightly()),
            Step::Dist => Dist::default().run(),
            Step::Reproduce => dist::reproduce(),
            Step::E2e => {
                setup::install(&ci::E2E_NEEDS)?;
                ["quick", "full"].into_iter().try_for_each(test)
            }
            Step::Interop => Setup::default().run().and_then(|()| test("interop")),
            Step::Packages => setup::install(&NEEDS).and_then(|()| test("release")),
            Step::Soak => {
                Setup::default().run()?;
                Soak::parse_from(["soak", "--programs", &programs.to_string_lossy()]).run()
            }
            Step::Evidence => Evidence { etcd: self.etcd.clone(), steps: Vec::new() }.run(),
        }
    }
}

/// Checks that the package for x86-64 will be optimised with a profile. Others have none.
fn check_profile() -> Result<()> {
    ensure!(
        dist::profile_archive("x86_64-unknown-linux-gnu")?.exists(),
        "{VERSION} has no profile for this compiler: run `cargo xtask pgo`, and commit the result"
    );
    Ok(())
}

/// Checks that everything is committed, and that the version is new. Once it is tagged, it also
/// needs a date in CHANGELOG.md.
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
    if git(&["tag", "--list", &format!("v{VERSION}")])?.is_empty() {
        return Ok(());
    }
    let changes = std::fs::read_to_string(workspace::root().join("CHANGELOG.md"))?;
    let heading = format!("## {VERSION} (2");
    ensure!(
        changes.lines().any(|line| line.starts_with(&heading)),
        "CHANGELOG.md needs the date of the release: ## {VERSION} (YYYY-MM-DD)"
    );
    Ok(())
}
