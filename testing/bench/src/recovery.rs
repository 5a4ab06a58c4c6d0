//! `recovery`: measures the bulk work during which a cluster is down, or has a member too few.
//!
//! One member gets keys like Kubernetes objects, takes a full copy, and then updates each key once.
//! Times run to the first answered request.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quorate_testkit::{Member, scratch};
use serde_json::json;

use super::cases::put_object;
use super::pair::{Program, Side, fill_shuffled};
use super::results::{Figures, report};

const KEYS: u32 = 100_000;
const VALUE_BYTES: usize = 6_000;
const START_LIMIT: Duration = Duration::from_mins(1);
/// How often etcd is measured again if a member does not serve in time. In about one of three runs,
/// a member that was added to etcd 3.7.1 never does.
const MAX_ETCD_RETRIES: u32 = 3;
const FLAGS: &[&str] = &["--quota-backend-bytes=34359738368", "--strict-reconfig-check=false"];

#[derive(Debug, thiserror::Error)]
#[error("a member has not served within {START_LIMIT:?}:\n{log_tail}")]
struct NoResponse {
    log_tail: String,
}

/// Reports the figures of all programs. The number of keys is divided by `divisor`.
pub(super) fn measure(programs: &[Program], divisor: u32) -> Result<()> {
    for (name, program) in programs {
        let figures = measure_with_retries(name, program, KEYS / divisor).context(*name)?;
        report("pods", name, &figures)?;
    }
    Ok(())
}

fn measure_with_retries(name: &'static str, program: &Path, keys: u32) -> Result<Figures> {
    let mut retries = 0;
    loop {
        let side = Side::start_with(name, program, 1, FLAGS)?;
        let may_retry = side.member.is_etcd() && retries < MAX_ETCD_RETRIES;
        match measure_one(side, keys) {
            Ok(mut figures) => {
                figures.insert("retries_total", retries.into());
                return Ok(figures);
            }
            Err(error) if may_retry && error.is::<NoResponse>() => {
                println!("{name} is measured again: {error}");
                retries += 1;
            }
            Err(error) => return Err(error),
        }
    }
}

fn measure_one(mut side: Side, keys: u32) -> Result<Figures> {
    let dir = scratch();
    let backup = dir.path().join("backup");
    let snapshot = dir.path().join("snapshot");
    let is_etcd = side.member.is_etcd();
    let server = side.member.server.clone();
    let client = server.with_file_name(if is_etcd { "etcdctl" } else { "quoratectl" });
    fill(&mut side, keys, &backup)?;

    let mut figures = Figures::new();
    let mut save = Command::new(&client);
    save.args(["--endpoints", &side.member.url(), "snapshot", "save"]).arg(&snapshot);
    figures.insert("save_s", seconds(|| run(&mut save))?);

    // The third member gets its data as one that replaces another does.
    let second = add_member(&mut side.member, "m2", keys)?;
    side.await_idle()?;
    let mut third = None;
    let add_third = || add_member(&mut side.member, "m3", keys).map(|member| third = Some(member));
    figures.insert("replace_s", seconds(add_third)?);
    drop((second, third));
    side.member.kill();
    drop(side);

    if is_etcd {
        // etcd 3.6 has moved the command.
        let tool = Some(server.with_file_name("etcdutl")).filter(|tool| tool.exists());
        let mut command = Command::new(tool.unwrap_or(client));
        command.args(["snapshot", "restore"]).arg(&snapshot);
        figures.insert("restore_s", restore(&server, command, keys)?);
        return Ok(figures);
    }
    let mut command = Command::new(&server);
    command.args(["util", "snapshot", "restore"]).arg(&snapshot);
    figures.insert("restore_s", restore(&server, command, keys)?);
    let mut command = Command::new(&server);
    command.args(["restore", "--from"]).arg(&backup);
    figures.insert("restore_backup_s", restore(&server, command, keys)?);
    Ok(figures)
}

/// Writes each key twice. Quorate's backup gets the first versions as a full copy.
fn fill(side: &mut Side, keys: u32, backup: &Path) -> Result<()> {
    let has_backup = !side.member.is_etcd();
    fill_shuffled(side, put_object(VALUE_BYTES), keys)?;
    if has_backup {
        side.member.variables.insert("ETCD_BACKUP_TO", backup.display().to_string());
        side.member.restart();
        side.member.wait_ready();
        side.await_backup()?;
    }
    fill_shuffled(side, put_object(VALUE_BYTES), keys)?;
    if has_backup {
        side.await_backup()?;
        side.member.variables.remove("ETCD_BACKUP_TO");
    }
    side.await_idle()?;
    side.member.restart();
    await_keys(&side.member, keys)?;
    side.await_idle()
}

/// Adds an empty member to the cluster of `old`, and waits until it has the keys.
fn add_member(old: &mut Member, name: &str, keys: u32) -> Result<Member> {
    let mut new = Member::new(&old.server, name);
    old.call("cluster/member/add", json!({"peerURLs": [new.peer.url()]}));
    old.initial_cluster += &format!(",{name}={}", new.peer.url());
    new.initial_cluster.clone_from(&old.initial_cluster);
    new.client_threads = None;
    new.start(&[FLAGS, &["--initial-cluster-state=existing"]].concat());
    await_keys(&new, keys)?;
    Ok(new)
}

/// Returns the seconds that `command` and the start of the restored member take.
fn restore(server: &Path, mut command: Command, keys: u32) -> Result<f64> {
    let mut member = Member::new(server, "restored");
    Member::connect(std::slice::from_mut(&mut member));
    member.client_threads = None;
    seconds(|| {
        run(command.args(member.identity_flags()))?;
        member.start(FLAGS);
        await_keys(&member, keys)
    })
}

fn seconds(work: impl FnOnce() -> Result<()>) -> Result<f64> {
    // Earlier writes must not compete for the disk.
    rustix::fs::sync();
    let began = Instant::now();
    work()?;
    Ok(began.elapsed().as_secs_f64())
}

fn run(command: &mut Command) -> Result<()> {
    quorate_programs::output(command.stdin(Stdio::null())).map(drop)
}

/// Waits until a member returns the last key in a linearizable read.
fn await_keys(member: &Member, keys: u32) -> Result<()> {
    let key = quorate_testkit::base64(format!("/bench/{:017}", keys - 1));
    let began = Instant::now();
    loop {
        if let Ok(response) = member.try_call("kv/range", json!({"key": key})) {
            ensure!(response["kvs"][0]["version"] == "2", "the last update is missing");
            return Ok(());
        }
        ensure!(began.elapsed() < START_LIMIT, NoResponse { log_tail: member.log_tail() });
        std::thread::sleep(Duration::from_millis(5));
    }
}
