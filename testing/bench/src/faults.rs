//! `--faults`: measures what clients notice if one of three members fails or is slow, or if the
//! members are far apart. All timeouts have their defaults.
//!
//! Each case starts a new cluster, first of one program and then of the other.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_testkit::chaos::{self, Cluster, NetworkKind, Setup};
use quorate_testkit::{Member, Signal, grpc, scratch, start_all, wait_for};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

use super::results::{Rows, print_rows};

const ELECTION_TIMEOUT: Duration = Duration::from_secs(1);
/// How long clients write before a fault, and at least after it.
const BEFORE_FAULT: Duration = Duration::from_millis(500);
const AFTER_FAULT: Duration = Duration::from_secs(1);
/// Longer than the request timeout of the servers, which is 7 s.
const PUT_TIMEOUT: Duration = Duration::from_secs(10);
/// A longer pause fails the benchmark.
const MAX_PAUSE: Duration = Duration::from_secs(60);
const PUT_INTERVAL: Duration = Duration::from_millis(2);
const SLOW_SYNC: Duration = Duration::from_millis(200);
const ROUND_TRIP: Duration = Duration::from_millis(100);
const READERS_PER_MEMBER: usize = 4;
/// Requests whose latency is measured, for each round.
const SAMPLES_PER_ROUND: u32 = 3;

/// Measures a program in this many rounds.
type Measure = fn(&Path, u32) -> Result<Rows>;

#[rustfmt::skip]
const CASES: [(&str, Measure); 6] = [
    ("leader-killed", |program, rounds| failover(program, rounds, Signal::KILL)),
    ("leader-frozen", |program, rounds| failover(program, rounds, Signal::STOP)),
    ("leader-stopped", |program, rounds| failover(program, rounds, Signal::TERM)),
    ("slow-follower", |program, rounds| slow_disk(program, rounds, Role::Follower)),
    ("slow-leader", |program, rounds| slow_disk(program, rounds, Role::Leader)),
    ("distance", distance),
];

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Leader,
    Follower,
}

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|(name, _)| *name)
}

/// Prints the figures of both programs for the chosen cases.
pub(super) fn measure(
    programs: &[(&'static str, PathBuf); 2],
    is_chosen: impl Fn(&str) -> bool,
    rounds: u32,
) -> Result<()> {
    ensure!(rounds > 0, "--pairs must be at least 1");
    for (case, measure) in CASES.into_iter().filter(|case| is_chosen(case.0)) {
        let run = |(name, program): &(&'static str, PathBuf)| {
            let rows = measure(program, rounds).with_context(|| format!("{case} with {name}"))?;
            anyhow::Ok((*name, rows))
        };
        print_rows(case, run(&programs[0])?, run(&programs[1])?);
    }
    Ok(())
}

fn start(program: &Path) -> [Member; 3] {
    let mut members = Member::named(program, ["m1", "m2", "m3"]);
    for member in &mut members {
        member.client_threads = None;
    }
    start_all(members, &[])
}

/// Reorders the members, so that the leader is the first.
fn put_leader_first(members: &mut [Member; 3]) {
    let leader = wait_for("a leader", || members.iter().position(Member::is_leader));
    members.swap(0, leader);
}

fn median_ms(times: &mut [Duration]) -> f64 {
    times.sort_unstable();
    times[times.len() / 2].as_secs_f64() * 1e3
}

/// Sends a signal to the leader in each round, while two clients write at each follower.
fn failover(program: &Path, rounds: u32, signal: Signal) -> Result<Rows> {
    let (runtime, mut members) = (grpc::runtime()?, start(program));
    let (mut pauses, mut failed_puts) = (Vec::new(), 0);
    for _ in 0..rounds {
        // A member that has just started waits for an election timeout before it takes part.
        std::thread::sleep(ELECTION_TIMEOUT);
        put_leader_first(&mut members);
        let [leader, followers @ ..] = &mut members;
        let (end, mut writers) = (Instant::now() + BEFORE_FAULT + AFTER_FAULT, JoinSet::new());
        for follower in followers.iter().chain(followers.iter()) {
            writers.spawn_on(write_until(follower.client.number, end), runtime.handle());
        }
        std::thread::sleep(BEFORE_FAULT);
        leader.signal(signal);
        let mut longest_pause = Duration::ZERO;
        for result in runtime.block_on(writers.join_all()) {
            let (pause, failures) = result?;
            longest_pause = longest_pause.max(pause);
            failed_puts += failures;
        }
        pauses.push(longest_pause);
        leader.restart();
        leader.wait_ready();
    }
    let worst = pauses.iter().max().context("no rounds")?.as_secs_f64();
    Ok(vec![
        ("pause of writes, median, ms", median_ms(&mut pauses)),
        ("in the worst round, ms", worst * 1e3),
        ("failed puts in all rounds", f64::from(failed_puts)),
    ])
}

/// Writes until a put is acknowledged after `end`. Returns the longest time between two
/// acknowledgements, and the number of failed puts.
async fn write_until(port: u16, end: Instant) -> Result<(Duration, u32)> {
    let (mut kv, mut acknowledged_at) = (grpc::kv(port)?, Instant::now());
    let (mut longest_pause, mut failures) = (Duration::ZERO, 0);
    while acknowledged_at < end {
        let response = timeout(PUT_TIMEOUT, kv.put(grpc::put("key", ""))).await;
        let pause = acknowledged_at.elapsed();
        ensure!(pause < MAX_PAUSE, "no put was acknowledged for {pause:?}");
        if matches!(response, Ok(Ok(_))) {
            (longest_pause, acknowledged_at) = (longest_pause.max(pause), Instant::now());
        } else {
            failures += 1;
        }
        sleep(PUT_INTERVAL).await;
    }
    Ok((longest_pause, failures))
}

/// Measures requests at the only member whose syncs are slow.
fn slow_disk(program: &Path, rounds: u32, role: Role) -> Result<Rows> {
    let (library_dir, mut members) = (scratch(), start(program));
    // Go makes its system calls without the C library, so the preloaded one cannot delay them.
    if members[0].is_etcd() {
        return Ok(Rows::new());
    }
    put_leader_first(&mut members);
    let [leader, follower, slow] = &mut members;
    chaos::delay_syncs(library_dir.path(), slow, SLOW_SYNC)?;
    slow.restart();
    slow.wait_ready();
    if role == Role::Leader {
        let status = slow.call("maintenance/status", json!({}));
        let target = json!({"targetID": status["header"]["member_id"]});
        leader.call("maintenance/transfer-leadership", target);
    }
    let (port, others) = (slow.client.number, [leader.client.number, follower.client.number]);
    let (alone, busy) = grpc::runtime()?.block_on(async {
        let alone = latencies_ms(port, others[0], rounds).await?;
        tokio::select! {
            busy = latencies_ms(port, others[0], rounds) => anyhow::Ok((alone, busy?)),
            Err(error) = put_steadily(others) => Err(error),
        }
    })?;
    Ok(vec![
        ("put at the slow member, median, ms", alone[0]),
        ("watch event of a put at another member, ms", alone[1]),
        ("read after a put at another member, ms", alone[2]),
        ("put beside 500 puts/s at the others, ms", busy[0]),
        ("watch event beside them, ms", busy[1]),
        ("read beside them, ms", busy[2]),
    ])
}

/// The median latencies of a put, a watch event and a linearizable read at `port`. The event and
/// the read each need the entry of a put at `other_port`.
async fn latencies_ms(port: u16, other_port: u16, rounds: u32) -> Result<[f64; 3]> {
    let (mut kv, mut other) = (grpc::kv(port)?, grpc::kv(other_port)?);
    let create = grpc::watcher("watched");
    let mut watch = grpc::open_watch(port, create, false).await?;
    watch.message().await?.context("no watch was created")?;
    // One kind after the other: a request must not wait for a sync that another kind has caused.
    let (mut puts, mut events, mut reads) = (Vec::new(), Vec::new(), Vec::new());
    for _ in 0..rounds * SAMPLES_PER_ROUND {
        let began = Instant::now();
        kv.put(grpc::put("key", "")).await?;
        puts.push(began.elapsed());
    }
    for _ in 0..rounds * SAMPLES_PER_ROUND {
        let began = Instant::now();
        other.put(grpc::put("watched", "")).await?;
        watch.message().await?.context("the watch has ended")?;
        events.push(began.elapsed());
    }
    for _ in 0..rounds * SAMPLES_PER_ROUND {
        other.put(grpc::put("key", "")).await?;
        let began = Instant::now();
        kv.range(grpc::range("key")).await?;
        reads.push(began.elapsed());
    }
    Ok([puts, events, reads].map(|mut times| median_ms(&mut times)))
}

/// Sends puts to these members in turn, without waiting for responses, until one fails.
async fn put_steadily(ports: [u16; 2]) -> Result<()> {
    let clients = [grpc::kv(ports[0])?, grpc::kv(ports[1])?];
    let (mut ticks, mut puts) = (interval(PUT_INTERVAL), JoinSet::new());
    for mut kv in clients.into_iter().cycle() {
        ticks.tick().await;
        puts.spawn(async move { kv.put(grpc::put("load", "")).await });
        while let Some(response) = puts.try_join_next() {
            response??;
        }
    }
    Ok(())
}

/// Measures linearizable reads while proxies delay all data between the members.
fn distance(program: &Path, rounds: u32) -> Result<Rows> {
    let setup = Setup {
        server: program.to_owned(),
        members: 3,
        replicas: 0,
        network: NetworkKind::Proxies,
        election: ELECTION_TIMEOUT,
        can_stall: false,
    };
    grpc::runtime()?.block_on(async {
        let cluster = Cluster::start(setup).await?;
        let leader = cluster.leader().await?;
        let ports = [0, 1, 2].map(|offset| cluster.port((leader + offset) % 3));
        cluster.delay_links(ROUND_TRIP / 2);
        let alone =
            [round_trips(ports[0], 1, rounds).await?, round_trips(ports[1], 1, rounds).await?];
        let busy = |port| round_trips(port, READERS_PER_MEMBER, rounds);
        let busy = tokio::try_join!(busy(ports[0]), busy(ports[1]), busy(ports[2]))?;
        Ok(vec![
            ("read at a follower, median, round trips", alone[1]),
            ("the same beside other readers", busy.1),
            ("read at the leader, median, round trips", alone[0]),
            ("the same beside other readers", busy.0),
        ])
    })
}

/// The median latency of the linearizable reads of this many clients, in round trips.
async fn round_trips(port: u16, readers: usize, rounds: u32) -> Result<f64> {
    let read = || async move {
        let (mut kv, mut times) = (grpc::kv(port)?, Vec::new());
        // Readers that start together would share each round of messages.
        sleep(ROUND_TRIP.mul_f64(2.0 * fastrand::f64())).await;
        for _ in 0..rounds * SAMPLES_PER_ROUND {
            let began = Instant::now();
            kv.range(grpc::range("key")).await?;
            times.push(began.elapsed());
        }
        anyhow::Ok(times)
    };
    let readers: JoinSet<_> = (0..readers).map(|_| read()).collect();
    let mut times = Vec::new();
    for result in readers.join_all().await {
        times.extend(result?);
    }
    Ok(median_ms(&mut times) / (ROUND_TRIP.as_secs_f64() * 1e3))
}
