//! Runs 200 units on 10 agents while killing agents, engines and members, and corrupting
//! assignments.
//!
//! Each instance holds a kernel file lock for as long as its process lives. One that finds the lock
//! taken records in a file that it runs twice, so the check does not rely on the fleet's reports.
//! A second lock shows that the instance runs. The test probes only that one, as a probe takes it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::json;

use quorate_programs::output;
use quorate_testkit::applications::{Client, Cluster, fault_time};
use quorate_testkit::{Process, Signal, program_path, scratch, seed, try_wait_for, wait_until};

const AGENTS: usize = 10;
const ENGINES: usize = 3;
const UNITS: usize = 200;
/// Generous, because the machine may be busy.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Holds the instance's locks for the lifetime of the process.
const COMMAND: &str = r#"name=${FLEET_INSTANCE%/*}.${FLEET_INSTANCE#*/}
exec 9>"$0.$name"
flock -n 9 || { echo "$FLEET_INSTANCE" >>"$0.twice"; exit; }
exec 8>"$0/$name"
flock 8
exec sleep 1000000"#;

#[test]
fn units_keep_their_instance_count_while_processes_are_killed() -> Result<()> {
    let (mut rng, dir, mut cluster) = (Rng::with_seed(seed()), scratch(), Cluster::start());
    let editor = cluster.client(program_path("quoratectl"));
    let fleet = Fleet {
        client: cluster.client(crate::PROGRAM),
        dir: dir.path().to_owned(),
        user: output(Command::new("id").arg("-un"))?.trim().to_owned(),
    };
    let units: Vec<_> = (1..=UNITS).map(|number| format!("u{number}")).collect();
    fleet.submit(&units)?;
    let mut agents: Vec<_> = (0..AGENTS).map(|at| fleet.agent(at)).collect();
    try_wait_for("all agents", SETTLE_TIMEOUT, || {
        Ok((fleet.say(&["list-machines"])?.lines().count() > AGENTS).then_some(()))
    })?;
    let since = Instant::now();
    let mut engines = [(); ENGINES].map(|()| fleet.start(&["engine"]));
    fleet.settle(&units);
    let all_ran = since.elapsed();
    let has_assigned =
        |engine: &Process| engine.log().lines().any(|line| line.starts_with("changed "));
    ensure!(engines.iter().any(has_assigned), "no engine assigned anything");
    let until = Instant::now() + fault_time();
    let mut luck = rng.fork();
    let (kills, members) = std::thread::scope(|scope| {
        let members = scope.spawn(|| cluster.kill_members(until, &mut luck));
        let mut kills = 0;
        while Instant::now() < until {
            match rng.u8(..6) {
                0 => {
                    let at = rng.usize(..ENGINES);
                    engines[at] = fleet.start(&["engine"]);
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
                    let _ = output(editor.command().args(["put", &key, "damaged"]));
                }
                _ => {
                    let first = rng.usize(..AGENTS);
                    let some = (first..AGENTS).take(rng.usize(1..4));
                    let pauses = rng.bool();
                    for at in some.clone() {
                        let signal = if pauses { Signal::STOP } else { Signal::KILL };
                        agents[at].signal(signal);
                    }
                    kills += some.len();
                    // Pauses always outlast the agents' leases (5 s), restarts only sometimes.
                    let away_ms = if pauses { 7000 } else { rng.u64(..8000) };
                    std::thread::sleep(Duration::from_millis(away_ms));
                    for at in some {
                        if pauses {
                            agents[at].signal(Signal::CONT)
                        } else {
                            agents[at] = fleet.agent(at);
                        }
                    }
                }
            }
        }
        (kills, members.join().expect("the members restart"))
    });
    fleet.settle(&units);
    let requested =
        units.iter().flat_map(|unit| (1..=count(unit)).map(move |n| format!("{unit}.{n}")));
    let requested: BTreeSet<_> = requested.collect();
    // A killed agent counts as running until its lease expires.
    let runs = try_wait_for("fleet that runs as often as asked", SETTLE_TIMEOUT, || {
        Ok((fleet.running()? == requested).then_some(()))
    });
    let running = fleet.running()?;
    let wrong = || running.symmetric_difference(&requested).collect::<Vec<_>>();
    runs.with_context(|| format!("wrong: {:?}", wrong()))?;
    let twice = fs::read_to_string(fleet.dir.join("locks.twice")).unwrap_or_default();
    ensure!(twice.is_empty(), "ran twice at once: {twice}");
    println!("all ran after {all_ran:.1?}; {kills} agents and engines, {members} members killed");
    Ok(())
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
        output(&mut submit).map(drop)
    }

    fn agent(&self, at: usize) -> Process {
        let name = format!("a{at}");
        let dir = self.dir.join(format!("output-{at}")).display().to_string();
        let args = ["agent", "--machine", &name, "--ttl", "5", "--dir", &dir];
        self.start(&[&args[..], &["--allow-user", &self.user]].concat())
    }

    fn start(&self, args: &[&str]) -> Process {
        Process::spawn(self.client.command().args(args))
    }

    fn say(&self, args: &[&str]) -> Result<String> {
        output(self.client.command().args(args))
    }

    /// Waits until the fleet reports the wanted number of instances of every unit.
    fn settle(&self, units: &[String]) {
        let mut start = self.client.command();
        start.arg("start").args(units);
        wait_until("all units", || output(&mut start).is_ok());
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
