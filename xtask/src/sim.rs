//! Builds and runs the simulator, including its planted bugs.

mod coverage;

use std::process::{Command, ExitCode};

use anyhow::{Result, ensure};

use crate::tools::{self, cargo};
use crate::workspace;

/// Seeds of `cargo xtask test`; takes about three minutes with the planted bugs. Fixed, so that a failure is due to a
/// change. `soak` runs new seeds.
const SEEDS: &str = "0..1500";
/// The seed that runs twice, to compare traces.
const TWICE: &str = "9";

/// Simulate clusters with faults; without options, until a check fails.
#[derive(clap::Args)]
pub(crate) struct Sim {
    /// Print how much of the log, the replica and the store is covered, and what is not.
    #[arg(long, conflicts_with = "options")]
    coverage: bool,
    /// Options of `sim`: `--minutes N`, `--seed N --steps`, `--bugs` and others.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    options: Vec<String>,
}

impl Sim {
    pub(crate) fn run(self) -> Result<ExitCode> {
        if self.coverage {
            return coverage::run().map(|()| ExitCode::SUCCESS);
        }
        build()?;
        let status = simulator().args(&self.options).status()?;
        Ok(match status.success() {
            true => ExitCode::SUCCESS,
            false => ExitCode::FAILURE,
        })
    }
}

pub(crate) fn suite() -> Result<String> {
    build()?;
    one_seed_has_one_trace()?;
    tools::run(simulator().arg("--bugs"))?;
    tools::run(simulator().args(["--seeds", SEEDS]))?;
    Ok(format!(
        "each planted bug is found, and seeds {SEEDS} find nothing else"
    ))
}

/// Runs new seeds for `minutes`.
pub(crate) fn soak(from: u64, minutes: u64) -> Result<()> {
    build()?;
    let (seeds, minutes) = (format!("{from}..{}", from + 1), minutes.to_string());
    tools::run(simulator().args(["--seeds", &seeds, "--minutes", &minutes]))
}

fn build() -> Result<()> {
    tools::run(&mut build_command())
}

fn build_command() -> Command {
    let mut build = cargo(&["build", "--release"]);
    build.args(["--package", "quorate-sim", "--features", "planted"]);
    build
}

/// A run must depend only on its seed, not on addresses or the order of a hash map.
fn one_seed_has_one_trace() -> Result<()> {
    let trace = || tools::output(simulator().args(["--seed", TWICE, "--steps"]));
    let (first, second) = (trace()?, trace()?);
    let lines = first.lines().count();
    ensure!(lines > 100, "seed {TWICE} has a trace of {lines} lines");
    let mut pairs = first.lines().zip(second.lines());
    let at = pairs.position(|(one, other)| one != other);
    ensure!(
        first == second,
        "two runs of seed {TWICE} differ at line {at:?}"
    );
    Ok(())
}

fn simulator() -> Command {
    Command::new(workspace::target().join("release/sim"))
}
