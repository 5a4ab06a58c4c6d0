//! `cargo xtask bench`: compares Quorate with etcd on the same machine.
//!
//! Both servers run with the same flags and an empty directory each on the same disk, but only one
//! is under load at a time. The rounds of a case alternate: etcd, Quorate, etcd, Quorate. The load
//! comes from this thread, on the same cores, so the server's CPU time per operation is the most
//! stable figure; throughput and latency depend on the CPU time that the load generator leaves.
//!
//! Missed targets are printed but are not failures: the exit code is 0 unless a server refused a
//! request or lost data. `--faults` only counts the puts that fail while the leader changes.

mod against;
mod audit;
mod backup;
mod beside;
mod busy;
mod cases;
mod changes;
mod endurance;
mod faults;
mod fill;
mod growth;
mod kubernetes;
mod logins;
mod many;
mod migrate;
mod pair;
mod plot;
mod quiet;
mod recovery;
mod report;
mod results;
mod rounds;
mod sizes;
mod sync;
mod targets;
mod train;
mod undo;
mod waits;
mod watch;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;

use quorate_programs::needs::ETCD;
use quorate_programs::workspace::{self, root};
use quorate_programs::{build_release, cargo, git, output};

use cases::{CASES, Case, Set};
use pair::{Side, TRAINED};
use report::Page;
use results::{Figures, Results};
use rounds::Length;

/// Compare Quorate with etcd (about 10 minutes).
#[derive(Parser)]
#[command(name = "cargo xtask bench", after_help = case_list())]
struct Bench {
    /// Measure one short round per case.
    #[arg(long)]
    quick: bool,
    /// Measure only these cases, separated by commas. `put` selects all cases named `put-…`.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Length of each of the three rounds, in seconds.
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    /// Use this server instead of building one.
    #[arg(long)]
    server: Option<PathBuf>,
    /// The etcd to compare with.
    #[arg(long, default_value = "/usr/bin/etcd")]
    with: PathBuf,
    /// Compare with this earlier build instead, and print ratios.
    #[arg(long, value_name = "BINARY", conflicts_with = "save")]
    against: Option<PathBuf>,
    /// Measure the cost and the lag of backups, and a restore, instead.
    #[arg(long, conflicts_with_all = ["save", "against", "only"])]
    backup: bool,
    /// Measure the cost of the audit log instead.
    #[arg(long, conflicts_with_all = ["save", "against", "only", "backup", "migrate", "sizes", "endurance", "growth"])]
    audit: bool,
    /// Measure the first page of `changes` over a million revisions instead.
    #[arg(long, conflicts_with_all = ["save", "against", "only", "backup", "audit", "migrate", "sizes", "endurance", "growth"])]
    changes: bool,
    /// Measure a migration of a million keys from etcd instead.
    #[arg(long, conflicts_with_all = ["save", "against", "only", "backup"])]
    migrate: bool,
    /// Measure the work that could grow with the database, or make others wait, instead.
    ///
    /// Cases: keys-100k, keys-1m, replay, copy, expiry, revoke, watched, election, fan-out,
    /// watches, slow-disks, replicas, backup.
    #[arg(long, conflicts_with_all = ["save", "backup", "migrate"])]
    sizes: bool,
    /// Update a large database for 20 minutes instead. Needs up to 100 GB of disk.
    ///
    /// Cases: pods (30 GB), small (10 M keys), cluster (three members of 8 GB).
    #[arg(long, conflicts_with_all = ["save", "against", "backup", "migrate", "sizes"])]
    endurance: bool,
    /// Measure the cost of requests from 10,000 to 10 M keys instead.
    #[arg(long, conflicts_with_all = ["against", "only", "backup", "migrate", "sizes", "endurance"])]
    growth: bool,
    /// Measure what clients notice of a failed, slow or distant member instead.
    ///
    /// Cases: leader-killed, leader-frozen, leader-stopped, slow-follower, slow-leader, distance.
    /// With --quick, each has two rounds.
    #[arg(long, conflicts_with_all = ["save", "backup", "audit", "changes", "migrate", "sizes", "endurance", "growth"])]
    faults: bool,
    /// Measure restarts, snapshots, restores and the replacement of a member instead.
    ///
    /// Cases: pods, small, and only if named 2g, 4g and 8g. --against adds a third program.
    #[arg(long, conflicts_with_all = ["save", "backup", "audit", "changes", "migrate", "sizes", "endurance", "growth", "faults"])]
    recovery: bool,
    /// Measure the flash wear, disk space, peer traffic and wake-ups of a quiet cluster, for twenty
    /// minutes. Needs root. --against adds a third program.
    #[arg(long, conflicts_with_all = ["save", "only", "recovery"])]
    quiet: bool,
    /// Measure the memory, disk space and CPU time of thirty quiet clusters instead.
    #[arg(long, conflicts_with_all = ["save", "only", "recovery", "quiet"])]
    many: bool,
    /// Measure an undo of 100,000 keys from a backup of 1 GB instead.
    #[arg(long, conflicts_with_all = ["save", "against", "only", "recovery", "quiet", "many"])]
    undo: bool,
    /// Send the load of a Kubernetes with this many nodes instead. Several numbers, separated by
    /// commas, are tried in turn. 130,000 nodes need 40 GB of disk.
    ///
    /// Cases: quorate, and only if named etcd, slow-syncs, failover, heartbeats (only the Leases,
    /// on one member) and saturated (the same as fast as possible).
    #[arg(long, value_name = "NODES", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(100..), conflicts_with_all = ["against", "backup", "audit", "changes", "migrate", "sizes", "endurance", "growth", "faults", "recovery", "quiet", "many"])]
    kubernetes: Vec<u32>,
    /// Length of each run with --kubernetes.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Run all loads on a server that was built with counters, for profile-guided optimisation.
    #[arg(long, hide = true, requires = "server")]
    train: bool,
    /// Number of turns of each server with --against, --audit, --backup or --faults.
    #[arg(long, default_value_t = 20)]
    pairs: u32,
    /// Write the figures to docs/internals/benchmarks.md and .svg, or with --growth or --kubernetes
    /// to their charts.
    #[arg(long)]
    save: bool,
}

/// Cases with more than one kind of request.
const OTHERS: [(&str, &str); 5] = [
    ("watch", "puts at 500/s, sent to 100 watchers; per event"),
    ("beside", "puts at 1,000/s beside 10 clients that list 1,000 keys"),
    ("logins", "puts beside new TLS connections and logins"),
    ("busy", "puts at 5,000/s beside compactions, checkpoints and snapshots"),
    ("fill", "1 M keys of 24 B with values of 256 B: memory, disk, restart"),
];

/// Names and descriptions of all cases.
fn cases() -> impl Iterator<Item = (&'static str, &'static str)> {
    let requests = CASES.iter().map(|case| (case.name, case.about));
    requests.chain(OTHERS)
}

fn case_list() -> String {
    let line = |(name, about)| format!("  {name:10} {about}\n");
    format!("Cases, in order:\n{}", cases().map(line).collect::<String>())
}

fn main() -> Result<()> {
    // The data directories belong on the disk of the repository: /tmp may be in memory.
    let dir = workspace::empty_dir("bench")?;
    tempfile::env::override_temp_dir(&dir).expect("it is set only here");
    Bench::parse().run()
}

impl Bench {
    /// The given server, or that of the README's command.
    fn release_server(&self) -> Result<PathBuf> {
        match &self.server {
            Some(path) => path.canonicalize().with_context(|| format!("no {}", path.display())),
            None => Ok(build_release()?.join("quorate")),
        }
    }

    /// The given server, or one that is optimised as a whole. This takes minutes.
    fn dist_server(&self) -> Result<PathBuf> {
        if self.server.is_some() {
            return self.release_server();
        }
        quorate_programs::run(&mut cargo(&["build", "--package=quorate", "--profile=dist"]))?;
        Ok(workspace::target().join("dist/quorate"))
    }

    fn run(mut self) -> Result<()> {
        if self.train {
            self.quick = true;
            let server = self.release_server()?;
            self.measure(&[(TRAINED, server.clone())], &mut Results::default())?;
            train::run(&server)?;
            return Ok(());
        }
        if !self.kubernetes.is_empty() {
            return self.measure_kubernetes();
        }
        ensure!(!self.save || self.only.is_empty(), "--save needs all cases: leave out --only");
        if self.backup {
            backup::measure(&self.release_server()?, self.pairs)?;
            return Ok(());
        }
        if self.audit {
            return audit::measure(&self.release_server()?, self.pairs);
        }
        if self.changes {
            return changes::measure(&self.release_server()?);
        }
        if self.migrate {
            let [(_, etcd), (_, server)] = self.programs()?;
            migrate::measure(&server, &etcd)?;
            return Ok(());
        }
        if self.faults {
            self.check_names(&faults::names().collect::<Vec<_>>())?;
            let rounds = if self.quick { 2 } else { self.pairs };
            return faults::measure(&self.programs()?, |case| self.wants(case), rounds);
        }
        let divisor = if self.quick { 50 } else { 1 };
        if self.undo {
            return undo::measure(&self.release_server()?, divisor);
        }
        if self.many {
            return many::measure(&self.programs()?, divisor);
        }
        if self.recovery || self.quiet {
            self.check_names(&recovery::names().collect::<Vec<_>>())?;
            let mut programs = self.programs()?.to_vec();
            if self.against.is_some() && self.with.exists() {
                programs.insert(0, ("etcd", self.with.clone()));
            }
            return if self.quiet {
                quiet::measure(&programs, divisor)
            } else {
                recovery::measure(&programs, &self.only, divisor)
            };
        }
        if self.endurance {
            self.check_names(&endurance::names().collect::<Vec<_>>())?;
            return endurance::measure(&self.dist_server()?, |case| self.wants(case), divisor);
        }
        if self.growth {
            let series = growth::measure(&self.dist_server()?, divisor)?;
            if self.save {
                let path = root().join("docs/internals/growth.svg");
                std::fs::write(path, plot::growth_svg(&series))?;
            }
            return Ok(());
        }
        if self.sizes {
            self.check_names(&sizes::names().collect::<Vec<_>>())?;
            return sizes::measure(&self.programs()?, |case| self.wants(case), divisor);
        }
        self.check_names(&cases().map(|(name, _)| name).collect::<Vec<_>>())?;
        let mut results = Results::default();
        let started = Instant::now();
        self.measure(&self.programs()?, &mut results)?;
        if self.against.is_some() {
            return Ok(());
        }
        let subject = match &self.server {
            Some(path) => format!("`{}` at commit {}", path.display(), commit()?),
            None => format!("commit {}", commit()?),
        };
        let page = Page::new(&results, subject, &self.with)?;
        println!("\n{}", page.text());
        println!("{:.0} s", started.elapsed().as_secs_f64());
        if self.save {
            page.save(&root().join("docs/internals"))?;
        }
        Ok(())
    }

    fn measure_kubernetes(&self) -> Result<()> {
        self.check_names(&kubernetes::names().collect::<Vec<_>>())?;
        let is_chosen =
            |case: &str| if self.only.is_empty() { case == "quorate" } else { self.wants(case) };
        let length = Duration::from_secs(60) * self.minutes;
        let curves = kubernetes::measure(&self.programs()?, is_chosen, &self.kubernetes, length)?;
        if self.save {
            let path = root().join("docs/internals/kubernetes.svg");
            std::fs::write(path, plot::kubernetes_svg(&curves))?;
        }
        Ok(())
    }

    fn check_names(&self, cases: &[&str]) -> Result<()> {
        for name in &self.only {
            let is_known = cases.iter().any(|case| chosen(name, case));
            ensure!(is_known, "there is no case {name:?}; see cargo xtask bench --help");
        }
        Ok(())
    }

    fn wants(&self, case: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|name| chosen(name, case))
    }

    fn length(&self) -> Length {
        let (rounds, round) = if self.quick {
            (1, Duration::from_secs(1))
        } else {
            (3, Duration::from_secs(self.seconds))
        };
        Length { rounds, round }
    }

    /// The two programs: etcd or the earlier build, then this build.
    fn programs(&self) -> Result<[(&'static str, PathBuf); 2]> {
        if let Some(before) = &self.against {
            let now = self.release_server()?;
            return Ok([(against::BEFORE, before.clone()), (against::NOW, now)]);
        }
        if self.with.ends_with("bin/etcd") {
            ETCD.install()?;
        }
        let server = self.dist_server()?;
        Ok([("etcd", self.with.clone()), ("quorate", server)])
    }

    fn measure(&self, programs: &[(&'static str, PathBuf)], results: &mut Results) -> Result<()> {
        for set in [Set::V3, Set::V2, Set::Lease, Set::Three, Set::Raft] {
            let cases: Vec<_> =
                CASES.iter().filter(|case| case.set == set && self.wants(case.name)).collect();
            if !cases.is_empty() {
                self.measure_set(set, &cases, programs, results)?;
            }
        }
        for (case, about) in OTHERS.into_iter().filter(|(case, _)| self.wants(case)) {
            println!("{about}");
            match case {
                "watch" => {
                    let mut sides = start(programs, 1)?;
                    self.measure_one(case, &mut sides, results, watch::measure)?;
                }
                "beside" => {
                    let mut sides = start(programs, 1)?;
                    let filled = |side| pair::fill_all(side, cases::put());
                    sides.iter().try_for_each(filled)?;
                    self.measure_one(case, &mut sides, results, beside::measure)?;
                }
                _ => self.measure_alone(case, programs, results)?,
            }
        }
        Ok(())
    }

    /// Measures one server after the other, so that background work and disk writes of the first do
    /// not affect the second.
    fn measure_alone(
        &self,
        case: &'static str,
        programs: &[(&'static str, PathBuf)],
        results: &mut Results,
    ) -> Result<()> {
        let Length { rounds, round } = self.length();
        for (name, program) in programs {
            let mut side = Side::start(name, program, 1)?;
            let measured = match (case, self.quick) {
                ("logins", _) => logins::measure(&mut side, rounds * round),
                ("busy", true) => busy::measure(&side, Duration::from_secs(2)),
                ("busy", false) => busy::measure(&side, Duration::from_secs(4)),
                (_, true) => fill::measure(&mut side, 100_000),
                (_, false) => fill::measure(&mut side, 1_000_000),
            };
            note(case, &[side], vec![measured.context(case)?], results);
        }
        Ok(())
    }

    fn measure_set(
        &self,
        set: Set,
        cases: &[&Case],
        programs: &[(&'static str, PathBuf)],
        results: &mut Results,
    ) -> Result<()> {
        println!("starting and filling both servers");
        let mut sides = start(programs, if set == Set::Three { 3 } else { 1 })?;
        if set == Set::V2 && !sides.iter().all(Side::serves_v2) {
            println!("skipping the v2 cases: etcd 3.6 has removed that API");
            return Ok(());
        }
        if set == Set::Raft {
            sides.retain(|side| side.name != "etcd");
            for member in sides.iter_mut().flat_map(Side::members_mut) {
                member.client_threads = Some(1);
                member.restart();
                member.wait_ready();
            }
        }
        for side in &sides {
            match set {
                Set::V3 | Set::Three | Set::Raft => pair::fill_all(side, cases::put())?,
                Set::V2 => pair::fill_all(side, cases::v2_put())?,
                Set::Lease => {}
            }
        }
        for case in cases {
            if case.name == "put-1" && self.against.is_none() {
                results.put("sync", "disk", sync::measure()?);
            }
            self.measure_one(case.name, &mut sides, results, |sides, length| {
                rounds::measure(sides, case, length)
            })?;
        }
        Ok(())
    }

    /// Measures a case in alternating rounds.
    fn measure_one(
        &self,
        case: &'static str,
        sides: &mut [Side],
        results: &mut Results,
        measure: impl Fn(&[Side], Length) -> Result<Vec<Figures>>,
    ) -> Result<()> {
        if self.against.is_some() {
            return against::compare(case, self.pairs, sides, measure).context(case.to_owned());
        }
        let measured = measure(sides, self.length()).with_context(|| case.to_owned())?;
        note(case, sides, measured, results);
        Ok(())
    }
}

fn chosen(name: &str, case: &str) -> bool {
    case.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}

/// Prints and stores the figures of each server.
fn note(case: &'static str, sides: &[Side], measured: Vec<Figures>, results: &mut Results) {
    for (side, figures) in sides.iter().zip(measured) {
        println!("  {case:10} {:8} {}", side.name, report::line(&figures));
        results.put(case, side.name, figures);
    }
}

fn start(programs: &[(&'static str, PathBuf)], members: usize) -> Result<Vec<Side>> {
    let start = |(name, program): &(&'static str, PathBuf)| Side::start(name, program, members);
    programs.iter().map(start).collect()
}

/// The current commit, and whether there are uncommitted changes.
fn commit() -> Result<String> {
    let commit = output(&mut git(&["describe", "--always", "--dirty"]))?;
    Ok(commit.trim().to_owned())
}
