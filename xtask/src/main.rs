//! Runs tests, soaks and benchmarks of Quorate.
//!
//! Each suite of `cargo xtask test` is a child process of this binary (`xtask suite NAME`), so that it has its own log
//! and time limit, and its servers stop with it.
//!
//! Not part of what users run. Tests that can run in `cargo nextest` do not belong here.

mod applications;
mod architecture;
mod backup;
mod bad_input;
mod bench;
mod book;
mod bootstrap;
mod bulk;
mod certificates;
mod clients;
mod cluster;
mod conformance;
mod console;
mod consumers;
mod damage;
mod dist;
mod etcd_client;
mod etcdctl;
mod events;
mod examples;
mod full_disk;
mod fuzz;
mod golden;
mod grpc;
mod guide;
mod history;
mod http;
mod member;
mod migrate;
mod monitoring;
mod normalise;
mod packages;
mod pgo;
mod python;
mod release;
mod released;
mod runner;
mod rust_checks;
mod sim;
mod snapshot;
mod soak;
mod suites;
mod systems;
mod tls;
mod tools;
mod workspace;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

/// Test, soak and measure Quorate.
#[derive(Parser)]
#[command(name = "cargo xtask")]
enum Task {
    Test(runner::Test),
    Record(etcdctl::Record),
    Soak(soak::Soak),
    Bench(bench::Bench),
    Sim(sim::Sim),
    Dist(dist::Dist),
    Release(release::Release),
    Book(book::Book),
    Systems(systems::Systems),
    #[command(hide = true)]
    Suite(SuiteArgs),
}

/// Run one suite in this process, with its output on the terminal.
#[derive(clap::Args)]
struct SuiteArgs {
    #[arg(value_parser = suites::parser())]
    suite: &'static suites::Suite,
    /// The server under test.
    #[arg(long, default_value_os_t = workspace::release_server())]
    server: PathBuf,
}

fn main() -> ExitCode {
    let result = match Task::parse() {
        Task::Test(test) => test.run(),
        Task::Record(record) => record.run(),
        Task::Soak(soak) => soak.run(),
        Task::Bench(bench) => bench.run(),
        Task::Sim(sim) => sim.run(),
        Task::Dist(dist) => dist.run(),
        Task::Release(release) => release.run(),
        Task::Book(book) => book.run(),
        Task::Systems(systems) => systems.run(),
        Task::Suite(args) => args.suite.run(&args.server),
    };
    result.unwrap_or_else(|error| {
        eprintln!("xtask: {error:#}");
        ExitCode::FAILURE
    })
}
