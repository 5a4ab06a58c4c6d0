//! `--kubernetes`: the load that a Kubernetes of some size puts on its store, at a fixed rate.
//!
//! There is no API server: see [`load`] for what is sent. A size is *sustained* if, in every
//! window, 99 % of the writes take less than 100 ms and no watcher is a second behind.

mod load;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_load::cpu;
use quorate_testkit::{Signal, chaos, os, scratch};

use self::load::{HEARTBEAT_BYTES, Load, Mix, Shape, Window};
use super::pair::{Side, device_bytes, megabytes};

const MAX_P99: Duration = Duration::from_millis(100);
const MAX_LAG: Duration = Duration::from_secs(1);
/// A run has this many windows, at least. The full load compacts as often: every five minutes in a
/// run of twenty.
const COMPACTIONS: u32 = 4;
const SLOW_SYNC: Duration = Duration::from_millis(2);
const EARLY_COMPACTIONS: &str = "quorate_early_compactions_total";

#[derive(Clone, Copy, PartialEq)]
enum Setup {
    Etcd,
    Quorate,
    /// Each sync takes [`SLOW_SYNC`] longer.
    SlowSyncs,
    /// Three members have only the Leases, and their leader is killed halfway.
    Failover,
    /// One member has only small Leases, and compacts each minute.
    Heartbeats,
    /// The same as fast as possible, with a compaction after each round of renewals.
    Saturated,
}

impl Setup {
    fn mix(self) -> Mix {
        match self {
            Self::Etcd | Self::Quorate | Self::SlowSyncs => Mix::Full,
            Self::Failover => Mix::Leases,
            Self::Heartbeats => Mix::Heartbeats,
            Self::Saturated => Mix::Saturated,
        }
    }

    /// The time between two compactions in a run of this length.
    fn period(self, length: Duration) -> Duration {
        match self {
            Self::Etcd | Self::Quorate | Self::SlowSyncs | Self::Failover => length / COMPACTIONS,
            Self::Heartbeats => Duration::from_mins(1),
            Self::Saturated => Duration::from_secs(10),
        }
    }

    /// The disk space that a member needs for each node, in bytes.
    fn disk_bytes(self) -> u64 {
        if self.mix().has_heartbeats() { 20_000 } else { 310_000 }
    }
}

const CASES: [(&str, Setup); 6] = [
    ("quorate", Setup::Quorate),
    ("etcd", Setup::Etcd),
    ("slow-syncs", Setup::SlowSyncs),
    ("failover", Setup::Failover),
    ("heartbeats", Setup::Heartbeats),
    ("saturated", Setup::Saturated),
];

/// The name of a case, and for each number of nodes the p99 of its worst window, in milliseconds.
pub(super) type Curve = (&'static str, Vec<(u32, f64)>);

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|(name, _)| *name)
}

/// Runs the chosen cases with each number of nodes, up to the first that overloads the server.
pub(super) fn measure(
    [(_, etcd), (_, server)]: &[(&str, PathBuf); 2],
    is_chosen: impl Fn(&str) -> bool,
    sizes: &[u32],
    length: Duration,
) -> Result<Vec<Curve>> {
    let mut curves = Vec::new();
    for (name, setup) in CASES.into_iter().filter(|(name, _)| is_chosen(name)) {
        let program = if setup == Setup::Etcd { etcd } else { server };
        let mut points = Vec::new();
        for &nodes in sizes {
            println!("{name}, {nodes} nodes");
            let worst = run(name, program, setup, nodes, length).context(name)?;
            points.push((nodes, millis(worst.p99)));
            // One stall at a small size says little about the next size.
            if worst.p99 > MAX_LAG {
                break;
            }
        }
        curves.push((name, points));
    }
    Ok(curves)
}

/// The worst figures of all windows.
#[derive(Default)]
struct Worst {
    p99: Duration,
    lag: Duration,
    failures: u64,
    memory_mb: u64,
    disk_mb: f64,
}

impl Worst {
    fn is_sustained(&self) -> bool {
        self.p99 < MAX_P99 && self.lag < MAX_LAG && self.failures == 0
    }
}

fn run(
    name: &'static str,
    program: &Path,
    setup: Setup,
    nodes: u32,
    length: Duration,
) -> Result<Worst> {
    let dir = scratch();
    check_disk(dir.path(), nodes, setup)?;
    let mut flags = vec!["--auto-compaction-retention=0", "--quota-backend-bytes=137438953472"];
    if setup != Setup::Etcd {
        flags.push("--history-memory-bytes=8589934592");
    }
    let members = if setup == Setup::Failover { 3 } else { 1 };
    let mut side = Side::start_with(name, program, members, &flags)?;
    if setup == Setup::SlowSyncs {
        chaos::delay_syncs(dir.path(), &mut side.member, SLOW_SYNC)?;
        side.member.restart();
        side.member.wait_ready();
    }
    // Clients talk to a member that stays.
    let mut leader = if setup == Setup::Failover { side.take_leader() } else { None };
    let shape = Shape { nodes, mix: setup.mix() };
    let began = Instant::now();
    let mut load = Load::fill(side.port(), shape)?;
    println!("  filled in {:.0?}", began.elapsed());
    side.await_idle()?;

    let window_length = (length / COMPACTIONS).min(Duration::from_mins(1));
    let windows = length.div_duration_f64(window_length).round() as u32;
    let start = Usage::of(&side)?;
    let mut writes = 0;
    load.start(setup.period(length))?;
    println!(
        "  second  writes/s  p99 ms  longest ms  due at s  lag ms  failed  pages  server CPU  load CPU  \
         memory MB  disk MB"
    );
    let mut worst = Worst::default();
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
        print_window(&side, &window, window_length, number, cores, &mut worst)?;
        writes += window.writes;
        if window.is_overloaded {
            break;
        }
    }
    if setup.mix().has_heartbeats() {
        Usage::of(&side)?.print_since(&start, writes);
    }
    if worst.is_sustained() || setup == Setup::Failover {
        load.finish()?;
    }
    ensure!(side.metric(EARLY_COMPACTIONS) == 0.0, "the history was compacted early");
    println!(
        "  {}: p99 up to {:.1} ms, watchers up to {:.0} ms behind, {} failed writes, {} MB of \
         memory, {:.0} MB of disk",
        if worst.is_sustained() { "sustained" } else { "NOT sustained" },
        millis(worst.p99),
        millis(worst.lag),
        worst.failures,
        worst.memory_mb,
        worst.disk_mb,
    );
    if setup.mix().has_heartbeats() {
        print_restarts(&mut side);
    }
    // Otherwise the test kit would wait until they have reclaimed gigabytes.
    side.members_mut().for_each(|member| member.kill());
    Ok(worst)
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

    fn print_since(&self, start: &Self, writes: u64) {
        let micros = (self.cpu - start.cpu).as_secs_f64() * 1e6 / writes as f64;
        let device_bytes = self.device_bytes - start.device_bytes;
        let amplification = device_bytes as f64 / writes as f64 / HEARTBEAT_BYTES as f64;
        println!(
            "  {micros:.1} µs of CPU for a renewal and its event, {amplification:.2} bytes at the \
             device for each byte of a Lease"
        );
    }
}

fn print_restarts(side: &mut Side) {
    side.member.kill();
    let after_crash = time_start(side);
    side.member.stop();
    let after_stop = time_start(side);
    println!(
        "  a restart takes {after_crash:.1?} after a crash, {after_stop:.1?} after a clean stop"
    );
}

fn time_start(side: &mut Side) -> Duration {
    let began = Instant::now();
    side.member.restart();
    side.member.wait_ready();
    began.elapsed()
}

fn print_window(
    side: &Side,
    window: &Window,
    length: Duration,
    number: u32,
    [server_cores, load_cores]: [f64; 2],
    worst: &mut Worst,
) -> Result<()> {
    let p99 = Duration::from_nanos(window.latencies.quantile(0.99));
    let memory_mb = os::anonymous_kib(side.member.pid())? * 1_024 / 1_000_000;
    let disk_mb = megabytes(&side.member.data_dir())?;
    println!(
        "  {:6} {:9.0} {:7.1} {:11.0} {:9.1} {:7.0} {:7} {:6} {server_cores:11.2} {load_cores:9.2} \
         {memory_mb:10} {disk_mb:8.0}",
        (length * number).as_secs(),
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
    worst.p99 = worst.p99.max(p99);
    worst.lag = worst.lag.max(window.lag);
    worst.failures += window.failures;
    worst.memory_mb = worst.memory_mb.max(memory_mb);
    worst.disk_mb = worst.disk_mb.max(disk_mb);
    Ok(())
}

fn check_disk(dir: &Path, nodes: u32, setup: Setup) -> Result<()> {
    let stats = rustix::fs::statvfs(dir)?;
    let free = stats.f_bavail * stats.f_frsize;
    let needed = u64::from(nodes) * setup.disk_bytes();
    ensure!(
        free >= needed,
        "{nodes} nodes need {:.1} GB in {}, which has {:.1} GB free",
        needed as f64 / 1e9,
        dir.display(),
        free as f64 / 1e9
    );
    Ok(())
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
