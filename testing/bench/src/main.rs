//! `cargo xtask bench`: compares Quorate with etcd, or with an earlier build, on the same machine.
//!
//! Both servers run with the same flags and an empty directory each on the same disk. The load
//! comes from this process, on the same cores, so the server's CPU time per operation is the most
//! stable figure; throughput and latency depend on the CPU time that the load generator leaves.
//!
//! No figure is a failure: the exit code is 0 unless a server refused a request or lost data.

mod against;
mod beside;
mod busy;
mod cases;
mod fill;
mod kubernetes;
mod logins;
mod pair;
mod quiet;
mod recovery;
mod requests;
mod results;
mod rounds;
mod sync;
mod train;
mod watch;

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, Subcommand};
use quorate_programs::needs::ETCD;
use quorate_programs::{build_release, workspace};

use self::kubernetes::Kubernetes;
use self::pair::Program;
use self::requests::Requests;

/// `--quick` divides the sizes and times of the long benchmarks by this number.
const QUICK_DIVISOR: u32 = 50;

/// Compare Quorate with etcd.
#[derive(Parser)]
#[command(name = "cargo xtask bench")]
struct Bench {
    #[command(subcommand)]
    benchmark: Benchmark,
    /// Measure this server [default: that of `cargo build --release`].
    #[arg(long, global = true, value_name = "BINARY")]
    server: Option<PathBuf>,
    /// Compare with this etcd [default: Debian's].
    #[arg(long, global = true, value_name = "BINARY")]
    etcd: Option<PathBuf>,
    /// Compare with this earlier build instead of etcd.
    #[arg(long, global = true, value_name = "BINARY", conflicts_with = "etcd")]
    against: Option<PathBuf>,
    /// Use small stores and short runs, to see that a benchmark works.
    #[arg(long, global = true)]
    quick: bool,
}

#[derive(Subcommand)]
enum Benchmark {
    /// Measure the throughput, latency and CPU time of requests, and the size of a million keys.
    Requests(Requests),
    /// Send the load of a large Kubernetes.
    Kubernetes(Kubernetes),
    /// Measure the flash wear, disk space and peer traffic of a quiet cluster. Needs root.
    Quiet,
    /// Measure snapshots, restores and the replacement of a member.
    Recovery,
    /// Run all loads on a server that was built with counters, for profile-guided optimisation.
    #[command(hide = true)]
    Train,
}

fn main() -> Result<()> {
    let bench = Bench::parse();
    // The data directories belong on the disk of the repository: /tmp may be in memory.
    let dir = workspace::empty_dir("bench")?;
    tempfile::env::override_temp_dir(&dir).expect("it is set only here");
    bench.run()
}

impl Bench {
    fn run(self) -> Result<()> {
        let divisor = if self.quick { QUICK_DIVISOR } else { 1 };
        match &self.benchmark {
            Benchmark::Requests(requests) => requests.measure(&self.programs()?, self.quick),
            Benchmark::Kubernetes(kubernetes) => kubernetes.measure(&self.programs()?),
            Benchmark::Quiet => quiet::measure(&self.programs()?, divisor),
            Benchmark::Recovery => recovery::measure(&self.programs()?, divisor),
            Benchmark::Train => train::run(&self.server()?),
        }
    }

    fn server(&self) -> Result<PathBuf> {
        match &self.server {
            Some(path) => path.canonicalize().with_context(|| format!("no {}", path.display())),
            None => Ok(build_release()?.join("quorate")),
        }
    }

    /// The two programs: etcd or the earlier build, then this build.
    fn programs(&self) -> Result<[Program; 2]> {
        let server = self.server()?;
        if let Some(before) = &self.against {
            return Ok([(against::BEFORE, before.clone()), (against::NOW, server)]);
        }
        let etcd = self.etcd.clone().map_or_else(|| ETCD.install(), Ok)?;
        Ok([("etcd", etcd), ("quorate", server)])
    }
}
