//! `cargo xtask sim`: builds and runs the simulator, with its planted bugs.

mod coverage;

use std::process::Command;

use anyhow::Result;
use quorate_programs::{cargo, run};

#[derive(clap::Args)]
pub(crate) struct Sim {
    /// Print how much of the log, the replica and the store is covered, and what is not.
    #[arg(long, conflicts_with = "options")]
    coverage: bool,
    /// Options of `sim`: `--minutes N`, `--seed N --steps`, `--bugs` and others.
    #[arg(allow_hyphen_values = true)]
    options: Vec<String>,
}

impl Sim {
    pub(crate) fn run(self) -> Result<()> {
        if self.coverage {
            return coverage::run(command("build"));
        }
        run(command("run").arg("--").args(self.options))
    }
}

/// Runs new seeds for `minutes`.
pub(crate) fn soak(first: u64, minutes: u64) -> Result<()> {
    let (seeds, minutes) = (format!("{first}..{}", first + 1), minutes.to_string());
    run(command("run").args(["--", "--seeds", &seeds, "--minutes", &minutes]))
}

fn command(verb: &str) -> Command {
    cargo(&[verb, "--release", "--package=quorate-sim", "--bin=sim", "--features=planted"])
}
