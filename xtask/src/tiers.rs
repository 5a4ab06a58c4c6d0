//! Runs the test targets that need optimised programs.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use quorate_programs::{build_release, cargo, run, workspace};

/// The programs under test.
#[derive(clap::Args)]
pub(crate) struct Programs {
    /// Test the programs in this directory, instead of those of `cargo build --release`.
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
}

impl Programs {
    /// Returns their directory, after building them if none was given.
    pub(crate) fn directory(&self) -> Result<PathBuf> {
        self.programs.as_ref().map_or_else(build_release, |dir| Ok(dir.canonicalize()?))
    }
}

#[derive(clap::Args)]
pub(crate) struct Tests {
    #[command(flatten)]
    programs: Programs,
    /// Arguments for the test program: parts of names, `--skip NAME`, `--list`, `--nocapture`.
    #[arg(allow_hyphen_values = true)]
    args: Vec<String>,
}

impl Tests {
    pub(crate) fn run(self, target: &str) -> Result<()> {
        run(command(target, &self.programs.directory()?).args(self.args))
    }
}

/// Returns the command that runs the test targets of this name. Further arguments go to the tests.
pub(crate) fn command(target: &str, programs: &Path) -> Command {
    if ["interop", "release"].contains(&target) {
        // Unlike `--package`, this selects the features of `cargo test`, whose build is reused.
        return cargo_test(target, programs, &["--workspace"]);
    }
    cargo_test(target, programs, &[])
}

/// Runs `testing/power` with these options.
pub(crate) fn cut_power(options: &[String]) -> Result<()> {
    run(power(&build_release()?)?.args(options))
}

/// Builds `testing/power`, and returns its command.
pub(crate) fn power(programs: &Path) -> Result<Command> {
    quorate_programs::needs::MKFS.install()?;
    run(&mut cargo(&["build", "--workspace", "--bin=power"]))?;
    let mut power = Command::new(workspace::target().join("debug/power"));
    power.env("QUORATE_PROGRAMS", programs);
    Ok(power)
}

/// Like [`command`], but optimises the tests too. Otherwise their clients limit the load.
pub(crate) fn optimised_command(target: &str, programs: &Path) -> Command {
    let flags = [
        "--release",
        "--package=quorate-e2e",
        "--package=quorate-fleet",
        "--package=quorate-interop",
    ];
    cargo_test(target, programs, &flags)
}

fn cargo_test(target: &str, programs: &Path, flags: &[&str]) -> Command {
    let mut command = cargo(&["test", "--no-fail-fast", "--test", target]);
    command.args(flags);
    // These tests put clusters under load. With more at once, members would miss their timeouts.
    let cores = std::thread::available_parallelism().map_or(2, usize::from);
    command.env("RUST_TEST_THREADS", (cores / 2 + 2).to_string());
    command.env("QUORATE_PROGRAMS", programs).arg("--");
    command
}
