//! `--undo`: undoes the compacted deletion of 100,000 keys of 1 kB from a backup of 1 GB.
//!
//! The targets: at most twice the time of a restore, at most 256 MB more memory, and a p99 under
//! 100 ms for other clients.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_load::{Histogram, Keys, Pace, Until, Work};
use quorate_testkit::{base64, int, os, scratch};
use serde_json::json;

use super::cases::{HUNDRED, put_random};
use super::pair::{self, Side, fill_shuffled, megabytes};

const KEYS: u32 = 1_000_000;
const VALUE_BYTES: usize = 1_000;
const OTHER_PUTS_PER_SECOND: u32 = 1_000;
/// The memory is sampled after each window. A stall counts only for the puts of its window.
const WINDOW: Duration = Duration::from_millis(500);

/// Prints the figures. The sizes are divided by `divisor`.
pub(super) fn measure(server: &Path, divisor: u32) -> Result<()> {
    let keys = KEYS / divisor;
    let dir = scratch();
    let backup = dir.path().join("backup");
    let mut side = Side::start("quorate", server, 1)?;
    fill_shuffled(&side, put_random(VALUE_BYTES), keys)?;
    side.member.variables.insert("ETCD_BACKUP_TO", backup.display().to_string());
    side.member.restart();
    side.member.wait_ready();
    side.await_backup()?;
    let first = base64(format!("/bench/{:017}", keys - keys / 10));
    let deletion = side.member.call("kv/deleterange", json!({"key": first, "range_end": "AA=="}));
    let revision = int(&deletion["header"]["revision"]);
    side.member.call("kv/compaction", json!({"revision": revision, "physical": true}));
    side.await_backup()?;
    // The memory that the full copy has freed would hide what the undo takes.
    side.member.restart();
    side.member.wait_ready();
    side.await_idle()?;
    println!("{keys} keys, and a backup of {:.0} MB after compression", megabytes(&backup)?);

    rustix::fs::sync();
    let mut restore = Command::new(server);
    restore.args(["restore", "--from"]).arg(&backup).current_dir(&dir);
    println!("  restore: {:.2?}", timed(&mut restore)?);
    let mut undo = Command::new(server.with_file_name("quoratectl"));
    undo.args(["--endpoints", &side.member.url(), "undo", "--yes", "--in-steps", "--revision"]);
    beside_puts(&side, keys / 2, undo.arg(revision.to_string()))?;
    let all = json!({"key": "AA==", "range_end": "AA==", "count_only": true});
    ensure!(
        int(&side.member.call("kv/range", all)["count"]) == i64::from(keys),
        "keys are missing"
    );
    Ok(())
}

/// Runs the undo while other clients update the first `keys` keys.
fn beside_puts(side: &Side, keys: u32, undo: &mut Command) -> Result<()> {
    let put = put_random(VALUE_BYTES);
    let mut generator = side.connect(HUNDRED, &put)?;
    let work = Work {
        pace: Pace::Open(OTHER_PUTS_PER_SECOND),
        ..Work::closed(put, Keys::Any(keys), Until::Elapsed(WINDOW))
    };
    let before_kib = os::anonymous_kib(side.member.pid())?;
    let mut peak_kib = before_kib;
    let mut latencies = Histogram::default();
    std::thread::scope(|scope| {
        let undo = scope.spawn(|| timed(undo));
        while !undo.is_finished() {
            latencies.add(&pair::run(side, &mut generator, &work)?.latencies);
            peak_kib = os::anonymous_kib(side.member.pid())?.max(peak_kib);
        }
        println!(
            "  undo: {:.2?}, {} MB more memory, other puts: p99 {:.1?}, longest {:.1?}",
            undo.join().expect("it only runs a command")?,
            (peak_kib - before_kib) * 1_024 / 1_000_000,
            Duration::from_nanos(latencies.quantile(0.99)),
            Duration::from_nanos(latencies.max())
        );
        Ok(())
    })
}

fn timed(command: &mut Command) -> Result<Duration> {
    let began = Instant::now();
    quorate_programs::output(command)?;
    Ok(began.elapsed())
}
