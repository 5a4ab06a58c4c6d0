//! Measures put latency at a steady rate, with and without background work on the server.
//!
//! Busy: a thread compacts and reads a snapshot every second, and enough is written to trigger
//! checkpoints. Quiet: the same puts on the same server before that, between two checkpoints.

use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use quorate_load::{Keys, Pace, Report, Template, Until, Work};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{CompactionRequest, SnapshotRequest, StatusRequest};
use tonic::Status;
use tonic::transport::Channel;

use super::beside::latencies;
use super::cases::{HUNDRED, KEYS, put_random};
use super::pair::{Side, fill_all, run};
use super::results::Figures;
use quorate_testkit::grpc;

const PUTS_PER_SECOND: u32 = 5_000;
/// Large enough to trigger a checkpoint about every 6 s, at the latest after `CHECKPOINT_S`.
const VALUE_BYTES: usize = 2_048;
const CHECKPOINT_S: u32 = 10;
/// Revisions that a compaction keeps.
const RETAINED_REVISIONS: i64 = 1_000;
/// Interval between compactions, and between snapshots.
const EVERY: Duration = Duration::from_secs(1);
const CHECKPOINTS: &str = "quorate_checkpoints_total";

/// Completed background work.
#[derive(Default)]
struct Done {
    compactions: u32,
    snapshots: u32,
    snapshot_bytes: u64,
}

/// Measures a server: quiet for `time`, then busy for five times as long, enough for a snapshot and
/// the purge after a compaction.
pub(super) fn measure(side: &Side, time: Duration) -> Result<Figures> {
    let template = put_random(VALUE_BYTES);
    fill_all(side, template.clone())?;
    // Otherwise the quiet puts would wait for earlier writes.
    quorate_programs::run(&mut Command::new("sync"))?;
    let mut generator = side.connect(HUNDRED, &template)?;
    let mut puts = |time| run(side, &mut generator, &work(&template, time));
    // Start after a checkpoint, so that none is due in the quiet time.
    let filled = side.metric(CHECKPOINTS);
    for _ in 0..CHECKPOINT_S {
        puts(Duration::from_secs(1))?;
        if side.metric(CHECKPOINTS) > filled {
            break;
        }
    }
    let at_start = side.metric(CHECKPOINTS);
    let quiet = puts(time)?;
    let between = side.metric(CHECKPOINTS);
    let stop = Arc::new(AtomicBool::new(false));
    let (port, stopped) = (side.member.client.number, Arc::clone(&stop));
    let housework = thread::spawn(move || keep_busy(port, &stopped));
    let busy = puts(time * 5);
    stop.store(true, Ordering::Relaxed);
    let done = housework.join().expect("it does not panic")?;
    let at_end = side.metric(CHECKPOINTS);
    let checkpoints = [between - at_start, at_end - between];
    Ok(figures(&quiet, &busy?, &done, checkpoints))
}

fn work(template: &Template, time: Duration) -> Work {
    Work {
        pace: Pace::Open(PUTS_PER_SECOND),
        ..Work::closed(template.clone(), Keys::Any(KEYS), Until::Elapsed(time))
    }
}

fn figures(quiet: &Report, busy: &Report, done: &Done, checkpoints: [f64; 2]) -> Figures {
    let figures = [
        ("busy_max_ms", busy.latencies.max() as f64 / 1e6),
        ("checkpoints_quiet", checkpoints[0]),
        ("checkpoints_busy", checkpoints[1]),
        ("compactions", f64::from(done.compactions)),
        ("snapshots", f64::from(done.snapshots)),
        ("snapshot_mb", done.snapshot_bytes as f64 / 1e6),
    ];
    latencies(quiet, busy).into_iter().chain(figures).collect()
}

/// Compacts and reads snapshots until `stop` is set.
fn keep_busy(port: u16, stop: &AtomicBool) -> Result<Done> {
    grpc::runtime()?.block_on(async {
        let channel = grpc::channel(port)?;
        let (compactions, snapshots) =
            tokio::join!(compact(channel.clone(), stop), snapshots(channel, stop));
        let snapshots = snapshots.context("a snapshot failed")?;
        Ok(Done { compactions: compactions.context("a compaction failed")?, ..snapshots })
    })
}

async fn compact(channel: Channel, stop: &AtomicBool) -> Result<u32, Status> {
    let mut count = 0;
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        let mut client = MaintenanceClient::new(channel.clone());
        let status = client.status(StatusRequest {}).await?.into_inner();
        let latest = status.header.map_or(0, |header| header.revision);
        let request = CompactionRequest { revision: latest - RETAINED_REVISIONS, physical: false };
        KvClient::new(channel.clone()).compact(request).await?;
        count += 1;
        pause(start, stop).await;
    }
    Ok(count)
}

/// Reads complete snapshots.
async fn snapshots(channel: Channel, stop: &AtomicBool) -> Result<Done, Status> {
    let client = MaintenanceClient::new(channel);
    let mut client = client.max_decoding_message_size(usize::MAX);
    let mut done = Done::default();
    while !stop.load(Ordering::Relaxed) {
        let start = Instant::now();
        let mut stream = client.snapshot(SnapshotRequest {}).await?.into_inner();
        while let Some(piece) = stream.message().await? {
            done.snapshot_bytes += piece.blob.len() as u64;
            if stop.load(Ordering::Relaxed) {
                return Ok(done);
            }
        }
        done.snapshots += 1;
        pause(start, stop).await;
    }
    Ok(done)
}

/// Waits until [`EVERY`] has passed since `start`, or `stop` is set.
async fn pause(start: Instant, stop: &AtomicBool) {
    while start.elapsed() < EVERY && !stop.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
