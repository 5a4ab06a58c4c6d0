//! `cargo xtask`: the tasks that plain cargo commands do not cover.
//!
//! It contains no tests. It installs what they need, builds optimised programs for them, and calls
//! `cargo test`.

mod arm64;
mod book;
mod ci;
mod dist;
mod evidence;
mod explore;
mod fuzz;
mod kubernetes_schema;
mod mac;
mod pgo;
mod races;
mod release;
mod scripts;
mod setup;
mod sim;
mod soak;
mod tiers;

use std::path::PathBuf;

use anyhow::Result;
use clap::Parser;
use quorate_programs::{cargo, run};

/// Check, measure and package Quorate.
#[derive(Parser)]
#[command(name = "cargo xtask")]
enum Task {
    /// Run `cargo test` and the other checks of every change, and install what they need.
    Ci(ci::Ci),
    /// Run the checks that are too long for every change, with optimised programs. Needs root.
    Nightly,
    /// Run the long end-to-end tests. Those in `root::` need root.
    E2e(tiers::Tests),
    /// Cut the power of real servers on ext4, XFS and btrfs. Needs root, FUSE and loop devices.
    #[command(disable_help_flag = true)]
    Power {
        /// `--help` lists them.
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Check the dependencies against the current security advisories. Needs the internet.
    Advisories,
    /// Install the software that the interop tests need.
    Setup(setup::Setup),
    /// Run the tests with other software. Needs root, and `cargo xtask setup`.
    Interop(tiers::Tests),
    /// Run long versions of the tests, until the first failure.
    Soak(soak::Soak),
    /// Simulate clusters with faults; without options, 200 seeds. `-- --help` lists the options.
    Sim(sim::Sim),
    /// Run the consensus code through every schedule within bounds.
    #[command(disable_help_flag = true)]
    Explore {
        /// `--help` lists them.
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Compare the speed with that of etcd.
    #[command(disable_help_flag = true)]
    Bench {
        /// `--help` lists them.
        #[arg(allow_hyphen_values = true)]
        options: Vec<String>,
    },
    /// Run the benchmarks and the long tests, and publish their results. Takes hours; needs root.
    Evidence(evidence::Evidence),
    /// Build a tarball, a .deb, an .rpm and a container image in target/packages.
    Dist(dist::Dist),
    /// Record the profile for optimising the packaged server, in packaging/pgo.
    Pgo,
    /// Check everything that a release needs, build its packages, and print the remaining steps.
    Release(release::Release),
    /// Run the tests of the packages, of the guide's commands, and of an upgrade. Needs root.
    Packages(tiers::Tests),
    /// Build the documentation as a book for browsers, in target/book.
    Book,
    /// Add a newer version of Kubernetes to the table of its objects' fields.
    KubernetesSchema {
        /// Its kube-apiserver for Linux, which is read and not run. kubectl also works, but
        /// lacks the API groups `apiextensions` and `apiregistration`.
        program: PathBuf,
        /// Such as v1.37.1.
        version: String,
    },
    /// Write a sample of stored data to testdata/stored, for a new format version. Needs root.
    Sample {
        /// The sample's name.
        name: String,
        /// The directory with `quorate` and `quoratectl` of the build that writes it.
        programs: PathBuf,
    },
    /// Start clean Debian systems in a network of their own, to try the packages.
    Systems {
        /// How many.
        #[arg(default_value_t = 3)]
        count: u8,
    },
}

fn main() -> Result<()> {
    match Task::parse() {
        Task::Ci(ci) => ci.run(),
        Task::Nightly => ci::Ci::nightly(),
        Task::E2e(tests) => tests.run("full"),
        Task::Power { options } => tiers::cut_power(&options),
        Task::Advisories => ci::advisories(),
        Task::Setup(setup) => setup.run(),
        Task::Interop(tests) => tests.run("interop"),
        Task::Soak(soak) => soak.run(),
        Task::Sim(sim) => sim.run(),
        Task::Explore { options } => explore::run_explorer(&options),
        Task::Bench { options } => run(pgo::bench()?.args(options)),
        Task::Evidence(evidence) => evidence.run(),
        Task::Dist(dist) => dist.run(),
        Task::Pgo => pgo::train(),
        Task::Release(release) => release.run(),
        Task::Packages(tests) => {
            setup::install(&release::NEEDS).and_then(|()| tests.run("release"))
        }
        Task::Book => book::build().map(|page| println!("{}", page.display())),
        Task::KubernetesSchema { program, version } => kubernetes_schema::run(&program, &version),
        Task::Sample { name, programs } => {
            run(cargo(&["run", "--bin=write-sample", &name]).arg(programs.canonicalize()?))
        }
        Task::Systems { count } => {
            quorate_programs::needs::CONTAINERS.install()?;
            let mut systems = cargo(&["run", "--package=quorate-interop", &count.to_string()]);
            // It reads the terminal.
            anyhow::ensure!(systems.status()?.success(), "the systems did not start");
            Ok(())
        }
    }
}
