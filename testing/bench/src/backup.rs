//! Measures the cost and the lag of encrypted backups to MinIO, beside a server without backups,
//! and a restore.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::Result;
use quorate_load::{Keys, Pace, Until, Work};

use super::against::{self, BEFORE, NOW};
use super::cases::{HUNDRED, KEYS, VALUE_BYTES, put_random};
use super::pair::{self, Side};
use super::rounds::{self, Length};
use quorate_programs::needs::MINIO;
use quorate_testkit::minio::Minio;
use quorate_testkit::scratch;

const URL: &str = "s3://backups/bench";
const PUTS_PER_SECOND: u32 = 10_000;
const RESTORED_KEYS: u32 = 1_000_000;
/// Long enough for a turn to contain its share of uploads.
const TURN: Length = Length { rounds: 1, round: Duration::from_secs(3) };

/// Prints the figures.
pub(super) fn measure(server: &Path, pairs: u32) -> Result<()> {
    let dir = scratch();
    let (minio, key) = (Minio::start(&MINIO.install()?), dir.path().join("key"));
    std::fs::write(&key, [b'k'; 32])?;
    let enable = |side: &mut Side, url: &str| {
        let backup = [
            ("ETCD_BACKUP_KEY_FILE", key.display().to_string()),
            ("ETCD_BACKUP_TO", url.to_owned()),
        ];
        side.member.variables.extend(minio.variables().into_iter().chain(backup));
        side.member.restart();
        side.member.wait_ready();
        side.await_backup()
    };
    let mut sides = [Side::start(NOW, server, 1)?, Side::start(BEFORE, server, 1)?];
    enable(&mut sides[0], "s3://backups/load")?;
    against::compare("with / without", pairs, &mut sides, |sides, _| {
        rounds::alternate(sides, TURN, |at, time| puts(&sides[at], time))
    })?;
    sides.iter().filter(|side| side.name == NOW).try_for_each(lag)?;
    drop(sides);

    let mut side = Side::start(NOW, server, 1)?;
    pair::fill(&side, put_random(VALUE_BYTES), (0..RESTORED_KEYS).collect())?;
    enable(&mut side, URL)?;
    println!("  start, full copy and trial restore: {:.1?} of CPU time", side.cpu()?);
    let (began, mut restore) = (Instant::now(), Command::new(server));
    restore.args(["restore", "--from", URL, "--backup-key-file"]).arg(&key);
    quorate_programs::run(restore.envs(minio.variables()).current_dir(&dir))?;
    println!("  restore: {:.1?}", began.elapsed());
    Ok(())
}

fn puts(side: &Side, time: Duration) -> Result<quorate_load::Report> {
    let put = put_random(VALUE_BYTES);
    let mut generator = side.connect(HUNDRED, &put)?;
    let work = Work {
        pace: Pace::Open(PUTS_PER_SECOND),
        ..Work::closed(put, Keys::Any(KEYS), Until::Elapsed(time))
    };
    pair::run(side, &mut generator, &work)
}

/// Samples the age of the oldest write that is not backed up.
fn lag(side: &Side) -> Result<()> {
    std::thread::scope(|scope| {
        let load = scope.spawn(|| puts(side, Duration::from_secs(20)));
        let mut lags = Vec::new();
        while !load.is_finished() {
            let complete_at = side.metric("quorate_backup_timestamp_seconds");
            lags.push(UNIX_EPOCH.elapsed()?.as_secs_f64() - complete_at);
            std::thread::sleep(Duration::from_millis(30));
        }
        load.join().expect("the load does not panic")?;
        lags.sort_by(f64::total_cmp);
        println!("  lag: p99 {:.2} s", lags[lags.len() * 99 / 100]);
        Ok(())
    })
}
