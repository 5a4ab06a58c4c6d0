//! Sync latency of the disk itself: the lower bound for a durable put.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Instant;

use anyhow::Result;
use quorate_load::Histogram;

use super::results::Figures;

const BLOCK_BYTES: usize = 4096;
/// Number of blocks in the file. They are overwritten in turn.
const BLOCKS: u64 = 256;

/// Number of measured syncs.
const COUNT: u64 = 1500;

/// Latencies of synced 4 KiB writes.
pub(super) fn measure() -> Result<Figures> {
    let path = tempfile::env::temp_dir().join("sync");
    let file = File::options().create(true).truncate(false).write(true).open(&path)?;
    let block = [7; BLOCK_BYTES];
    let offset = |at: u64| at % BLOCKS * BLOCK_BYTES as u64;
    for at in 0..BLOCKS {
        file.write_all_at(&block, offset(at))?;
    }
    file.sync_all()?;
    let mut times = Histogram::default();
    for at in 0..COUNT {
        let start = Instant::now();
        file.write_all_at(&block, offset(at))?;
        file.sync_data()?;
        times.record(u64::try_from(start.elapsed().as_nanos())?);
    }
    let millis = |share| times.quantile(share) as f64 / 1e6;
    Ok([("p50_ms", millis(0.5)), ("p99_ms", millis(0.99))].into())
}
