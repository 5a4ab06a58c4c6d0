//! `--endurance`: updates a large database for 20 minutes, with compactions and a backup. Then
//! restarts it, and restores the backup.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use quorate_load::{Keys, Spread, Template, Until, Work};
use quorate_testkit::{os, scratch, try_wait_for};
use serde_json::json;

use super::cases::{VALUE_BYTES, put_pod, put_random};
use super::pair::{Side, fill_shuffled, megabytes, run};

const MINUTES: u32 = 20;
/// As Kubernetes' API server.
const COMPACTION_MINUTES: u32 = 5;
/// For a start.
const LIMIT: Duration = Duration::from_secs(3_600);

struct Case {
    name: &'static str,
    members: usize,
    keys: u32,
    put: fn() -> Template,
    /// Few for large values, so that five minutes of history fit on the disk.
    clients: usize,
}

const CASES: [Case; 3] = [
    Case { name: "pods", members: 1, keys: 5_000_000, put: put_pod, clients: 4 },
    Case {
        name: "small",
        members: 1,
        keys: 10_000_000,
        put: || put_random(VALUE_BYTES),
        clients: 10,
    },
    Case { name: "cluster", members: 3, keys: 1_333_000, put: put_pod, clients: 4 },
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|case| case.name)
}

/// Prints the figures of the chosen cases. Sizes and times are divided by `divisor`.
pub(super) fn measure(server: &Path, is_chosen: impl Fn(&str) -> bool, divisor: u32) -> Result<()> {
    let mut cases = CASES.iter().filter(|case| is_chosen(case.name));
    cases.try_for_each(|case| endure(server, case, divisor).context(case.name))
}

fn endure(server: &Path, case: &Case, divisor: u32) -> Result<()> {
    let (dir, keys, put) = (scratch(), case.keys / divisor, (case.put)());
    let backup = dir.path().join("backup");
    let mut side = Side::start("quorate", server, case.members)?;
    let flags =
        ["--quota-backend-bytes=-1".to_owned(), "--history-memory-bytes=4294967296".to_owned()];
    restart_with(&mut side, &flags);
    let filled = fill_shuffled(&side, put.clone(), keys)?;
    println!("{}: {keys} keys, written in {:.0?}", case.name, filled.elapsed);
    restart_with(&mut side, &[format!("--backup-to={}", backup.display())]);

    println!("  minute   puts/s   p99 ms  longest ms  memory MB   disk MB  backup MB");
    let mut generator = side.connect(Spread::single_clients(case.clients), &put)?;
    let until = Until::Elapsed(Duration::from_secs(60) / divisor);
    let work = Work::closed(put, Keys::Any(keys), until);
    for minute in 1..=MINUTES {
        let report = run(&side, &mut generator, &work)?;
        println!(
            "  {minute:6} {:8.0} {:8.1} {:11.0} {:10} {:9.0} {:10.0}",
            report.per_second(),
            report.latencies.quantile(0.99) as f64 / 1e6,
            report.latencies.max() as f64 / 1e6,
            os::anonymous_kib(side.member.pid())? * 1_024 / 1_000_000,
            megabytes(&side.member.data_dir())?,
            megabytes(&backup)?,
        );
        if minute % COMPACTION_MINUTES == 0 {
            let revision = side.member.revision();
            side.member.call("kv/compaction", json!({"revision": revision}));
        }
        if minute == MINUTES / 3 {
            side.replace_follower()?;
        }
    }

    side.await_backup()?;
    for member in side.members_mut() {
        member.kill();
        let began = Instant::now();
        member.restart();
        let port = member.client.number;
        try_wait_for("a restart", LIMIT, || {
            Ok(quorate_testkit::http::is_healthy(port).then_some(()))
        })?;
        println!("  restart after kill -9: {:.1?}", began.elapsed());
    }
    // The restore needs their disk space.
    drop(side);
    let (began, mut restore) = (Instant::now(), Command::new(server));
    quorate_programs::run(restore.args(["restore", "--from"]).arg(&backup).current_dir(&dir))?;
    println!("  restore: {:.1?}", began.elapsed());
    Ok(())
}

/// Of two equal flags, the last one counts.
fn restart_with(side: &mut Side, flags: &[String]) {
    for member in side.members_mut() {
        member.flags.extend_from_slice(flags);
        member.stop();
        member.restart();
        member.wait_ready();
    }
}
