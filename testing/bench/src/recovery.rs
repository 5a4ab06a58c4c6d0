//! `--recovery`: measures the bulk work during which a cluster is down, or has a member too few.
//!
//! One member gets its keys, takes a full copy, and then updates each key once. Times run to the
//! first answered request. CPU times are the sum of all processes that take part.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_load::cpu;
use quorate_programs::workspace;
use quorate_testkit::{Member, scratch};
use serde_json::json;

use super::cases::{VALUE_BYTES, put_object};
use super::pair::{Side, fill_shuffled};
use super::sizes::start_member;

const START_LIMIT: Duration = Duration::from_secs(1_800);
const FLAGS: &[&str] = &["--quota-backend-bytes=34359738368", "--strict-reconfig-check=false"];

/// Names, numbers of keys, and lengths of values. Those from `2g` on run only if they are named.
const CASES: [(&str, u32, usize); 5] = [
    ("pods", 100_000, 6_000),
    ("small", 1_000_000, VALUE_BYTES),
    ("2g", 165_000, 6_000),
    ("4g", 330_000, 6_000),
    ("8g", 660_000, 6_000),
];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|(name, ..)| *name)
}

/// Prints the figures of all programs for the chosen cases. Sizes are divided by `divisor`.
pub(super) fn measure(
    programs: &[(&'static str, PathBuf)],
    chosen: &[String],
    divisor: u32,
) -> Result<()> {
    for (position, (case, keys, value_bytes)) in CASES.into_iter().enumerate() {
        if chosen.iter().any(|name| name == case) || (chosen.is_empty() && position < 2) {
            let keys = keys / divisor;
            println!("{case}: {keys} keys of {value_bytes} B, each written twice");
            for (name, program) in programs {
                let side = Side::start_with(name, program, 1, FLAGS)?;
                measure_one(side, keys, value_bytes).with_context(|| format!("{case}, {name}"))?;
            }
        }
    }
    Ok(())
}

fn measure_one(mut side: Side, keys: u32, value_bytes: usize) -> Result<()> {
    let (dir, name, is_etcd) = (scratch(), side.name, side.member.is_etcd());
    let (backup, snapshot) = (dir.path().join("backup"), dir.path().join("snapshot"));
    fill_shuffled(&side, put_object(value_bytes), keys)?;
    if !is_etcd {
        side.member.variables.insert("ETCD_BACKUP_TO", backup.display().to_string());
        side.member.restart();
        side.member.wait_ready();
        side.await_backup()?;
    }
    fill_shuffled(&side, put_object(value_bytes), keys)?;
    if !is_etcd {
        side.await_backup()?;
        side.member.variables.remove("ETCD_BACKUP_TO");
    }
    side.await_idle()?;
    side.member.kill();
    timed(name, "restart after kill -9", || start(&mut side.member, keys))?;
    side.await_idle()?;

    let server = side.member.server.clone();
    let client = server.with_file_name(if is_etcd { "etcdctl" } else { "quoratectl" });
    timed(name, "save a snapshot", || {
        let (before, mut save) = (side.cpu()?, Command::new(&client));
        save.args(["--endpoints", &side.member.url(), "snapshot", "save"]).arg(&snapshot);
        Ok(run(&mut save)? + side.cpu()? - before)
    })?;
    timed(name, "  a synced copy of it", || copy(&snapshot, dir.path()))?;
    timed(name, "  its SHA-256", || run(Command::new("openssl").arg("sha256").arg(&snapshot)))?;

    // The third member gets its data as one that replaces another does.
    let second = start_member(&mut side, "m2", false);
    await_keys(&second, keys)?;
    side.await_idle()?;
    let mut third = None;
    timed(name, "replace a member of three", || {
        let before = side.cpu()?;
        let third = third.insert(start_member(&mut side, "m3", false));
        Ok(await_keys(third, keys)? + side.cpu()? - before)
    })?;
    drop((second, third));
    side.member.kill();
    timed(name, "  a synced copy of its data", || copy(&side.member.data_dir(), dir.path()))?;
    drop(side);

    let restore = |program: &Path, words: &[&str], source: &Path| {
        let (mut member, mut command) = (Member::new(&server, "restored"), Command::new(program));
        Member::connect(std::slice::from_mut(&mut member));
        member.flags = FLAGS.iter().map(ToString::to_string).collect();
        member.client_threads = None;
        command.args(words).arg(source).args(member.identity_flags());
        let what = if source == backup { "restore the backup" } else { "restore a snapshot" };
        timed(name, what, || Ok(run(&mut command)? + start(&mut member, keys)?))
    };
    if is_etcd {
        // etcd 3.6 has moved the command.
        let tool = Some(server.with_file_name("etcdutl")).filter(|tool| tool.exists());
        return restore(&tool.unwrap_or(client), &["snapshot", "restore"], &snapshot);
    }
    restore(&server, &["util", "snapshot", "restore"], &snapshot)?;
    restore(&server, &["restore", "--from"], &backup)
}

/// Prints the duration of `work`, and the CPU time that it returns.
fn timed(name: &str, what: &str, work: impl FnOnce() -> Result<Duration>) -> Result<()> {
    // Earlier writes must not compete for the disk.
    rustix::fs::sync();
    let began = Instant::now();
    let cpu = work().context(what.to_owned())?.as_secs_f64();
    println!("  {name:8} {what:28} {:7.2} s, CPU {cpu:7.2} s", began.elapsed().as_secs_f64());
    Ok(())
}

fn run(command: &mut Command) -> Result<Duration> {
    let before = children_cpu()?;
    let output = command.stdin(Stdio::null()).output()?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(children_cpu()? - before)
}

/// The CPU time of the child processes that have ended.
fn children_cpu() -> Result<Duration> {
    // After the program's name, the fields 14 and 15 are `cutime` and `cstime`, in units of 10 ms.
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit_once(") ").context("no name")?.1.split(' ').skip(13).take(2);
    Ok(Duration::from_millis(10 * fields.map(str::parse::<u64>).sum::<Result<u64, _>>()?))
}

fn start(member: &mut Member, keys: u32) -> Result<Duration> {
    member.restart();
    await_keys(member, keys)
}

/// Waits until a member returns the last key in a linearizable read. Returns its CPU time.
fn await_keys(member: &Member, keys: u32) -> Result<Duration> {
    let key = quorate_testkit::base64(format!("/bench/{:017}", keys - 1));
    let began = Instant::now();
    loop {
        if let Ok(response) = member.try_call("kv/range", json!({"key": key})) {
            ensure!(response["kvs"][0]["version"] == "2", "the last update is missing");
            return Ok(cpu::of_process(member.pid())?);
        }
        ensure!(began.elapsed() < START_LIMIT, "no response: {}", member.log_tail());
        std::thread::sleep(Duration::from_millis(5));
    }
}

/// Copies a file, or the files of a directory, into one file and syncs that.
fn copy(source: &Path, dir: &Path) -> Result<Duration> {
    let before = cpu::of_process(std::process::id())?;
    let mut target = tempfile::tempfile_in(dir)?;
    let files = if source.is_dir() { workspace::walk(source)? } else { vec![source.to_owned()] };
    for file in files.iter().filter(|file| file.extension().is_none_or(|end| end != "spare")) {
        io::copy(&mut File::open(file)?, &mut target)?;
    }
    target.sync_all()?;
    Ok(cpu::of_process(std::process::id())? - before)
}
