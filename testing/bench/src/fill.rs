//! Writes many keys, and measures throughput, memory, disk space and restart time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_load::{Keys, Spread, Until, Work};

use super::cases::{VALUE_BYTES, put_random, range};
use super::pair::{Side, disk_bytes, fill_shuffled};
use super::results::Figures;

const START_LIMIT: Duration = Duration::from_secs(120);
const KIB: f64 = 1024.0;
const MB: f64 = 1e6;

/// Puts `count` keys of 24 B in random order, with random values of 256 B, and measures the server.
pub(super) fn measure(side: &mut Side, count: u32) -> Result<Figures> {
    let cpu = side.cpu()?;
    let report = fill_shuffled(side, put_random(VALUE_BYTES), count)?;
    let cpu = side.cpu()? - cpu;
    let (anonymous, resident) = (
        quorate_testkit::os::anonymous_kib(side.member.pid())?,
        quorate_testkit::os::resident_kib(side.member.pid())?,
    );
    let disk_bytes = disk_bytes(&side.member)?;
    side.member.kill();
    let restart_killed = restart(side, count)?;
    let restarted = quorate_testkit::os::anonymous_kib(side.member.pid())?;
    side.member.stop();
    let restart_stopped = restart(side, count)?;
    let figures = [
        ("per_second", report.per_second()),
        ("cpu_us", cpu.as_secs_f64() * 1e6 / report.done as f64),
        ("anonymous_mb", anonymous as f64 * KIB / MB),
        ("resident_mb", resident as f64 * KIB / MB),
        ("anonymous_restarted_mb", restarted as f64 * KIB / MB),
        ("disk_mb", disk_bytes as f64 / MB),
        ("restart_s", restart_stopped.as_secs_f64()),
        ("restart_killed_s", restart_killed.as_secs_f64()),
    ];
    Ok(figures.into())
}

/// Time from process start to the first response to a linearizable range.
fn restart(side: &mut Side, count: u32) -> Result<Duration> {
    let start = Instant::now();
    side.member.restart();
    let work = Work::closed(range(false), Keys::Any(count), Until::Count(1));
    loop {
        // Not listening yet, or without a leader.
        let connection = side.connect(Spread::single_clients(1), &work.templates[0].1);
        if connection.is_ok_and(|mut one| one.run(&work).is_ok_and(|report| report.done == 1)) {
            return Ok(start.elapsed());
        }
        let waits = start.elapsed() < START_LIMIT;
        ensure!(waits, "{} does not start: {}", side.name, side.member.log_tail());
        std::thread::sleep(Duration::from_millis(2));
    }
}
