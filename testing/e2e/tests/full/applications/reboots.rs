//! Twenty machines reboot in a loop, at most three at a time, while they and the cluster members
//! are killed.
//!
//! A machine is a thread and its commands. The command appends a line to a shared file when the
//! machine goes down, and the thread appends another before it releases the lock. At no line may
//! more than three machines be down.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use serde_json::Value;

use quorate_programs::output;
use quorate_testkit::applications::{Client, Cluster, fault_time};
use quorate_testkit::{Process, program_path, scratch, seed};

const MACHINES: usize = 20;
const MAX_DOWN: usize = 3;
const KEY: &str = "/coreos.com/updateengine/rebootlock/semaphore";
/// The reboot command. Half of the runs fail, and the machine stays up.
const REBOOT: &str =
    r#"echo "+$0" >>"$1"; sleep 0.0$2; [ $2 -lt 5 ] || { echo "-$0" >>"$1"; exit 1; }"#;

#[test]
fn at_most_three_machines_reboot_at_once_while_processes_are_killed() -> Result<()> {
    let (seed, dir, mut cluster) = (seed(), scratch(), Cluster::start());
    let client = cluster.client(program_path("quoratectl"));
    output(client.command().args(["reboot-lock", "set-max", &MAX_DOWN.to_string()]))?;
    let downs = dir.path().join("downs");
    let watch = Process::spawn(client.command().args(["watch", KEY, "--rev=1"]));
    let until = Instant::now() + fault_time();
    let machine = |number: usize| Machine {
        // Unique among concurrent runs of this test.
        name: format!("m{number}-{}", std::process::id()),
        client: &client,
        downs: &downs,
        rng: Rng::with_seed(seed + number as u64),
    };
    let (reboots, kills) = std::thread::scope(|scope| {
        let machines = (1..=MACHINES).map(|number| {
            let machine = machine(number);
            scope.spawn(move || machine.live(until))
        });
        let machines: Vec<_> = machines.collect();
        let kills = cluster.kill_members(until, &mut Rng::with_seed(seed));
        let ended = machines.into_iter().map(|machine| machine.join());
        let reboots = ended.map(|reboots| reboots.expect("it fails, and does not panic"));
        (reboots.sum::<Result<usize>>(), kills)
    });
    let reboots = reboots?;
    let peak = max_down(&fs::read_to_string(&downs)?);
    ensure!(peak <= MAX_DOWN, "{peak} machines were down at once: {downs:?}");
    let seen = check_documents(&watch.log())?;
    ensure!(seen > reboots, "{seen} documents for {reboots} reboots");
    let status = output(client.command().args(["reboot-lock", "status"]))?;
    let is_free = status.trim() == format!("Available: {MAX_DOWN}\nMax: {MAX_DOWN}");
    ensure!(is_free, "at the end: {status}");
    println!(
        "{MACHINES} machines rebooted {reboots} times, at most {peak} at once; \
         {kills} members killed; {seen} documents"
    );
    Ok(())
}

/// The largest number of machines that were down at once.
fn max_down(lines: &str) -> usize {
    let mut down = BTreeSet::new();
    let counts = lines.lines().map(|line| {
        match line.split_at(1) {
            ("+", machine) => down.insert(machine),
            (_, machine) => down.remove(machine),
        };
        down.len()
    });
    counts.max().unwrap_or(0)
}

/// Checks every version of the lock document.
fn check_documents(watched: &str) -> Result<usize> {
    let documents = watched.lines().filter(|line| line.starts_with('{'));
    let mut count = 0;
    for text in documents {
        let document: Value = serde_json::from_str(text).with_context(|| text.to_owned())?;
        let holders = document["holders"].as_array().map_or(0, Vec::len);
        // Holders never exceed the maximum, because this test does not lower it.
        let free = MAX_DOWN.checked_sub(holders);
        let adds_up = free.is_some_and(|free| document["semaphore"] == free);
        ensure!(adds_up && document["max"] == MAX_DOWN, "corrupt: {text}");
        count += 1;
    }
    Ok(count)
}

struct Machine<'a> {
    name: String,
    client: &'a Client,
    downs: &'a Path,
    rng: Rng,
}

impl Machine<'_> {
    /// Reboots until `until`, but at least once.
    fn live(mut self, until: Instant) -> Result<usize> {
        let mut reboots = 0;
        let downs = self.downs.display().to_string();
        while reboots == 0 || Instant::now() < until {
            let (name, luck) = (self.name.clone(), self.rng.u8(..10).to_string());
            let run = ["run", "--", "sh", "-c", REBOOT, &name, &downs, &luck];
            reboots += usize::from(self.run_ctl(&run)?);
            // The machine is up again, after a reboot or a power failure.
            let mut file = File::options().append(true).create(true).open(self.downs)?;
            // A single write, so that lines do not mix.
            file.write_all(format!("-{name}\n").as_bytes())?;
            while !self.run_ctl(&["unlock"])? {}
        }
        Ok(reboots)
    }

    /// Runs the client, sometimes kills it, and waits for all its child processes.
    fn run_ctl(&mut self, args: &[&str]) -> Result<bool> {
        let mut command = self.client.command();
        command.args(["reboot-lock", "--machine", &self.name]);
        command.args(args);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        if self.rng.u8(..4) == 0 {
            std::thread::sleep(Duration::from_millis(self.rng.u64(..500)));
            child.kill()?;
        }
        let output = child.wait_with_output()?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(!stderr.contains("is not a valid semaphore"), "{stderr}");
        Ok(output.status.success())
    }
}

#[cfg(test)]
mod tests {
    use super::{check_documents, max_down};

    #[test]
    fn machines_that_are_down_are_counted() {
        assert_eq!(max_down("+a\n+b\n-a\n+c\n-a\n-b\n+b"), 2);
    }

    #[test]
    fn an_inconsistent_semaphore_document_is_detected() {
        let good = r#"{"semaphore":2,"max":3,"holders":["a"]}"#;
        assert_eq!(check_documents(&format!("PUT\n{good}")).unwrap(), 1);
        assert!(check_documents(r#"{"semaphore":3,"max":3,"holders":["a"]}"#).is_err());
        assert!(
            check_documents(r#"{"semaphore":-1,"max":3,"holders":["a","b","c","d"]}"#).is_err()
        );
    }
}
