//! The steps of `cargo xtask evidence`. Each is a program that records its own figures.

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, anyhow, ensure};
use quorate_programs::{cargo, needs, output, run, workspace};

use crate::{dist, pgo, setup, tiers};

pub(super) struct Step {
    pub(super) name: &'static str,
    /// The time limit of all runs together. It does not include builds.
    pub(super) minutes: u64,
    /// Each figure is the median of this many runs.
    pub(super) runs: u32,
    /// Builds and installs what the step needs, and returns its command.
    pub(super) prepare: fn(&Subject) -> Result<Command>,
}

const fn step(
    name: &'static str,
    minutes: u64,
    runs: u32,
    prepare: fn(&Subject) -> Result<Command>,
) -> Step {
    Step { name, minutes, runs, prepare }
}

/// The steps of a group run side by side, so none of them may measure times.
#[rustfmt::skip]
pub(super) const GROUPS: &[&[Step]] = &[
    &[step("requests", 20, 3, |subject| subject.bench("requests three slow put-1 put-100 list watch beside"))],
    &[step("size", 15, 3, |subject| subject.bench("requests fill"))],
    &[step("recovery", 22, 3, |subject| subject.bench("recovery"))],
    &[step("failover", 15, 1, failover)],
    &[step("kubernetes-sizes", 23, 1, kubernetes_sizes)],
    &[step("kubernetes", 28, 1, |subject| subject.bench("kubernetes full 30000 --alone"))],
    &[step("leases", 25, 1, |subject| subject.bench("kubernetes leases 130000 --kill-leader --alone"))],
    &[step("heartbeats", 12, 3, |subject| subject.bench("kubernetes saturated 1000000 --members=1 --minutes=1 --alone"))],
    &[
        step("quiet", 25, 1, |subject| check_root().and_then(|()| subject.bench("quiet"))),
        step("sweep", 25, 1, |_| simulator("sim", "--sweep")),
        step("explore", 25, 1, |_| simulator("explore", "")),
    ],
    &[step("power", 30, 1, power), step("simulation", 30, 1, simulation)],
];

/// Four hours, less the time for the builds.
const MAX_MINUTES: u64 = 215;

const _: () = {
    let mut minutes = 0;
    let mut position = 0;
    while position < GROUPS.len() {
        minutes += GROUPS[position][0].minutes;
        position += 1;
    }
    assert!(minutes <= MAX_MINUTES);
};

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    GROUPS.iter().copied().flatten().map(|step| step.name)
}

/// The programs under test.
pub(super) struct Subject {
    etcd: PathBuf,
    /// The commit of the results. Later ones may have changed the documentation or tests.
    commit: String,
    /// The directory of the packaged programs, which the first step that needs them builds.
    programs: OnceCell<Result<PathBuf>>,
}

impl Subject {
    pub(super) fn new(etcd: PathBuf, commit: String) -> Self {
        Self { etcd, commit, programs: OnceCell::new() }
    }

    fn programs(&self) -> Result<&Path> {
        let programs = self.programs.get_or_init(|| self.find_or_build()).as_deref();
        programs.map_err(|error| anyhow!("no packaged server: {error}"))
    }

    fn find_or_build(&self) -> Result<PathBuf> {
        let Some(directory) = std::env::var_os("QUORATE_PROGRAMS") else {
            return dist::build(&self.commit);
        };
        let directory = workspace::root().join(directory);
        dist::check_commit(&directory, &self.commit)?;
        Ok(directory)
    }

    fn bench(&self, arguments: &str) -> Result<Command> {
        let server = self.programs()?.join("quorate");
        let mut bench = pgo::bench()?;
        bench.args(arguments.split(' ')).arg("--etcd").arg(&self.etcd).arg("--server").arg(server);
        Ok(bench)
    }
}

fn check_root() -> Result<()> {
    ensure!(output(Command::new("id").arg("-u"))?.trim() == "0", "needs root");
    Ok(())
}

fn kubernetes_sizes(subject: &Subject) -> Result<Command> {
    check_root()?;
    let mut bench = subject.bench("kubernetes full 2500 5000 10000 20000 40000 --minutes=1")?;
    // Some hosts evict idle page cache, which would stall etcd at any size. etcd 3.6 and later can
    // lock their file in memory. Quorate ignores this setting.
    bench.env("ETCD_MEMORY_MLOCK", "true");
    Ok(bench)
}

/// Kills and freezes the leader under a real Kubernetes API server.
fn failover(subject: &Subject) -> Result<Command> {
    check_root()?;
    setup::install(&[needs::ETCD, needs::IP, needs::KUBERNETES, needs::OPENSSL, needs::SYSTEMS])?;
    let programs = subject.programs()?;
    output(tiers::command("interop", programs).arg("--list"))?;
    let mut test = tiers::command("interop", programs);
    test.args(["--nocapture", "--exact", "systems::kubernetes_failover"]);
    test.env("QUORATE_SOAK", "0").env("QUORATE_ROUNDS", "20").env("QUORATE_ETCD", &subject.etcd);
    Ok(test)
}

/// Each commit gets other seeds.
fn simulation(subject: &Subject) -> Result<Command> {
    let first = u64::from_str_radix(&subject.commit, 16)? << 24;
    simulator("sim", &format!("--seeds={first}..{} --minutes=20", first + 1))
}

/// The debug profile optimises the simulator and the core, and keeps their assertions.
fn simulator(program: &str, arguments: &str) -> Result<Command> {
    run(&mut cargo(&["build", "--bin", program]))?;
    let mut command = Command::new("nice");
    command.arg(workspace::target().join("debug").join(program)).args(arguments.split_whitespace());
    Ok(command)
}

fn power(subject: &Subject) -> Result<Command> {
    check_root()?;
    let mut power = tiers::power(subject.programs()?)?;
    power.arg("--cuts=300");
    Ok(power)
}
