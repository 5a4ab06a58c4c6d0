//! Runs 200 units on 10 agents while killing agents, engines and members, and corrupting assignments.
//!
//! Each instance holds a kernel file lock for as long as its process lives. One that finds the lock taken records in a
//! file that it runs twice, so the check does not rely on the fleet's reports.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;

use super::{Client, Cluster};
use crate::rust_checks::build_clients;
use crate::tools::{self, Process};

const AGENTS: usize = 10;
const ENGINES: usize = 3;
const UNITS: usize = 200;
/// Generous, because the machine may be busy.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Holds the instance's lock for the lifetime of the process.
const COMMAND: &str = r#"exec 9>"$0/${FLEET_INSTANCE%/*}.${FLEET_INSTANCE#*/}"; flock -n 9 || { echo "$FLEET_INSTANCE" >>"$0.twice"; exit; }; exec sleep 1000000"#;

pub(crate) fn suite(server: &Path) -> Result<String> {
    run(server, super::TEST, fastrand::u64(..))
}

/// Injects faults for `lasts`.
pub(crate) fn run(server: &Path, lasts: Duration, seed: u64) -> Result<String> {
    println!("fleet: seed {seed}");
    let mut rng = Rng::with_seed(seed);
    let mut cluster = Cluster::start(server, "fleet")?;
    let clients = build_clients()?;
    let editor = cluster.client(clients.join("quoratectl"));
    let fleet = Fleet {
        client: cluster.client(clients.join("quorate-fleet")),
        dir: cluster.dir.clone(),
        user: tools::output(Command::new("id").arg("-un"))?
            .trim()
            .to_owned(),
    };
    let units: Vec<_> = (1..=UNITS).map(|number| format!("u{number}")).collect();
    fleet.submit(&units)?;
    let agents = (0..AGENTS).map(|at| fleet.agent(at));
    let mut agents = agents.collect::<Result<Vec<_>>>()?;
    while fleet.say(&["list-machines"])?.lines().count() <= AGENTS {}
    let since = Instant::now();
    let engines = (0..ENGINES).map(|at| fleet.engine(at));
    let mut engines = engines.collect::<Result<Vec<_>>>()?;
    fleet.settle(&units);
    let all_ran = since.elapsed();
    let assigned = fleet.first_words_of_engines()?;
    let until = Instant::now() + lasts;
    let mut luck = rng.fork();
    let (kills, members) = std::thread::scope(|scope| {
        let members = scope.spawn(|| cluster.kill_members(until, &mut luck));
        let mut kills = 0;
        while Instant::now() < until {
            match rng.u8(..6) {
                0 => {
                    let at = rng.usize(..ENGINES);
                    engines[at] = fleet.engine(at)?;
                    kills += 1;
                }
                1 => {
                    // May time out; the final state is checked.
                    let unit = &units[rng.usize(..UNITS)];
                    let _ = fleet.say(&["stop", unit]);
                }
                2 => {
                    // A corrupt assignment must be ignored, without losing work.
                    let key = format!("/fleet/work/{}/1", units[rng.usize(..UNITS)]);
                    let _ = tools::output(editor.command().args(["put", &key, "damaged"]));
                }
                _ => {
                    let first = rng.usize(..AGENTS);
                    let some = (first..AGENTS).take(rng.usize(1..4));
                    let pauses = rng.bool();
                    for at in some.clone() {
                        let signal = if pauses { Signal::STOP } else { Signal::KILL };
                        kill_process(Pid::from_child(&agents[at].0), signal)?;
                    }
                    kills += some.len();
                    // Pauses always outlast the agents' leases (5 s), restarts only sometimes.
                    let away_ms = if pauses { 7000 } else { rng.u64(..8000) };
                    std::thread::sleep(Duration::from_millis(away_ms));
                    for at in some {
                        match pauses {
                            true => kill_process(Pid::from_child(&agents[at].0), Signal::CONT)?,
                            false => agents[at] = fleet.agent(at)?,
                        }
                    }
                }
            }
        }
        let members = members.join().expect("it fails, and does not panic");
        anyhow::Ok((kills, members?))
    })?;
    fleet.settle(&units);
    let wanted = units
        .iter()
        .flat_map(|unit| (1..=count(unit)).map(move |n| format!("{unit}.{n}")));
    let wanted: BTreeSet<_> = wanted.collect();
    // A killed agent counts as running until its lease expires.
    let runs = tools::wait_for("fleet that runs as often as asked", SETTLE_TIMEOUT, || {
        Ok((fleet.running()? == wanted).then_some(()))
    });
    let running = fleet.running()?;
    let wrong = || Vec::from_iter(running.symmetric_difference(&wanted));
    runs.with_context(|| format!("wrong: {:?}", wrong()))?;
    let twice = fs::read_to_string(fleet.dir.join("locks.twice")).unwrap_or_default();
    ensure!(twice.is_empty(), "ran twice at once: {twice}");
    Ok(format!(
        "{assigned}, and all ran after {all_ran:.1?}; {kills} agents and engines killed or paused, and {members} \
         members killed; each of {UNITS} units runs as often as asked, and never did more often"
    ))
}

/// Number of instances of a unit.
fn count(unit: &str) -> usize {
    1 + usize::from(unit.ends_with('7'))
}

struct Fleet {
    client: Client,
    dir: PathBuf,
    /// The user of this process. Units run as it, because they share files in `dir`.
    user: String,
}

impl Fleet {
    fn submit(&self, units: &[String]) -> Result<()> {
        let locks = self.dir.join("locks");
        fs::create_dir(&locks)?;
        let mut submit = self.client.command();
        submit.arg("submit");
        for unit in units {
            let file = self.dir.join(format!("{unit}.json"));
            let command = ["sh", "-c", COMMAND, &locks.display().to_string()];
            let unit = json!({
                "command": command, "count": count(unit), "started": true, "user": self.user
            });
            fs::write(&file, unit.to_string())?;
            submit.arg(file);
        }
        tools::run(&mut submit)
    }

    fn agent(&self, at: usize) -> Result<Process> {
        let name = format!("a{at}");
        let dir = self.dir.join(format!("output-{at}")).display().to_string();
        let args = ["agent", "--machine", &name, "--ttl", "5", "--dir", &dir];
        self.start(&name, &[&args[..], &["--allow-user", &self.user]].concat())
    }

    fn engine(&self, at: usize) -> Result<Process> {
        self.start(&format!("e{at}"), &["engine"])
    }

    fn start(&self, name: &str, args: &[&str]) -> Result<Process> {
        let log = self.dir.join(format!("{name}.log"));
        let log = File::options().create(true).append(true).open(log)?;
        let command = self.client.command().args(args).stderr(log).spawn();
        Ok(Process(command?))
    }

    fn say(&self, args: &[&str]) -> Result<String> {
        tools::output(self.client.command().args(args))
    }

    /// The first log line about assignments.
    fn first_words_of_engines(&self) -> Result<String> {
        let logs = (0..ENGINES).map(|at| fs::read_to_string(self.dir.join(format!("e{at}.log"))));
        let logs = logs.collect::<std::io::Result<Vec<_>>>()?;
        let mut lines = logs.iter().flat_map(|log| log.lines());
        let line = lines.find(|line| line.starts_with("changed "));
        Ok(line.context("no engine assigned anything")?.to_owned())
    }

    /// Waits until the fleet reports the wanted number of instances of every unit.
    fn settle(&self, units: &[String]) {
        let mut start = self.client.command();
        start.arg("start").args(units).stdout(Stdio::null());
        while !start.status().is_ok_and(|status| status.success()) {}
    }

    /// The instances whose locks are held.
    fn running(&self) -> Result<BTreeSet<String>> {
        let mut running = BTreeSet::new();
        for entry in fs::read_dir(self.dir.join("locks"))? {
            let entry = entry?;
            if let Err(TryLockError::WouldBlock) = File::open(entry.path())?.try_lock() {
                running.insert(entry.file_name().to_string_lossy().into_owned());
            }
        }
        Ok(running)
    }
}
