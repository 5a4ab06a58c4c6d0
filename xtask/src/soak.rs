//! `cargo xtask soak`: the long forms of the tests, which `QUORATE_SOAK` selects, and the fuzzers.

use std::time::UNIX_EPOCH;

use anyhow::Result;
use clap::ValueEnum;
use quorate_programs::run;

use crate::tiers::{self, Programs};
use crate::{fuzz, sim};

#[derive(clap::Parser)]
pub(crate) struct Soak {
    /// Run only this part. Some need root, and `cargo xtask setup`.
    part: Option<Part>,
    /// Minutes for the simulation, for random faults in each kind of network, for all fuzzers
    /// together, and at least for the lifetime.
    #[arg(long, default_value_t = 10)]
    minutes: u64,
    /// Seed of the loads, the faults and the simulation; random by default.
    #[arg(long)]
    seed: Option<u64>,
    #[command(flatten)]
    programs: Programs,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Part {
    /// Simulated members.
    Sim,
    /// Decoders of untrusted input.
    Fuzz,
    /// A server that is killed 1,000 times.
    Kill,
    /// 450 damaged logs.
    Damage,
    /// Clusters under load and faults.
    Cluster,
    /// A cluster on small machines that goes through years of operations, and must not leak.
    Lifetime,
    /// A backup that is restored to 100 random revisions.
    Backup,
    /// Machines that reboot under a lock, and machines that share work, for five minutes each.
    Applications,
    /// Kubernetes, Patroni and other systems, on Quorate and on etcd.
    Systems,
    /// A server whose history grows by over a hundred thousand changes per second.
    History,
    /// A server with 20 GB of values. Needs twice as much disk space.
    Bulk,
    /// 100 clusters that are migrated from etcd and back, under load and kills.
    Migrate,
    /// Hostile clients, with and without a login.
    Hostile,
}

impl Soak {
    pub(crate) fn run(self) -> Result<()> {
        let seed = self.seed.unwrap_or(UNIX_EPOCH.elapsed()?.as_secs() << 16);
        let mut parts = Part::value_variants().to_vec();
        parts.retain(|part| self.part.is_none_or(|only| only == *part));
        parts.into_iter().try_for_each(|part| self.run_part(part, seed))
    }

    fn run_part(&self, part: Part, seed: u64) -> Result<()> {
        let (target, filters) = match part {
            Part::Sim => return sim::soak(seed, self.minutes),
            Part::Fuzz => return fuzz::run(self.minutes),
            Part::Kill => ("full", "killed_repeatedly"),
            Part::Damage => ("quick", "damage::"),
            Part::Cluster => ("full", "random_faults packets_are_dropped cluster::grow::"),
            Part::Lifetime => ("full", "lifetime::"),
            Part::Backup => ("interop", "backup::"),
            Part::Applications => ("full", "applications::"),
            Part::Systems => ("interop", "systems::"),
            Part::History => ("full", "history::"),
            Part::Bulk => ("full", "bulk::"),
            Part::Hostile => ("full", "hostile::"),
            Part::Migrate => ("interop", "while_processes_are_killed"),
        };
        let mut tests = tiers::optimised_command(target, &self.programs.directory()?);
        tests.env("QUORATE_SOAK", self.minutes.to_string());
        tests.env("QUORATE_SEED", seed.to_string());
        // One at a time, because they print progress and measurements.
        run(tests.args(["--nocapture", "--test-threads=1"]).args(filters.split(' ')))
    }
}
