//! `--sizes`: measures the operations whose cost could grow with the database, or that could make
//! other requests wait.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_load::Template;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, WatchCreateRequest,
};
use quorate_testkit::{Member, grpc};
use tokio::task::JoinSet;
use tonic::transport::Channel;

use super::cases::{VALUE_BYTES, put_random};
use super::pair::{Side, fill};

const LARGE_VALUE_BYTES: usize = 10_000;
/// As Kubernetes lists.
const PAGE_KEYS: i64 = 500;

/// Descriptions with their units, and values.
type Rows = Vec<(&'static str, f64)>;

/// Measures a new server with this many keys, events or leases.
type Measure = fn(&mut Side, u32) -> Result<Rows>;

/// Names and sizes.
const CASES: [(&str, u32, Measure); 6] = [
    ("keys-10k", 10_000, many_keys),
    ("keys-100k", 100_000, many_keys),
    ("keys-1m", 1_000_000, many_keys),
    ("replay", 5_000, replay),
    ("copy", 200_000, copy),
    ("expiry", 200_000, expiry),
];

/// Prints the figures of both programs for the chosen cases. Sizes are divided by `divisor`.
pub(super) fn measure(
    programs: &[(&'static str, PathBuf); 2],
    is_chosen: impl Fn(&str) -> bool,
    divisor: u32,
) -> Result<()> {
    for (case, size, measure) in CASES.into_iter().filter(|case| is_chosen(case.0)) {
        let run = |(name, program): &(&'static str, PathBuf)| {
            let rows = measure(&mut Side::start(name, program, 1)?, size / divisor);
            rows.with_context(|| format!("{case} with {name}"))
        };
        let (first, second) = (run(&programs[0])?, run(&programs[1])?);
        println!("{case:52} {:>10} {:>10}", programs[0].0, programs[1].0);
        for ((about, first), (_, second)) in first.into_iter().zip(second) {
            println!(
                "  {about:50} {first:10.3} {second:10.3}  {:.3} ×",
                second / first
            );
        }
    }
    Ok(())
}

fn all_keys() -> RangeRequest {
    RangeRequest {
        range_end: "/bench0".into(),
        ..grpc::range("/bench/")
    }
}

/// The server's CPU time for `work`, in seconds.
async fn cpu_s(side: &Side, work: impl Future<Output = Result<()>>) -> Result<f64> {
    let before = side.cpu()?;
    work.await?;
    Ok((side.cpu()? - before).as_secs_f64())
}

/// Waits until the server has finished its checkpoints, so that their CPU time is not counted.
fn await_idle(side: &Side) -> Result<()> {
    for _ in 0..120 {
        let before = side.cpu()?;
        std::thread::sleep(Duration::from_millis(500));
        if side.cpu()? - before < Duration::from_millis(20) {
            break;
        }
    }
    Ok(())
}

fn write_keys(side: &Side, template: Template, keys: impl Iterator<Item = u32>) -> Result<()> {
    let mut keys = Vec::from_iter(keys);
    fastrand::Rng::with_seed(1).shuffle(&mut keys);
    fill(side, template, keys)?;
    await_idle(side)
}

fn many_keys(side: &mut Side, keys: u32) -> Result<Rows> {
    const COUNTS: u32 = 100;
    let (runtime, port) = (grpc::runtime()?, side.member.client.number);
    let mut kv = runtime.block_on(async { grpc::kv(port) })?;
    write_keys(side, put_random(VALUE_BYTES), 0..keys)?;
    let revision = side.member.revision();
    let listed = runtime.block_on(cpu_s(side, list(&mut kv, revision, keys)))?;
    let counted = runtime.block_on(cpu_s(side, async {
        for _ in 0..COUNTS {
            let request = RangeRequest {
                count_only: true,
                ..all_keys()
            };
            ensure!(kv.range(request).await?.into_inner().count == i64::from(keys));
        }
        Ok(())
    }))?;
    write_keys(side, put_random(VALUE_BYTES), 0..keys)?;
    let overwritten = runtime.block_on(cpu_s(side, list(&mut kv, revision, keys)))?;
    let wait = runtime.block_on(wait_beside_delete(port))?;
    Ok(vec![
        ("list in pages of 500, CPU s", listed),
        ("the same after all were overwritten, CPU s", overwritten),
        ("count, CPU ms", counted * 1e3 / f64::from(COUNTS)),
        ("longest read beside their deletion, s", wait.as_secs_f64()),
    ])
}

/// Lists all keys in pages, and checks the count of each.
async fn list(kv: &mut KvClient<Channel>, revision: i64, keys: u32) -> Result<()> {
    let mut request = RangeRequest {
        limit: PAGE_KEYS,
        revision,
        ..all_keys()
    };
    let mut left = i64::from(keys);
    while left > 0 {
        let page = kv.range(request.clone()).await?.into_inner();
        ensure!(
            page.count == left,
            "{} keys are counted, and {left} left",
            page.count
        );
        left -= page.kvs.len() as i64;
        request.key = [&page.kvs.last().context("an empty page")?.key[..], b"\0"]
            .concat()
            .into();
    }
    Ok(())
}

/// The longest serializable read while all keys are deleted.
async fn wait_beside_delete(port: u16) -> Result<Duration> {
    let (mut writer, mut reader) = (grpc::kv(port)?, grpc::kv(port)?);
    let read = RangeRequest {
        serializable: true,
        ..grpc::range("other")
    };
    reader.range(read.clone()).await?;
    let delete = DeleteRangeRequest {
        range_end: "/bench0".into(),
        ..grpc::delete("/bench/")
    };
    let deleting = tokio::spawn(async move { writer.delete_range(delete).await });
    let mut longest = Duration::ZERO;
    while !deleting.is_finished() {
        let began = Instant::now();
        reader.range(read.clone()).await?;
        longest = longest.max(began.elapsed());
    }
    deleting.await??;
    Ok(longest)
}

/// A watcher with previous values that is this many large events behind.
fn replay(side: &mut Side, events: u32) -> Result<Rows> {
    const ROUNDS: u32 = 3;
    write_keys(side, put_random(LARGE_VALUE_BYTES), 0..events)?;
    let create = WatchCreateRequest {
        key: "/bench/".into(),
        range_end: "/bench0".into(),
        start_revision: side.member.revision() + 1,
        prev_kv: true,
        ..WatchCreateRequest::default()
    };
    write_keys(side, put_random(LARGE_VALUE_BYTES), 0..events)?;
    let cpu = grpc::runtime()?.block_on(cpu_s(side, async {
        for _ in 0..ROUNDS {
            let watch = grpc::open_watch(side.member.client.number, create.clone(), false);
            let (mut responses, mut left) = (watch.await?, events as usize);
            while left > 0 {
                left -= responses
                    .message()
                    .await?
                    .context("the watch has ended")?
                    .events
                    .len();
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
    write_keys(side, put_random(LARGE_VALUE_BYTES), 0..keys)?;
    let snapshot = grpc::runtime()?.block_on(cpu_s(side, async {
        let (path, body) = ("/etcdserverpb.Maintenance/Snapshot", grpc::framed(&[]));
        let (code, text) = grpc::call(side.member.client.number, path, &body, &[]).await?;
        ensure!(code == 0, "{text}");
        Ok(())
    }))?;
    let (old, mut new) = (&side.member, Member::new(&side.member.server, "new"));
    let peer_urls = serde_json::json!({"peerURLs": [new.peer.url()]});
    old.call("cluster/member/add", peer_urls);
    new.initial_cluster = format!("{},new={}", old.initial_cluster, new.peer.url());
    let mut flags = Vec::from_iter(old.flags.iter().map(String::as_str));
    flags.push("--initial-cluster-state=existing");
    let began = Instant::now();
    new.start(&flags);
    new.wait_ready();
    Ok(vec![
        ("snapshot of values of 10 kB, CPU s", snapshot),
        (
            "until a new member with them is ready, s",
            began.elapsed().as_secs_f64(),
        ),
    ])
}

/// This many leases with a key each expire within one second.
fn expiry(side: &mut Side, leases: u32) -> Result<Rows> {
    const CLIENTS: u32 = 200;
    let port = side.member.client.number;
    let end = Instant::now() + Duration::from_secs(5 + u64::from(leases) / 5_000);
    let late = grpc::runtime()?.block_on(async {
        let (channel, mut clients) = (grpc::channel(port)?, JoinSet::new());
        for client in 0..CLIENTS {
            let ids = (1 + client..=leases).step_by(CLIENTS as usize);
            clients.spawn(grant(channel.clone(), ids, end));
        }
        clients
            .join_all()
            .await
            .into_iter()
            .collect::<Result<()>>()?;
        tokio::time::sleep_until(end.into()).await;
        let (mut kv, first) = (
            grpc::kv(port)?,
            RangeRequest {
                count_only: true,
                ..all_keys()
            },
        );
        while kv.range(first.clone()).await?.into_inner().count > 0 {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        anyhow::Ok(end.elapsed())
    })?;
    Ok(vec![(
        "until the key of the last lease is deleted, s",
        late.as_secs_f64(),
    )])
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
