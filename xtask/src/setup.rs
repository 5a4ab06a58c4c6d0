//! `cargo xtask setup`: installs software from the catalogue in `quorate_programs::needs`.

use anyhow::{Result, ensure};
use clap::builder::PossibleValuesParser;
use quorate_programs::needs::{self, ALL, Need};

/// What only tasks need, which install it themselves.
const OF_TASKS: [Need; 12] = [
    needs::ARM64,
    needs::BOOK,
    needs::CARGO_CYCLONEDX,
    needs::CONTAINERS,
    needs::LINTERS,
    needs::LLVM_TOOLS,
    needs::MKFS,
    needs::PACKERS,
    needs::RELEASE,
    needs::RUST_ARM64,
    needs::RUST_MAC,
    needs::ZIG,
];

#[derive(clap::Args, Default)]
pub(crate) struct Setup {
    /// Install only these. Debian's packages need root, and those of conda-forge need micromamba.
    #[arg(value_parser = PossibleValuesParser::new(ALL.iter().map(|need| need.name)))]
    names: Vec<String>,
}

impl Setup {
    pub(crate) fn run(self) -> Result<()> {
        install(ALL.iter().filter(|need| {
            if self.names.is_empty() {
                OF_TASKS.iter().all(|other| other.name != need.name)
            } else {
                self.names.iter().any(|name| name == need.name)
            }
        }))
    }
}

/// Installs as many as possible.
pub(crate) fn install<'a>(needs: impl IntoIterator<Item = &'a Need>) -> Result<()> {
    let mut missing = Vec::new();
    for need in needs {
        if let Err(error) = need.install() {
            eprintln!("{error:#}");
            missing.push(need.name);
        }
    }
    ensure!(missing.is_empty(), "not installed: {}", missing.join(" "));
    Ok(())
}
