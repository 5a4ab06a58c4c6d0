//! The cases of `--sizes` in which one request could make the others wait.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest,
    StatusRequest,
};
use quorate_testkit::{chaos, grpc, os, scratch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::pair::Side;
use super::results::Rows;

/// The most that a txn may have by default.
const TXN_OPS: usize = 128;
const SYNC: Duration = Duration::from_millis(120);
const TTL_S: i64 = 3_600;

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// Repeats `request` until `is_over`. Returns the times that it took, shortest first.
async fn probe(
    is_over: &AtomicBool,
    mut request: impl AsyncFnMut() -> Result<()>,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    while times.is_empty() || !is_over.load(Ordering::Relaxed) {
        let began = Instant::now();
        request().await?;
        times.push(began.elapsed());
        sleep(Duration::from_millis(1)).await;
    }
    times.sort_unstable();
    Ok(times)
}

/// Runs `work`, and then sets `is_over`. Returns how long it took.
async fn timed(is_over: &AtomicBool, work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let (began, result) = (Instant::now(), work.await);
    is_over.store(true, Ordering::Relaxed);
    result.map(|()| began.elapsed())
}

/// The longest waits of other clients during `work`, and during a compaction after it.
async fn waits_beside(port: u16, work: impl Future<Output = Result<i64>>) -> Result<Rows> {
    let channel = grpc::channel(port)?;
    let (mut kv, mut leases) = (grpc::kv(port)?, LeaseClient::new(channel.clone()));
    let mut maintenance = MaintenanceClient::new(channel);
    let (ttl, id) = (TTL_S, 7);
    leases.lease_grant(LeaseGrantRequest { ttl, id }).await?;
    let (renewals, queue) = tokio::sync::mpsc::channel(1);
    renewals.send(LeaseKeepAliveRequest { id }).await?;
    let mut renewed = leases.lease_keep_alive(ReceiverStream::new(queue)).await?.into_inner();
    renewed.message().await?;
    let read = RangeRequest { serializable: true, ..grpc::range("other") };
    let (is_over, mut took) = (AtomicBool::new(false), Duration::ZERO);
    let work = async {
        let (began, revision) = (Instant::now(), work.await?);
        took = began.elapsed();
        // Watchers get their events before the compaction.
        sleep(took).await;
        match grpc::kv(port)?.compact(grpc::compaction(revision)).await {
            // The server has compacted by itself, because its history memory was full.
            Err(status) if status.message().ends_with("has been compacted") => Ok(()),
            result => Ok(result.map(drop)?),
        }
    };
    let (_, reads, statuses, keep_alives) = tokio::try_join!(
        timed(&is_over, work),
        probe(&is_over, async || Ok(kv.range(read.clone()).await.map(drop)?)),
        probe(&is_over, async || Ok(maintenance.status(StatusRequest {}).await.map(drop)?)),
        probe(&is_over, async || {
            renewals.send(LeaseKeepAliveRequest { id }).await?;
            renewed.message().await?.map(drop).context("it has ended")
        }),
    )?;
    let longest = |times: Vec<Duration>| ms(times[times.len() - 1]);
    Ok(vec![
        ("deleting all keys, ms", ms(took)),
        ("longest serializable read meanwhile, ms", longest(reads)),
        ("longest Status, ms", longest(statuses)),
        ("longest keep-alive, ms", longest(keep_alives)),
    ])
}

/// Deletes all keys of the benchmark.
pub(super) fn delete(side: &Side) -> Result<Rows> {
    let request = grpc::delete_between("/bench/", "/bench0");
    grpc::runtime()?.block_on(waits_beside(side.port(), async {
        let response = grpc::kv(side.port())?.delete_range(request).await?;
        Ok(response.into_inner().header.context("no header")?.revision)
    }))
}

/// Deletes this many keys, which have a watcher.
pub(super) fn delete_watched(side: &mut Side, keys: u32) -> Result<Rows> {
    put_many(side, keys, 0)?;
    let create = grpc::watcher_between("/bench/", "/bench0");
    let runtime = grpc::runtime()?;
    let _watcher = runtime.block_on(grpc::open_watch(side.port(), create, false))?;
    delete(side)
}

/// Writes keys with empty values, in txns.
fn put_many(side: &Side, keys: u32, lease: i64) -> Result<()> {
    const CLIENTS: u32 = 8;
    grpc::runtime()?.block_on(async {
        let mut clients = JoinSet::new();
        for client in 0..CLIENTS {
            let mut kv = grpc::kv(side.port())?;
            let numbers: Vec<_> = (client..keys).step_by(CLIENTS as usize).collect();
            let put = move |number: &u32| {
                let put = grpc::put(format!("/bench/{number:017}"), "");
                Op::RequestPut(PutRequest { lease, ..put })
            };
            clients.spawn(async move {
                for numbers in numbers.chunks(TXN_OPS) {
                    kv.txn(grpc::txn(numbers.iter().map(put))).await?;
                }
                anyhow::Ok(())
            });
        }
        clients.join_all().await.into_iter().collect::<Result<()>>()
    })?;
    side.await_idle()
}

/// Revokes a lease with this many keys.
pub(super) fn revoke(side: &mut Side, keys: u32) -> Result<Rows> {
    let (runtime, ttl, id) = (grpc::runtime()?, TTL_S, 1);
    let mut leases = LeaseClient::new(runtime.block_on(async { grpc::channel(side.port()) })?);
    runtime.block_on(leases.lease_grant(LeaseGrantRequest { ttl, id }))?;
    put_many(side, keys, id)?;
    runtime.block_on(waits_beside(side.port(), async {
        let response = leases.lease_revoke(LeaseRevokeRequest { id }).await?;
        Ok(response.into_inner().header.context("no header")?.revision)
    }))
}

/// Deletes this many keys on three members, and counts elections.
pub(super) fn delete_in_cluster(side: &mut Side, keys: u32) -> Result<Rows> {
    put_many(side, keys, 0)?;
    let elections = |side: &Side| side.metric("etcd_server_leader_changes_seen_total");
    let before = elections(side);
    let mut rows = delete(side)?;
    rows.push(("elections", elections(side) - before));
    Ok(rows)
}

/// Puts a key while the event of another one goes to this many connections.
pub(super) fn fan_out(side: &mut Side, connections: u32) -> Result<Rows> {
    const ROUNDS: usize = 21;
    let create = grpc::watcher("watched");
    // This runtime runs only between the rounds, so the watchers take no core from the server.
    let watchers = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut streams = Vec::new();
    for _ in 0..connections {
        streams.push(watchers.block_on(grpc::open_watch(side.port(), create.clone(), false))?);
    }
    let (runtime, mut times) = (grpc::runtime()?, Vec::new());
    let connect = || runtime.block_on(async { grpc::kv(side.port()) });
    let (writer, mut other) = (connect()?, connect()?);
    for _ in 0..ROUNDS {
        watchers.block_on(async {
            for stream in &mut streams {
                stream.message().await?.context("a watch has ended")?;
            }
            anyhow::Ok(())
        })?;
        let mut writer = writer.clone();
        let put = runtime.spawn(async move { writer.put(grpc::put("watched", "")).await });
        std::thread::sleep(Duration::from_millis(5));
        let began = Instant::now();
        runtime.block_on(other.put(grpc::put("other", "")))?;
        times.push(began.elapsed());
        runtime.block_on(put)??;
    }
    times.sort_unstable();
    Ok(vec![("a put meanwhile, median, ms", ms(times[ROUNDS / 2]))])
}

/// Creates this many watches, each of its own prefix, on ten connections.
pub(super) fn many_watches(side: &mut Side, watches: u32) -> Result<Rows> {
    const STREAMS: u32 = 10;
    let (port, pid, is_over) = (side.port(), side.member.pid(), AtomicBool::new(false));
    let open = |stream: u32| async move {
        let create = |number| {
            grpc::watch(grpc::watcher_between(
                format!("/bench/{number:07}/"),
                format!("/bench/{number:07}0"),
            ))
        };
        let requests = (stream..watches).step_by(STREAMS as usize).map(create);
        let (count, mut client) = (requests.len(), WatchClient::new(grpc::channel(port)?));
        let requests = tokio_stream::iter(requests).chain(tokio_stream::pending());
        let mut responses = client.watch(requests).await?.into_inner();
        for _ in 0..count {
            ensure!(responses.message().await?.is_some_and(|response| response.created));
        }
        Ok(responses)
    };
    let before = os::anonymous_kib(pid)?;
    grpc::runtime()?.block_on(async {
        let (mut kv, mut streams) = (grpc::kv(port)?, Vec::new());
        let create = async {
            let opened = (0..STREAMS).map(open).collect::<JoinSet<_>>().join_all().await;
            streams = opened.into_iter().collect::<Result<_>>()?;
            Ok(())
        };
        let put = async || Ok(kv.put(grpc::put("other", "")).await.map(drop)?);
        let (took, puts) = tokio::try_join!(timed(&is_over, create), probe(&is_over, put))?;
        // The allocator returns the buffers of the connections after a while.
        sleep(Duration::from_secs(2)).await;
        let bytes = os::anonymous_kib(pid)?.saturating_sub(before) as f64 * 1024.0;
        Ok(vec![
            ("memory of a watch, B", bytes / f64::from(watches)),
            ("creating them, ms", ms(took)),
            ("longest put meanwhile, ms", ms(puts[puts.len() - 1])),
        ])
    })
}

/// Reads at all members beside writes, while each sync is slow: ten runs of this many milliseconds.
pub(super) fn slow_disks(side: &mut Side, run_ms: u32) -> Result<Rows> {
    let (dir, mut ports) = (scratch(), Vec::new());
    for member in side.members_mut() {
        chaos::delay_syncs(dir.path(), member, SYNC)?;
        member.restart();
        member.wait_ready();
        ports.push(member.client.number);
    }
    let run = async || {
        let is_over = Arc::new(AtomicBool::new(false));
        let (mut writers, mut readers) = (JoinSet::new(), JoinSet::new());
        for port in &ports {
            let (mut kv, over) = (grpc::kv(*port)?, is_over.clone());
            writers.spawn(async move {
                while !over.load(Ordering::Relaxed) {
                    sleep(SYNC.mul_f64(fastrand::f64())).await;
                    kv.put(grpc::put("key", vec![0; 256])).await?;
                }
                anyhow::Ok(())
            });
            let (mut kv, over) = (grpc::kv(*port)?, is_over.clone());
            let read = async move || Ok(kv.range(grpc::range("key")).await.map(drop)?);
            readers.spawn_local(async move { probe(&over, read).await });
        }
        sleep(Duration::from_millis(run_ms.into())).await;
        is_over.store(true, Ordering::Relaxed);
        writers.join_all().await.into_iter().collect::<Result<()>>()?;
        let mut worst = Duration::ZERO;
        for times in readers.join_all().await {
            let times = times?;
            worst = worst.max(times[times.len() * 99 / 100]);
        }
        anyhow::Ok(ms(worst))
    };
    let (runtime, local) = (grpc::runtime()?, tokio::task::LocalSet::new());
    let runs = (0..10).map(|_| local.block_on(&runtime, run()));
    let mut runs = runs.collect::<Result<Vec<_>>>()?;
    runs.sort_by(f64::total_cmp);
    Ok(vec![
        ("p99 of reads at the slowest member, best run, ms", runs[0]),
        ("worst run, ms", runs[9]),
    ])
}
