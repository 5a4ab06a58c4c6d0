//! `cargo xtask ci`, the checks of every change, and `cargo xtask nightly`, the longer ones.
//!
//! Three things keep the first short. It needs no optimised programs. Steps that only compute run
//! in the background of tests that often wait ([`EVERY_CHANGE`]). And steps select the whole
//! workspace: with `--package`, cargo would choose other features, and compile everything again.

mod lanes;

use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;
use quorate_programs::needs::{self, Need};
use quorate_programs::{
    Executable, SANDBOX_VARIABLE, build_executables, build_release, cargo, output, released, run,
    search_path, workspace,
};

use self::lanes::{CPU_TIME, Lane, Runner};
use crate::{arm64, book, explore, fuzz, mac, races, scripts, setup, tiers};

type Step = (&'static str, fn(&Ci) -> Result<()>);

const STEPS: [Step; 28] = [
    ("setup", |_| setup::install(&NEEDS)),
    ("format", |_| format()),
    ("test", |ci| test(&ci.test_command)),
    ("clippy", |_| clippy()),
    ("doc", |_| doc()),
    ("lint", |_| lint()),
    ("scripts", |_| scripts::check()),
    ("book", |_| book::build().map(drop)),
    ("clients", |_| clients()),
    ("bugs", |_| simulate(&["--skip", RANDOM_SEEDS])),
    ("memory", |_| sweep_memory(&["--skip", LARGER_STATES])),
    ("build", |_| build_release().map(drop)),
    ("bench", |_| bench()),
    ("e2e", |_| e2e()),
    ("calls", |_| fail_system_calls()),
    ("sandbox", |_| sandbox()),
    ("interop", |_| interop()),
    ("upgrade", |_| upgrade()),
    ("names", |_| released_names()),
    ("power", |_| tiers::cut_power(&[])),
    ("arm64", |_| arm64::test()),
    ("portable", |_| mac::test_portable()),
    ("mac", |_| mac::link()),
    ("seeds", |_| simulate(&[RANDOM_SEEDS])),
    ("states", |_| sweep_memory(&[LARGER_STATES])),
    ("explore", |_| explore::run_explorer(&[])),
    ("fuzz", |_| fuzz::run(0)),
    ("races", |_| races::run()),
];

/// The lanes of a phase run side by side, and the next phase starts when all have ended. Only one
/// lane starts clusters, because two would make each other miss timeouts.
type Phases = [&'static [Lane]; 2];

/// The first phase keeps all cores busy, so whatever can wait runs in the second.
const EVERY_CHANGE: Phases = [
    &[
        Lane::foreground(&["test"]),
        Lane::foreground(&["setup", "format", "lint", "scripts", "book"]),
    ],
    &[
        Lane::foreground(&["clients"]),
        // In this order, because clippy locks the build directory, which `clients` needs at first.
        Lane::background(&["bugs", "memory", "clippy", "doc"]),
    ],
];

const NIGHTLY: Phases = [
    &[Lane::foreground(&["build"])],
    &[
        Lane::foreground(&[
            "bench", "e2e", "calls", "sandbox", "interop", "upgrade", "power", "arm64", "portable",
        ]),
        Lane::background(&["names", "seeds", "states", "explore", "fuzz", "races", "mac"]),
    ],
];

/// A part of the names of the tests that run seeds without a planted bug.
const RANDOM_SEEDS: &str = "break_no_promise";

/// A part of the name of the memory sweep's long test.
const LARGER_STATES: &str = "nightly_states";

/// What the test target `full` needs.
pub(crate) const E2E_NEEDS: [Need; 5] =
    [needs::IP, needs::MKFS, needs::SCRIPT, needs::STRACE, needs::SYSTEMD];

/// The tests in `full` that fail each system call. They take long enough for a step of their own.
const SYSTEM_CALLS: &str = "root::system_calls::";

/// The tests in `quick` and `full` that inject faults, and so reach the rarely used system calls.
const FAULTS: [&str; 9] = [
    "backup::",
    "cluster::",
    "damage::",
    "faults::",
    "findings::",
    "hangs::",
    "rescue::",
    "root::file_systems::",
    "root::full_disk::",
];

/// What the tests of [`CLIENTS`] need.
const NEEDS: [Need; 8] = [
    needs::CHROMIUM,
    needs::CURL,
    needs::ETCD,
    needs::IP,
    needs::KUBERNETES,
    needs::OPENSSL,
    needs::PLAYWRIGHT,
    needs::SYSTEMS,
];

/// etcdctl, and one short test each with the browser, an example and Kubernetes.
const CLIENTS: [&str; 4] = [
    "etcdctl::",
    "console::an_operator_finds_compacted_deletions",
    "recipes::python::the_leader_survives_k",
    "systems::kubernetes_short",
];

/// What the nightly tests of other software need beside [`NEEDS`].
const INTEROP_NEEDS: [Need; 8] = [
    needs::ETCD3GW,
    needs::ETCD_CLIENT,
    needs::GO,
    needs::MINIO,
    needs::NODE,
    needs::POSTGRES,
    needs::PYTEST,
    needs::SEAWEEDFS,
];

/// The tests of other software that take long, need much software, or run for every change.
/// The nightly checks run all others, so that a new test cannot be forgotten. Add no test of the
/// guide or of an example. Those in `pods` need version 1 of control groups.
const NOT_NIGHTLY: [&str; 38] = [
    "backup::restores_equal",
    "bootstrap::",
    "distributions::",
    "etcd_client::",
    "etcdctl::",
    "monitoring::",
    "pods::",
    "python::a_watch_by",
    "python::the_integration_tests",
    "python::the_tests_of",
    "swap::a_killed_revert",
    "swap::a_restored_snapshot",
    "swap::an_import",
    "swap::quorate_starts",
    "swap::random_databases",
    "systems::apscheduler",
    "systems::clients_get_past",
    "systems::coredns",
    "systems::helm_rollouts",
    "systems::kubernetes_creates_pods",
    "systems::kubernetes_failover",
    "systems::kubernetes_flood",
    "systems::kubernetes_migration",
    "systems::kubernetes_on_replicas",
    "systems::kubernetes_redeployment",
    "systems::kubernetes_restore",
    "systems::kubernetes_verification",
    "systems::kubernetes_with_controllers",
    "systems::milvus",
    "systems::mooncake",
    "systems::patroni_keeps",
    "systems::patroni_v",
    "systems::pytorch",
    "systems::seaweedfs",
    "systems::tooz",
    "systems::traefik",
    "systems::vault",
    "testkit::",
];

/// The tests in `release` that start from the last release.
const UPGRADE: [&str; 2] = ["upgrade::", "released_guide::"];

#[derive(clap::Args, Default)]
pub(crate) struct Ci {
    /// Run only these steps, one after the other.
    #[arg(value_parser = PossibleValuesParser::new(STEPS.map(|(name, _)| name)))]
    steps: Vec<String>,
    /// The command of the step `test` [default: cargo test].
    #[arg(last = true)]
    test_command: Vec<String>,
}

impl Ci {
    pub(crate) fn run(self) -> Result<()> {
        if self.steps.is_empty() {
            return self.run_all(EVERY_CHANGE);
        }
        let is_selected = |(name, _): &&Step| self.steps.iter().any(|step| step == name);
        let mut steps = STEPS.iter().filter(is_selected);
        let result = steps.try_for_each(|(name, step)| step(&self).context(*name));
        if let Some(seconds) = cpu_seconds() {
            println!("{CPU_TIME}{seconds} s");
        }
        result
    }

    /// Runs the checks that are too long for every change.
    pub(crate) fn nightly() -> Result<()> {
        Self::default().run_all(NIGHTLY)
    }

    /// Runs all steps, also after one has failed, and prints the failures and all times.
    fn run_all(&self, phases: Phases) -> Result<()> {
        let lanes = [EVERY_CHANGE, NIGHTLY].into_iter().flatten().flatten();
        let scheduled: Vec<_> = lanes.flat_map(|lane| lane.steps).collect();
        for (name, _) in STEPS {
            assert!(scheduled.contains(&&name), "no lane has the step {name}");
        }
        let started = Instant::now();
        let runner = Runner {
            xtask: std::env::current_exe()?,
            test_command: &self.test_command,
            logs: workspace::empty_dir("ci")?,
        };
        let reports = phases.iter().flat_map(|lanes| runner.run(lanes));
        let reports: Vec<_> = reports.collect();
        let mut failed = Vec::new();
        for report in reports.iter().filter(|report| report.result.is_err()) {
            report.print_failure();
            failed.push(report.step);
        }
        println!("\n=== summary");
        reports.iter().for_each(|report| print!("{report}"));
        println!("{:11} {:5} s", "all", started.elapsed().as_secs());
        let failed = failed.join(" ");
        ensure!(failed.is_empty(), "to repeat the failed steps: cargo xtask ci {failed}");
        Ok(())
    }
}

/// Returns the CPU time of the child processes that have ended; `None` except on Linux.
fn cpu_seconds() -> Option<u64> {
    // After the program's name, the fields 14 and 15 are `cutime` and `cstime`, in units of 10 ms.
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    let fields = stat.rsplit_once(") ")?.1.split(' ').skip(13).take(2);
    let ticks: Option<u64> = fields.map(|field| field.parse::<u64>().ok()).sum();
    Some(ticks? / 100)
}

fn test(command: &[String]) -> Result<()> {
    let words: Vec<_> = command.iter().map(String::as_str).collect();
    match &words[..] {
        [] => run(&mut cargo(&["test"])),
        ["cargo", arguments @ ..] => run(&mut cargo(arguments)),
        [other, ..] => anyhow::bail!("the test command must start with cargo, not {other}"),
    }
}

fn format() -> Result<()> {
    run(&mut cargo(&["fmt", "--all", "--check"]))?;
    run(cargo(&["fmt", "--check"]).current_dir(fuzz::root()))?;
    run(cargo(&["fmt", "--check"]).current_dir(races::root()))
}

fn clippy() -> Result<()> {
    let selections = [
        "--workspace --all-targets",
        // `--all-targets` leaves out the targets that `cargo test` does not run.
        "--workspace --test=*",
        // Without the planted bugs, which debug builds have.
        "--package=quorate-planted --release",
    ];
    selections.into_iter().try_for_each(|selection| {
        run(cargo(&["clippy"]).args(selection.split(' ')).args(["--", "-Dwarnings"]))
    })
}

fn doc() -> Result<()> {
    let mut doc = cargo(&["doc", "--workspace", "--no-deps", "--keep-going"]);
    // There are no examples, but with them, cargo selects the features that clippy has checked. The
    // patterns leave out the product's programs, whose pages would overwrite those of libraries.
    doc.args(["--examples", "--lib", "--bin=quorate-bench", "--bin=[!q]*"]);
    // It is for contributors, who read private items, too.
    let flags = "-Dwarnings -Arustdoc::private_intra_doc_links";
    run(doc.arg("--document-private-items").env("RUSTDOCFLAGS", flags))
}

/// Checks the dependencies and the workflows. Advisories need the internet, and are left to
/// [`advisories`].
fn lint() -> Result<()> {
    let programs = needs::LINTERS.install()?;
    let mut deny = cargo(&["deny", "check", "bans", "licenses", "sources"]);
    run(deny.env("PATH", search_path(&[&programs])))?;
    let mut actionlint = std::process::Command::new(programs.join("actionlint"));
    actionlint.env("PATH", search_path(&[&programs]));
    run(actionlint.current_dir(quorate_programs::workspace::root()))
}

/// Checks the dependencies against the current security advisories.
pub(crate) fn advisories() -> Result<()> {
    let path = search_path(&[&needs::LINTERS.install()?]);
    run(cargo(&["deny", "check", "advisories"]).env("PATH", path))
}

/// The tests of the benchmark and of its load generator. Cargo cannot build for the workspace and
/// run only the tests of some packages, so this starts their test programs itself.
fn bench() -> Result<()> {
    let programs = build_release()?;
    let executables = build_executables(cargo(&["test", "--workspace", "--no-run"]))?;
    for package in ["testing/bench", "testing/load"] {
        let dir = workspace::root().join(package);
        let is_its_test = |test: &&Executable| test.is_test && test.manifest.starts_with(&dir);
        let tests: Vec<_> = executables.iter().filter(is_its_test).collect();
        ensure!(!tests.is_empty(), "cargo lists no tests of {package}");
        for test in tests {
            println!("Running {}", test.path.display());
            run(Command::new(&test.path).current_dir(&dir).env("QUORATE_PROGRAMS", &programs))?;
        }
    }
    Ok(())
}

/// Runs some of the simulator's long tests, whose seeds are fixed.
fn simulate(filter: &[&str]) -> Result<()> {
    run(cargo(&["test", "--test=seeds", "--"]).args(filter))
}

/// Runs some tests of the memory sweep, which print their measurements.
fn sweep_memory(filter: &[&str]) -> Result<()> {
    run(cargo(&["test", "--test=memory", "--", "--nocapture"]).args(filter))
}

fn clients() -> Result<()> {
    setup::install(&NEEDS)?;
    run(&mut cargo(&["build", "--bin=quorate*"]))?;
    // The README's first command. The tests start the demo without cargo.
    output(&mut cargo(&["run", "--", "demo", "--help"]))?;
    run(tiers::command("interop", &workspace::target().join("debug")).args(CLIENTS))
}

fn e2e() -> Result<()> {
    setup::install(&E2E_NEEDS)?;
    run(tiers::command("full", &build_release()?).args(["--skip", SYSTEM_CALLS]))
}

fn fail_system_calls() -> Result<()> {
    setup::install(&E2E_NEEDS)?;
    run(tiers::command("full", &build_release()?).arg(SYSTEM_CALLS))
}

/// Runs the fault tests under the system call filter of the systemd units.
fn sandbox() -> Result<()> {
    setup::install(&E2E_NEEDS)?;
    let programs = build_release()?;
    for target in ["quick", "full"] {
        run(tiers::command(target, &programs).args(FAULTS).env(SANDBOX_VARIABLE, "1"))?;
    }
    Ok(())
}

fn interop() -> Result<()> {
    setup::install(&NEEDS)?;
    setup::install(&INTEROP_NEEDS)?;
    let mut tests = tiers::command("interop", &build_release()?);
    for name in NOT_NIGHTLY {
        tests.args(["--skip", name]);
    }
    run(&mut tests)
}

/// Builds the last release, upgrades from it, and runs the commands of its guide.
fn upgrade() -> Result<()> {
    setup::install(&[needs::CONTAINERS, needs::IP, needs::RELEASE])?;
    let mut tests = tiers::command("release", &build_release()?);
    // The output says which upgrade steps were applied.
    run(tests.args(UPGRADE).args(["--test-threads=1", "--nocapture"]))
}

/// Checks that the list of documented names has all that the docs of the last release show.
fn released_names() -> Result<()> {
    let source = workspace::empty_dir("released")?;
    released::extract(&source)?;
    let mut test = cargo(&["test", "--test=all", "names::the_list_has_every_documented_name"]);
    run(test.env(released::DOCS_VARIABLE, source))
}
