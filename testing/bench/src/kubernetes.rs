//! `kubernetes`: the load that a Kubernetes of some size puts on its store, at a fixed rate.
//!
//! There is no API server: see [`load`] for what is sent. A size is *sustained* if, in every
//! window, 99 % of the writes take less than 100 ms, none fails, and no watcher is a second behind.

mod load;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_load::cpu;
use quorate_testkit::{Member, Signal, os};

use self::load::{HEARTBEAT_BYTES, Load, Mix, Shape, Window};
use super::pair::{Program, Side, TRAINED, device_bytes, disk_bytes};
use super::results::{Figures, report};

const MAX_P99: Duration = Duration::from_millis(100);
const MAX_LAG: Duration = Duration::from_secs(1);
/// A run has this many windows, at least. The full load compacts as often: every five minutes in a
/// run of twenty.
const COMPACTIONS: u32 = 4;
const EARLY_COMPACTIONS: &str = "quorate_early_compactions_total";

#[derive(clap::Args)]
pub(super) struct Kubernetes {
    /// What the API servers write.
    #[arg(value_name = "LOAD")]
    mix: Mix,
    /// The sizes to try in turn, up to the first that overloads the server.
    #[arg(required = true, value_parser = clap::value_parser!(u32).range(100..))]
    nodes: Vec<u32>,
    /// Number of members.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..=3))]
    members: u8,
    /// Length of each run.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    minutes: u32,
    /// Send the load to a follower, and kill the leader halfway.
    #[arg(long)]
    kill_leader: bool,
    /// Leave out the server to compare with.
    #[arg(long)]
    alone: bool,
}

impl Kubernetes {
    /// A load with the transactions of Kubernetes, on an index that is larger than the caches.
    pub(super) fn for_training() -> Self {
        Self {
            mix: Mix::Heartbeats,
            nodes: vec![100_000],
            members: 1,
            minutes: 1,
            kill_leader: false,
            alone: false,
        }
    }

    pub(super) fn measure(&self, programs: &[Program]) -> Result<()> {
        ensure!(!self.kill_leader || self.members == 3, "--kill-leader needs three members");
        for program @ (name, _) in programs.iter().skip(self.alone.into()) {
            for &nodes in &self.nodes {
                println!("{name}, {nodes} nodes");
                let figures = self.run(program, nodes).context(*name)?;
                report(&nodes.to_string(), name, &figures)?;
                // One stall at a small size says little about the next size.
                if figures["p99_ms"] > millis(MAX_LAG) || figures["lag_ms"] > 5.0 * millis(MAX_LAG)
                {
                    break;
                }
            }
        }
        Ok(())
    }

    fn run(&self, (name, program): &Program, nodes: u32) -> Result<Figures> {
        self.check_disk(nodes)?;
        let mut flags = vec!["--auto-compaction-retention=0", "--quota-backend-bytes=137438953472"];
        if *name != "etcd" {
            flags.push("--history-memory-bytes=8589934592");
        }
        let mut side = Side::start_with(name, program, self.members.into(), &flags)?;
        let leader = if self.kill_leader { side.take_leader() } else { None };
        let began = Instant::now();
        let mut load = Load::fill(side.port(), Shape { nodes, mix: self.mix })?;
        let mut figures = Figures::from([("fill_s", began.elapsed().as_secs_f64())]);
        side.await_idle()?;

        let before = Usage::of(&side)?;
        let totals = self.send(&mut load, &side, leader)?;
        figures.extend(totals.figures());
        if self.mix.has_heartbeats() {
            figures.extend(Usage::of(&side)?.per_write_since(&before, totals.writes));
        }
        if totals.lag < MAX_LAG {
            load.finish()?;
        }
        for member in side.members() {
            let compactions = member.metric(EARLY_COMPACTIONS).unwrap_or(0.0);
            ensure!(compactions == 0.0, "{} has compacted the history early", member.name);
        }
        if *name == TRAINED {
            return Ok(figures);
        }
        if self.mix == Mix::Saturated {
            side.member.kill();
            figures.insert("restart_killed_s", seconds_to_start(&mut side.member));
            side.member.stop();
            figures.insert("restart_s", seconds_to_start(&mut side.member));
        }
        // Otherwise the test kit would wait until they have reclaimed gigabytes.
        side.members_mut().for_each(Member::kill);
        Ok(figures)
    }

    /// Sends the load and prints each window, until the time is up or the server is overloaded.
    fn send(&self, load: &mut Load, side: &Side, mut leader: Option<Member>) -> Result<Totals> {
        let length = Duration::from_mins(self.minutes.into());
        let window_length = (length / COMPACTIONS).min(Duration::from_mins(1));
        let windows = length.div_duration_f64(window_length).round() as u32;
        load.start(match self.mix {
            Mix::Full | Mix::Leases => length / COMPACTIONS,
            Mix::Heartbeats => Duration::from_mins(1),
            Mix::Saturated => Duration::from_secs(10),
        })?;
        println!(
            "  second  writes/s  p99 ms  longest ms  due at s  lag ms  failed  pages  server CPU  \
             load CPU  memory MB  disk MB"
        );
        let mut totals = Totals::default();
        for number in 1..=windows {
            if number == windows / 2 + 1
                && let Some(leader) = &mut leader
            {
                // Waiting for its end would delay the load.
                leader.process().signal(Signal::KILL);
            }
            let before = [side.cpu()?, cpu::of_process(std::process::id())?];
            let window = load.run_until(window_length * number)?;
            let after = [side.cpu()?, cpu::of_process(std::process::id())?];
            let cores = [0, 1].map(|at| (after[at] - before[at]).div_duration_f64(window_length));
            totals.add(side, &window, window_length, cores)?;
            if window.is_overloaded {
                break;
            }
        }
        Ok(totals)
    }

    fn check_disk(&self, nodes: u32) -> Result<()> {
        let dir = tempfile::env::temp_dir();
        let stats = rustix::fs::statvfs(&dir)?;
        let free = stats.f_bavail * stats.f_frsize;
        let bytes_per_node = match self.mix {
            Mix::Full => 310_000,
            Mix::Leases => 120_000,
            Mix::Heartbeats | Mix::Saturated => 20_000,
        };
        let needed = u64::from(nodes) * u64::from(self.members) * bytes_per_node;
        ensure!(
            free >= needed,
            "{nodes} nodes need {:.1} GB in {}, which has {:.1} GB free",
            needed as f64 / 1e9,
            dir.display(),
            free as f64 / 1e9
        );
        Ok(())
    }
}

/// The sums of all windows, and the worst figures of any window and member.
#[derive(Default)]
struct Totals {
    elapsed: Duration,
    writes: u64,
    failures: u64,
    /// That of each window, in ascending order.
    p99s: Vec<Duration>,
    lag: Duration,
    memory_mb: u64,
    disk_mb: u64,
}

impl Totals {
    /// Adds a window, and prints it.
    fn add(
        &mut self,
        side: &Side,
        window: &Window,
        length: Duration,
        [server_cores, load_cores]: [f64; 2],
    ) -> Result<()> {
        let p99 = Duration::from_nanos(window.latencies.quantile(0.99));
        let mut memory_mb = 0;
        let mut disk_mb = 0;
        for member in side.members() {
            memory_mb = memory_mb.max(os::anonymous_kib(member.pid())? * 1_024 / 1_000_000);
            disk_mb = disk_mb.max(disk_bytes(member)? / 1_000_000);
        }
        self.elapsed += length;
        self.writes += window.writes;
        self.failures += window.failures;
        self.p99s.push(p99);
        self.p99s.sort();
        self.lag = self.lag.max(window.lag);
        self.memory_mb = self.memory_mb.max(memory_mb);
        self.disk_mb = self.disk_mb.max(disk_mb);
        println!(
            "  {:6} {:9.0} {:7.1} {:11.0} {:9.1} {:7.0} {:7} {:6} {server_cores:11.2} \
             {load_cores:9.2} {memory_mb:10} {disk_mb:8}",
            self.elapsed.as_secs(),
            window.writes as f64 / length.as_secs_f64(),
            millis(p99),
            window.latencies.max() as f64 / 1e6,
            window.slowest_due.as_secs_f64(),
            millis(window.lag),
            window.failures,
            window.pages,
        );
        if let Some(error) = &window.first_error {
            println!("         {error}");
        }
        Ok(())
    }

    fn figures(&self) -> Figures {
        let worst_p99 = self.p99s.last().copied().unwrap_or_default();
        let median_p99 = self.p99s.get(self.p99s.len() / 2).copied().unwrap_or_default();
        let slow_windows = self.p99s.iter().filter(|p99| **p99 >= MAX_P99).count();
        let is_sustained = slow_windows == 0 && self.lag < MAX_LAG && self.failures == 0;
        Figures::from([
            ("is_sustained", f64::from(is_sustained)),
            ("per_second", self.writes as f64 / self.elapsed.as_secs_f64()),
            ("p99_ms", millis(worst_p99)),
            ("median_p99_ms", millis(median_p99)),
            ("slow_windows", slow_windows as f64),
            ("lag_ms", millis(self.lag)),
            ("failures", self.failures as f64),
            ("memory_mb", self.memory_mb as f64),
            ("disk_mb", self.disk_mb as f64),
        ])
    }
}

/// What a server has used so far.
struct Usage {
    cpu: Duration,
    /// Of all programs that write to its device.
    device_bytes: u64,
}

impl Usage {
    fn of(side: &Side) -> Result<Self> {
        Ok(Self { cpu: side.cpu()?, device_bytes: device_bytes(&side.member.data_dir())? })
    }

    /// The CPU time for a renewal and its event, and the device's bytes for each byte of a Lease.
    fn per_write_since(&self, start: &Self, writes: u64) -> Figures {
        let device_bytes = (self.device_bytes - start.device_bytes) as f64;
        Figures::from([
            ("cpu_us", (self.cpu - start.cpu).as_secs_f64() * 1e6 / writes as f64),
            ("amplification", device_bytes / writes as f64 / HEARTBEAT_BYTES as f64),
        ])
    }
}

fn seconds_to_start(member: &mut Member) -> f64 {
    let began = Instant::now();
    member.restart();
    member.wait_ready();
    began.elapsed().as_secs_f64()
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The run fails unless each watcher gets each write with its previous value.
    #[test]
    fn a_small_cluster_is_written_watched_listed_and_compacted() {
        let side = Side::start("quorate", &quorate_testkit::server(), 1).unwrap();
        let mut load = Load::fill(side.port(), Shape { nodes: 300, mix: Mix::Full }).unwrap();
        let filled = side.member.revision();
        assert_eq!(filled, 1 + 300 + 300 + 1_707);
        load.start(Duration::from_millis(200)).unwrap();
        let mut time = Duration::ZERO;
        let mut pages = 0;
        while pages < 4 || load.compacted() <= filled {
            time += Duration::from_millis(100);
            let window = load.run_until(time).unwrap();
            assert_eq!(window.first_error, None);
            pages += window.pages;
        }
        let writes = load.finish().unwrap();
        assert_eq!(side.member.revision(), filled + writes as i64);
    }
}
