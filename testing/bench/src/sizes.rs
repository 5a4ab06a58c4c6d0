//! `--sizes`: measures the operations whose cost could grow with the database, or that could make
//! other requests wait.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_load::{Keys, Pace, Template, Until, Work};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest,
};
use quorate_testkit::{Member, grpc, os, scratch};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::cases::{HUNDRED, VALUE_BYTES, put_pod, put_random};
use super::pair::{Side, fill_shuffled, megabytes, run};
use super::results::{Rows, print_rows};
use super::waits;

const LARGE_VALUE_BYTES: usize = 10_000;
/// As Kubernetes lists.
const PAGE_KEYS: i64 = 500;

/// Measures a new server with this many keys, events or leases.
type Measure = fn(&mut Side, u32) -> Result<Rows>;

/// Names, numbers of members, and sizes.
const CASES: [(&str, usize, u32, Measure); 13] = [
    ("keys-100k", 1, 100_000, many_keys),
    ("keys-1m", 1, 1_000_000, many_keys),
    ("replay", 1, 5_000, replay),
    ("copy", 1, 200_000, copy),
    ("expiry", 1, 200_000, expiry),
    ("revoke", 1, 500_000, waits::revoke),
    ("watched", 1, 1_000_000, waits::delete_watched),
    ("election", 3, 5_000_000, waits::delete_in_cluster),
    ("fan-out", 1, 5_000, waits::fan_out),
    ("watches", 1, 1_000_000, waits::many_watches),
    ("slow-disks", 3, 3_000, waits::slow_disks),
    ("replicas", 1, 50_000, replicas),
    ("backup", 1, 60_000, backup),
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|(name, ..)| *name)
}

/// Prints the figures of both programs for the chosen cases. Sizes are divided by `divisor`.
pub(super) fn measure(
    programs: &[(&'static str, PathBuf); 2],
    is_chosen: impl Fn(&str) -> bool,
    divisor: u32,
) -> Result<()> {
    for (case, members, size, measure) in CASES.into_iter().filter(|case| is_chosen(case.0)) {
        let run = |(name, program): &(&'static str, PathBuf)| {
            let rows = measure(&mut Side::start(name, program, members)?, size / divisor);
            rows.with_context(|| format!("{case} with {name}"))
        };
        let (first, second) = (run(&programs[0])?, run(&programs[1])?);
        print_rows(case, (programs[0].0, first), (programs[1].0, second));
    }
    Ok(())
}

fn all_keys() -> RangeRequest {
    grpc::range_between("/bench/", "/bench0")
}

/// The server's CPU time for `work`, in seconds.
async fn cpu_s(side: &Side, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let before = side.cpu()?;
    work.await?;
    Ok((side.cpu()? - before).as_secs_f64())
}

fn write_keys(side: &Side, template: Template, count: u32) -> Result<()> {
    fill_shuffled(side, template, count)?;
    side.await_idle()
}

fn many_keys(side: &mut Side, keys: u32) -> Result<Rows> {
    let runtime = grpc::runtime()?;
    write_keys(side, put_random(VALUE_BYTES), keys)?;
    let revision = side.member.revision();
    let listed = runtime.block_on(list_cpu_s(side, revision, keys, 1))?;
    let counted = runtime.block_on(count_cpu_ms(side, keys))?;
    write_keys(side, put_random(VALUE_BYTES), keys)?;
    let overwritten = runtime.block_on(list_cpu_s(side, revision, keys, 1))?;
    let memory = os::anonymous_kib(side.member.pid())? as f64 * 1024.0;
    let mut rows = vec![
        ("list in pages of 500, CPU s", listed),
        ("the same after all were overwritten, CPU s", overwritten),
        ("count, CPU ms", counted),
        ("memory with two versions of each, MB", memory / 1e6),
    ];
    rows.extend(waits::delete(side)?);
    Ok(rows)
}

/// The server's CPU time for a count of all keys.
pub(super) async fn count_cpu_ms(side: &Side, keys: u32) -> Result<f64> {
    const COUNTS: u32 = 100;
    let mut kv = grpc::kv(side.port())?;
    let request = RangeRequest { count_only: true, ..all_keys() };
    let counts = async {
        for _ in 0..COUNTS {
            ensure!(kv.range(request.clone()).await?.into_inner().count == i64::from(keys));
        }
        Ok(())
    };
    Ok(cpu_s(side, counts).await? * 1e3 / f64::from(COUNTS))
}

/// The server's CPU time for a list of all keys: the mean of this many.
pub(super) async fn list_cpu_s(side: &Side, revision: i64, keys: u32, lists: u32) -> Result<f64> {
    let mut kv = grpc::kv(side.port())?;
    let all = async {
        for _ in 0..lists {
            list(&mut kv, revision, keys).await?;
        }
        Ok(())
    };
    Ok(cpu_s(side, all).await? / f64::from(lists))
}

/// Lists all keys in pages, and checks the count of each.
async fn list(kv: &mut KvClient<Channel>, revision: i64, keys: u32) -> Result<()> {
    let mut request = RangeRequest { limit: PAGE_KEYS, revision, ..all_keys() };
    let mut left = i64::from(keys);
    while left > 0 {
        let page = kv.range(request.clone()).await?.into_inner();
        ensure!(page.count == left, "{} keys are counted, and {left} left", page.count);
        left -= page.kvs.len() as i64;
        request.key = [&page.kvs.last().context("an empty page")?.key[..], b"\0"].concat().into();
    }
    Ok(())
}

/// A watcher with previous values that is this many large events behind.
fn replay(side: &mut Side, events: u32) -> Result<Rows> {
    const ROUNDS: u32 = 3;
    write_keys(side, put_random(LARGE_VALUE_BYTES), events)?;
    let create = WatchCreateRequest {
        start_revision: side.member.revision() + 1,
        prev_kv: true,
        ..grpc::watcher_between("/bench/", "/bench0")
    };
    write_keys(side, put_random(LARGE_VALUE_BYTES), events)?;
    let cpu = grpc::runtime()?.block_on(cpu_s(side, async {
        for _ in 0..ROUNDS {
            let watch = grpc::open_watch(side.port(), create.clone(), false);
            let (mut responses, mut left) = (watch.await?, events as usize);
            while left > 0 {
                left -= responses.message().await?.context("the watch has ended")?.events.len();
            }
        }
        Ok(())
    }))?;
    Ok(vec![(
        "event of 10 kB with the previous value, CPU µs",
        cpu * 1e6 / f64::from(ROUNDS * events),
    )])
}

/// A snapshot of this many large values, and their transfer to a new member.
fn copy(side: &mut Side, keys: u32) -> Result<Rows> {
    write_keys(side, put_random(LARGE_VALUE_BYTES), keys)?;
    let before = side.cpu()?;
    side.discard("Maintenance/Snapshot", &[])?;
    let snapshot = (side.cpu()? - before).as_secs_f64();
    let began = Instant::now();
    let _new = add_member(side, "new", false);
    Ok(vec![
        ("snapshot of values of 10 kB, CPU s", snapshot),
        ("until a new member with them is ready, s", began.elapsed().as_secs_f64()),
    ])
}

/// Adds a member, and waits until it is ready.
fn add_member(side: &mut Side, name: &str, is_replica: bool) -> Member {
    let mut new = start_member(side, name, is_replica);
    new.wait_ready();
    new
}

/// Adds a member, and starts it. etcd lacks replicas, and gets a learner instead.
pub(super) fn start_member(side: &mut Side, name: &str, is_replica: bool) -> Member {
    let (mut new, old) = (Member::new(&side.member.server, name), &mut side.member);
    let member = serde_json::json!({"peerURLs": [new.peer.url()], "isLearner": is_replica});
    old.call("cluster/member/add", member);
    old.initial_cluster += &format!(",{name}={}", new.peer.url());
    new.initial_cluster.clone_from(&old.initial_cluster);
    new.variables.insert("ETCD_REPLICA", is_replica.to_string());
    let mut flags: Vec<_> = old.flags.iter().map(String::as_str).collect();
    flags.push("--initial-cluster-state=existing");
    new.client_threads = old.client_threads;
    new.start(&flags);
    new
}

/// The leader's CPU time for this many puts, without and with replicas.
fn replicas(side: &mut Side, puts: u32) -> Result<Rows> {
    const REPLICAS: u32 = 4;
    side.member.flags.push(format!("--max-learners={REPLICAS}"));
    side.member.restart();
    side.member.wait_ready();
    let cpu_us = |side: &Side| {
        let before = side.cpu()?;
        write_keys(side, put_random(VALUE_BYTES), puts)?;
        anyhow::Ok((side.cpu()? - before).as_secs_f64() * 1e6 / f64::from(puts))
    };
    let alone = cpu_us(side)?;
    let _replicas: Vec<_> =
        (0..REPLICAS).map(|at| add_member(side, &format!("r{at}"), true)).collect();
    let more = (cpu_us(side)? - alone) / f64::from(REPLICAS);
    Ok(vec![("a put at the leader, CPU µs", alone), ("more for each replica, CPU µs", more)])
}

/// This many updates of 1,000 pods, at a fixed rate, with a backup to a directory.
fn backup(side: &mut Side, puts: u32) -> Result<Rows> {
    let (dir, put) = (scratch(), put_pod());
    let flag = format!("--backup-to={}", dir.path().display());
    side.member.flags.push(flag);
    side.member.restart();
    side.member.wait_ready();
    let mut generator = side.connect(HUNDRED, &put)?;
    let work = Work {
        pace: Pace::Open(2_000),
        ..Work::closed(put, Keys::Any(1_000), Until::Count(puts.into()))
    };
    let before = side.cpu()?;
    run(side, &mut generator, &work)?;
    side.await_backup()?;
    let cpu_us = (side.cpu()? - before).as_secs_f64() * 1e6 / f64::from(puts);
    Ok(vec![
        ("backup, MB", megabytes(dir.path())?),
        ("a put of a pod with its upload, CPU µs", cpu_us),
    ])
}

/// This many leases with a key each expire within one second.
fn expiry(side: &mut Side, leases: u32) -> Result<Rows> {
    const CLIENTS: u32 = 200;
    let port = side.port();
    let end = Instant::now() + Duration::from_secs(5 + u64::from(leases) / 5_000);
    let late = grpc::runtime()?.block_on(async {
        let (channel, mut clients) = (grpc::channel(port)?, JoinSet::new());
        for client in 0..CLIENTS {
            let ids = (1 + client..=leases).step_by(CLIENTS as usize);
            clients.spawn(grant(channel.clone(), ids, end));
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()?;
        tokio::time::sleep_until(end.into()).await;
        let (mut kv, first) = (grpc::kv(port)?, RangeRequest { count_only: true, ..all_keys() });
        while kv.range(first.clone()).await?.into_inner().count > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(end.elapsed())
    })?;
    Ok(vec![("until the key of the last lease is deleted, s", late.as_secs_f64())])
}

/// Grants leases that expire in the second before `end`.
async fn grant(channel: Channel, ids: impl Iterator<Item = u32>, end: Instant) -> Result<()> {
    let (mut leases, mut kv) = (LeaseClient::new(channel.clone()), KvClient::new(channel));
    for id in ids.map(i64::from) {
        let ttl = end.saturating_duration_since(Instant::now()).as_secs() as i64;
        ensure!(ttl >= 2, "the leases cannot be granted in time");
        leases.lease_grant(LeaseGrantRequest { ttl, id }).await?;
        let put = grpc::put(format!("/bench/{id}"), "");
        kv.put(PutRequest { lease: id, ..put }).await?;
    }
    Ok(())
}
