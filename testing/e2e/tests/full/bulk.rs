//! Writes gigabytes to one member, restarts it, reads everything, deletes half and reclaims the
//! disk space, with limited memory.
//!
//! Values are 16 KiB long and derived from their key's number, so that each can be checked. Two
//! thirds of the first three quarters are deleted: those segments keep a third of their data, so
//! the values must be copied before the segments can be deleted.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use tokio::task::JoinSet;

use quorate_testkit::{Member, grpc, os, server, single, size};

const VALUE_BYTES: usize = 16 << 10;
const WRITERS: u32 = 16;
const TXN_DELETES: usize = 100;
/// Keys per page of a listing.
const PAGE: i64 = 1_000;
/// Limit on the member's anonymous memory, in addition to `KEY_BYTES` per key.
const MEMORY_MIB: u64 = 160;
/// Index memory per key, including the versions that deletes add.
const KEY_BYTES: u64 = 320;
/// Time limits for a restart, and for reclaiming disk space.
const START_LIMIT: Duration = Duration::from_secs(60);
const ROOM_LIMIT: Duration = Duration::from_secs(1800);
/// Disk space allowed in addition to live data: for the reserve, prepared or half-full segments,
/// and checkpoints.
const SLACK_MIB: u64 = 400;
/// Maximum disk use in percent of the live data. Segments are rewritten once less than half is
/// live.
const SPARSE_PERCENT: u64 = 130;

#[test]
fn values_need_no_memory_and_their_disk_space_is_reclaimed() -> Result<()> {
    // A soak needs twice its 20 GB of disk space.
    let bytes: u64 = size(1_000_000_000, 20_000_000_000);
    grpc::runtime()?.block_on(run(u32::try_from(bytes / VALUE_BYTES as u64)?))
}

async fn run(keys: u32) -> Result<()> {
    // The usual temporary directory may be in memory.
    let dir = quorate_programs::workspace::empty_dir("bulk")?;
    let data_dir = format!("--data-dir={}", dir.display());
    let flags = ["--quota-backend-bytes=-1", "--auto-compaction-retention=0", &data_dir];
    let mut member = single(&server(), &flags);
    let port = member.client.number;
    let print = |step: &str, began: Instant, detail: String| {
        println!("{step} {:.1?}{detail}", began.elapsed());
    };

    let (began, memory) = (Instant::now(), PeakMemory::of(&member));
    fill(port, keys).await.context("filling")?;
    let (mib, disk) = (checked_mib(&memory, keys)?, disk_mb(&dir)?);
    print("filled", began, format!(", {mib} MiB, {disk} MB on disk"));

    let began = Instant::now();
    member.restart();
    member.wait_ready();
    ensure!(began.elapsed() < START_LIMIT, "it takes long to start");
    print("started again", began, String::new());

    let (began, memory) = (Instant::now(), PeakMemory::of(&member));
    let listed = list(port, keys, |_| true).await;
    listed.context("listing")?;
    let mib = checked_mib(&memory, keys)?;
    print("listed", began, format!(", {mib} MiB"));

    let (began, memory) = (Instant::now(), PeakMemory::of(&member));
    let (before, stays) =
        (disk_mb(&dir)?, |number: u32| number.is_multiple_of(3) || number >= keys / 4 * 3);
    let revision = delete(port, (0..keys).filter(|n| !stays(*n))).await?;
    grpc::kv(port)?.compact(grpc::compaction(revision)).await?;
    let left = (0..keys).filter(|n| stays(*n)).count() as u64 * VALUE_BYTES as u64;
    let bound = left / 1_000_000 * SPARSE_PERCENT / 100 + (SLACK_MIB << 20) / 1_000_000;
    while disk_mb(&dir)? > bound {
        let now = disk_mb(&dir)?;
        let may_retry = began.elapsed() < ROOM_LIMIT;
        ensure!(may_retry, "{now} of {before} MB are still there");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let (mib, disk) = (checked_mib(&memory, keys)?, disk_mb(&dir)?);
    let detail = format!(", {before} to {disk} MB, {mib} MiB");
    print("half deleted and its room back after", began, detail);

    let began = Instant::now();
    let listed = list(port, keys, stays).await;
    listed.context("listing what is left")?;
    print("listed what is left", began, String::new());
    member.kill();
    Ok(std::fs::remove_dir_all(dir)?)
}

fn key(number: u32) -> String {
    format!("/bulk/{number:010}")
}

/// A different value for each key.
fn value(number: u32) -> Vec<u8> {
    let mut value = Vec::with_capacity(VALUE_BYTES);
    let mut chance = fastrand::Rng::with_seed(number.into());
    while value.len() < VALUE_BYTES {
        value.extend_from_slice(&chance.u64(..).to_le_bytes());
    }
    value
}

async fn fill(port: u16, keys: u32) -> Result<()> {
    let next = Arc::new(AtomicU32::new(0));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let next = next.clone();
        writers.spawn(async move {
            let mut client = grpc::kv(port)?;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= keys {
                    return anyhow::Ok(());
                }
                client.put(grpc::put(key(number), value(number))).await?;
            }
        });
    }
    while let Some(ended) = writers.join_next().await {
        ended??;
    }
    Ok(())
}

/// Reads all keys in pages. Exactly those of `stays` must exist.
async fn list(port: u16, keys: u32, stays: impl Fn(u32) -> bool) -> Result<()> {
    let mut client = grpc::kv(port)?;
    let mut expected = (0..keys).filter(|number| stays(*number));
    let mut from = key(0).into_bytes();
    loop {
        let request = RangeRequest { limit: PAGE, ..grpc::range_between(from, "/bulk0") };
        let response = client.range(request).await?.into_inner();
        for kv in &response.kvs {
            let number = expected.next().context("a key too many")?;
            let is_right = kv.key == key(number).as_bytes() && kv.value == value(number);
            ensure!(is_right, "{:?} where key {number} should be", kv.key);
        }
        let Some(last) = response.kvs.last().filter(|_| response.more) else {
            break;
        };
        from = [&last.key[..], &[0]].concat();
    }
    ensure!(expected.next().is_none(), "keys are missing");
    Ok(())
}

/// Deletes keys, and returns the revision of the last delete.
async fn delete(port: u16, numbers: impl Iterator<Item = u32>) -> Result<i64> {
    let mut client = grpc::kv(port)?;
    let numbers: Vec<u32> = numbers.collect();
    let mut revision = 0;
    for numbers in numbers.chunks(TXN_DELETES) {
        let delete = |number: &u32| Op::RequestDeleteRange(grpc::delete(key(*number)));
        let txn = grpc::txn(numbers.iter().map(delete));
        let response = client.txn(txn).await?.into_inner();
        revision = response.header.context("a header")?.revision;
    }
    Ok(revision)
}

fn disk_mb(dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in std::fs::read_dir(dir)? {
        // The file may have been deleted meanwhile.
        bytes += entry?.metadata().map_or(0, |metadata| metadata.len());
    }
    Ok(bytes / 1_000_000)
}

/// The maximum memory in MiB. Fails if it is too high.
fn checked_mib(memory: &PeakMemory, keys: u32) -> Result<u64> {
    let peak = memory.kib() >> 10;
    let bound = MEMORY_MIB + ((u64::from(keys) * KEY_BYTES) >> 20);
    let is_good = peak > 0 && peak <= bound;
    ensure!(is_good, "{peak} MiB of memory, more than {bound}");
    Ok(peak)
}

/// Samples the memory of a member until it is dropped.
struct PeakMemory(Arc<AtomicU64>);

impl PeakMemory {
    fn of(member: &Member) -> Self {
        let (pid, peak) = (member.pid(), Arc::new(AtomicU64::new(0)));
        let owner = Arc::downgrade(&peak);
        std::thread::spawn(move || {
            while let Some(peak) = owner.upgrade() {
                // The process may have ended.
                peak.fetch_max(os::anonymous_kib(pid).unwrap_or(0), Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        Self(peak)
    }

    /// The maximum of the anonymous memory so far.
    fn kib(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}
