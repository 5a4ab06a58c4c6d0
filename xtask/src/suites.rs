//! The list of suites.

use std::env;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Result;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};

use crate::tools::Skipped;
use crate::{
    applications, architecture, backup, bad_input, book, bootstrap, clients, cluster, conformance,
    console, consumers, damage, etcd_client, etcdctl, events, examples, full_disk, migrate,
    monitoring, packages, python, rust_checks, sim, snapshot, tls,
};

/// A part of `cargo xtask test`.
pub(crate) struct Suite {
    pub(crate) name: &'static str,
    budget_s: u64,
    run: Run,
    /// What it tests.
    pub(crate) about: &'static str,
}

/// Runs a suite on a server, and returns a summary; empty if the last line of its output already is one.
type Run = fn(&Path) -> Result<String>;

const fn suite(name: &'static str, budget_s: u64, run: Run, about: &'static str) -> Suite {
    Suite {
        name,
        budget_s,
        run,
        about,
    }
}

/// All suites in execution order: fast and frequent failures first.
#[rustfmt::skip]
pub(crate) const SUITES: &[Suite] = &[
    suite("format", 30, |_| rust_checks::format(), "Rustfmt has nothing to change."),
    suite("architecture", 60, |_| architecture::check(),
        "Crates depend as ARCHITECTURE.md says, modules have no import cycles, cited files exist."),
    suite("clippy", 420, |_| rust_checks::clippy(), "There are no warnings in the workspace."),
    suite("unit", 900, |_| rust_checks::unit(), "Cargo nextest and the documentation's examples."),
    suite("sim", 420, |_| sim::suite(), "Simulated members keep their promises."),
    suite("v2-conformance", 60, conformance::v2, "Recorded answers of etcd 3.4.23's v2 API."),
    suite("v3-conformance", 120, conformance::v3, "Recorded answers of etcd 3.7.1's JSON gateway."),
    suite("etcdctl", 120, etcdctl::suite, "etcdctl 3.4.23 in both API versions, with one member and with three."),
    suite("quoratectl", 120, etcdctl::ours, "quoratectl as etcdctl: the same output and exit code for the same commands."),
    suite("python-etcd", 180, python::python_etcd, "The integration tests of python-etcd 0.4.5, which kill clusters."),
    suite("etcd3gw", 120, python::etcd3gw, "The tests of etcd3gw 2.7.0, over the JSON gateway."),
    suite("aetcd", 90, python::aetcd, "The integration tests of aetcd 1.0.0."),
    suite("etcd3", 120, python::etcd3, "The tests of python-etcd3 0.12.0."),
    suite("events", 30, events::suite, "A key is watched by server-sent events, as a browser does."),
    suite("console", 120, console::suite, "The console in headless Chromium, on a cluster of three with a million keys."),
    suite("etcd-client", 300, etcd_client::suite, "The tests of the etcd-client crate."),
    suite("bad-input", 90, bad_input::suite, "Invalid and hostile requests, connections and data directories."),
    suite("bootstrap", 60, bootstrap::suite,
        "Members find their cluster by discovery, also with etcd members, and by SRV records."),
    suite("kill", 120, cluster::kill_suite, "A cluster of one under load is killed 20 times: every response is checked."),
    suite("damage", 60, damage::check, "A damaged log is refused, and an incomplete last write is discarded."),
    suite("cluster", 180, cluster::suite, "Clusters of three and five under load and faults: every response is checked."),
    suite("repair", 90, cluster::repair::suite, "Corrupt files and wrong states are detected and repaired under load."),
    suite("members", 60, cluster::members, "A cluster grows, loses its leader, is replaced and shrinks under load."),
    suite("upgrade", 180, cluster::upgrade,
        "Members of the newest release are upgraded one by one under load, and downgraded again."),
    suite("reboots", 90, applications::reboots::suite,
        "20 machines reboot, 3 at once, while clients and members are killed."),
    suite("fleet", 120, applications::fleet::suite,
        "200 units on 10 machines run as often as requested, whatever is killed."),
    suite("full-disk", 150, full_disk::suite, "A server on a full disk loses nothing, and resumes by itself."),
    suite("snapshot", 60, snapshot::suite,
        "Snapshots are transferred between Quorate and etcd 3.4.23, in both directions."),
    suite("migrate", 120, migrate::suite,
        "A running etcd 3.4.23 is migrated to Quorate and back while processes are killed."),
    suite("backup", 120, backup::suite,
        "A cluster backs up to MinIO while both are killed, and is restored to random revisions and times."),
    suite("tls", 60, tls::suite, "curl, openssl and etcdctl over TLS, with certificates that change."),
    suite("kubernetes", 150, consumers::suite, "The API server of Kubernetes runs on three members, which are killed."),
    suite("monitoring", 60, monitoring::suite,
        "Prometheus evaluates the alert rules and the dashboard's queries on a cluster of three."),
    suite("book", 30, |_| book::suite(), "The documentation is built as a book, without broken links."),
    suite("examples", 60, examples::suite,
        "The commands in README, and in the guide's pages about the APIs, print what is documented."),
    suite("clients", 90, clients::suite,
        "The programs in docs/guide/clients.md miss no change while members are killed."),
    suite("packages", 300, packages::suite,
        "The packages are installed, upgraded and removed in clean systems, and the guide's commands work there."),
];

/// Suites use client threads also on small machines, unless this variable is set already.
const CLIENT_THREADS: &str = "ETCD_CLIENT_THREADS";

/// Exit code of a skipped suite, as in automake.
pub(crate) const SKIPPED: u8 = 77;

/// Parses the name of a suite.
pub(crate) fn parser() -> impl TypedValueParser<Value = &'static Suite> {
    let names = SUITES
        .iter()
        .map(|suite| PossibleValue::new(suite.name).help(suite.about));
    PossibleValuesParser::new(names).map(|name| {
        let suite = SUITES.iter().find(|suite| suite.name == name);
        suite.expect("clap accepts no other name")
    })
}

impl Suite {
    /// The suite is killed at three times this.
    pub(crate) fn budget(&self) -> Duration {
        Duration::from_secs(self.budget_s)
    }

    pub(crate) fn needs_server(&self) -> bool {
        !["format", "architecture", "clippy", "unit", "sim", "book"].contains(&self.name)
    }

    /// Runs the suite in this process. The last line of its output is the summary, or the reason for skipping it.
    pub(crate) fn run(&self, server: &Path) -> Result<ExitCode> {
        if self.needs_server() && env::var_os(CLIENT_THREADS).is_none() {
            // Servers inherit the variable, including those that a client's own tests start.
            let mut command = Command::new(env::current_exe()?);
            command
                .args(env::args_os().skip(1))
                .env(CLIENT_THREADS, "2");
            return Err(command.exec().into());
        }
        // Some suites start the server in another directory.
        match (self.run)(&std::path::absolute(server)?) {
            Err(error) if error.is::<Skipped>() => {
                println!("skipped: {error}");
                return Ok(ExitCode::from(SKIPPED));
            }
            summary => {
                let summary = summary?;
                if !summary.is_empty() {
                    println!("{summary}");
                }
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}
