//! `cargo xtask soak`: the tests of `cargo xtask test`, but for hours.

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Result;

use crate::applications::{self, fleet, reboots};
use crate::cluster::{self, Program};
use crate::consumers::{self, Consumer};
use crate::rust_checks::ServerArg;
use crate::{backup, bulk, damage, fuzz, history, migrate, sim, tools};

/// Run long versions of the tests, until the first failure.
#[derive(clap::Args)]
pub(crate) struct Soak {
    /// Run only this part.
    part: Option<Part>,
    /// With `systems`: run only these, separated by commas.
    #[arg(value_delimiter = ',')]
    systems: Vec<Consumer>,
    /// With `systems` and `migrate`: the etcd to use. Default: Debian's.
    #[arg(long)]
    with: Option<PathBuf>,
    /// With `systems`: a directory with kube-apiserver, kube-controller-manager and kubectl. Default: those of conda-forge.
    #[arg(long, value_name = "DIR")]
    kubernetes: Option<PathBuf>,
    /// Seconds to fuzz each decoder; 0 to skip.
    #[arg(long, default_value_t = 60)]
    fuzz_seconds: u64,
    /// Number of times to kill the server under load.
    #[arg(long, default_value_t = 1000)]
    kills: u32,
    /// Killed servers whose logs to damage, each in about ten ways.
    #[arg(long, default_value_t = 50)]
    damages: u32,
    /// Minutes for the simulation, and for cluster faults; 0 runs each fault of the suite once.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// The program that cluster members run.
    #[arg(long, value_enum, default_value = "quorate")]
    peer: Program,
    /// Gigabytes of values to write to one member; 0 to skip. Needs twice as much disk space.
    #[arg(long, default_value_t = 20)]
    gigabytes: u64,
    /// Number of migrations from etcd and back.
    #[arg(long, default_value_t = 100)]
    migrations: u64,
    /// Seed of the load, the times of the kills, and the simulation; random by default.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    server: ServerArg,
}

/// A part of a soak.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
enum Part {
    /// Simulated members.
    Sim,
    /// Decoders of untrusted input.
    Fuzz,
    /// A server that is killed, and damage to its log.
    Kill,
    /// Clusters under load and faults.
    Cluster,
    /// A backup that is restored to 100 random revisions.
    Backup,
    /// Machines that reboot under a lock, for five minutes.
    Reboots,
    /// Machines that share work, for five minutes.
    Fleet,
    /// Kubernetes, Patroni and other systems, on Quorate and on etcd.
    Systems,
    /// A server whose history grows by over a hundred thousand changes per second.
    History,
    /// A server with many gigabytes of values.
    Bulk,
    /// Clusters that are migrated from etcd and back, under load and kills.
    Migrate,
}

impl Soak {
    fn wants(&self, part: Part) -> bool {
        self.part.is_none_or(|only| only == part)
    }

    fn etcd(&self) -> Result<PathBuf> {
        match &self.with {
            Some(path) => Ok(std::path::absolute(path)?),
            None => tools::ensure_debian("etcd", "etcd-server"),
        }
    }

    pub(crate) fn run(self) -> Result<ExitCode> {
        let seed = self.seed.unwrap_or_else(|| fastrand::u64(..));
        if self.wants(Part::Sim) && self.minutes > 0 {
            sim::soak(seed >> 16, self.minutes)?;
        }
        if self.wants(Part::Fuzz) && self.fuzz_seconds > 0 {
            fuzz::run(self.fuzz_seconds)?;
        }
        if self.wants(Part::Kill) {
            let server = self.server.or_build()?;
            println!("{}", cluster::kills(&server, self.kills, seed)?);
            for _ in 0..self.damages {
                println!("{}", damage::check(&server)?);
            }
        }
        if self.wants(Part::Cluster) {
            let server = match self.peer {
                Program::Quorate => self.server.or_build()?,
                Program::Etcd => PathBuf::from("etcd"),
            };
            println!("{}", cluster::soak(self.peer, &server, self.minutes, seed)?);
        }
        if self.wants(Part::Backup) {
            println!("{}", backup::run(&self.server.or_build()?, 100, seed)?);
        }
        let lasts = applications::SOAK;
        if self.wants(Part::Reboots) {
            println!("{}", reboots::run(&self.server.or_build()?, lasts, seed)?);
        }
        if self.wants(Part::Fleet) {
            println!("{}", fleet::run(&self.server.or_build()?, lasts, seed)?);
        }
        if self.wants(Part::Systems) {
            let servers = [self.server.or_build_packaged()?, self.etcd()?];
            consumers::soak(&servers, &self.systems, self.kubernetes.as_deref())?;
        }
        if self.wants(Part::History) {
            println!("{}", history::check(&self.server.or_build()?)?);
        }
        if self.wants(Part::Bulk) && self.gigabytes > 0 {
            println!("{}", bulk::check(&self.server.or_build()?, self.gigabytes)?);
        }
        if self.wants(Part::Migrate) {
            println!(
                "{}",
                migrate::soak(
                    &self.server.or_build()?,
                    &self.etcd()?,
                    self.migrations,
                    seed
                )?
            );
        }
        Ok(ExitCode::SUCCESS)
    }
}
