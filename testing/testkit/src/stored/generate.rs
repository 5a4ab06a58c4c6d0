//! Writes a sample with the programs of any build, which is also the source of the expected state.

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use quorate_programs::workspace::{has_ending, walk};
use serde_json::json;

use super::writes::{self, ctl};
use super::{
    ROOT_PASSWORD, Sample, archive, assert_same, connected_members, read_members, read_state,
    start_as_root,
};
use crate::os::{Mount, use_own_mounts};
use crate::{Member, http, run, wait_until};

/// Where a sample is written, on a file system of its own. The files of `init` contain this path.
pub const WORK_DIR: &str = "/srv";
/// A file system of this size gets segments of 4 MiB.
const DISK_MIB: u32 = 128;

/// Writes a new sample with the `quorate` and `quoratectl` in `programs`. Needs root on Linux.
/// Returns the path of its archive.
///
/// # Errors
/// If the sample exists, or a file cannot be written.
pub fn write(name: &str, programs: &Path) -> Result<PathBuf> {
    let archive = archive(name);
    ensure!(!archive.exists(), "{} exists, and a sample is never replaced", archive.display());
    let server = programs.canonicalize()?.join("quorate");
    use_own_mounts();
    let _work_dir = Mount::tmpfs(Path::new(WORK_DIR), DISK_MIB)?;
    fs::create_dir(path("sample"))?;
    write_cluster(&server)?;
    write_init_files(&server)?;

    let packed = path("sample.tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--owner=0", "--group=0", "--sort=name", "--exclude=*.spare", "-I", "gzip -9"]);
    run(tar.arg("-cf").arg(&packed).arg(".").current_dir(path("sample"))).success();
    check_with_writer(&Sample::unpack_file(&packed), &server);
    fs::copy(packed, &archive)?;
    Ok(archive)
}

fn path(name: &str) -> PathBuf {
    Path::new(WORK_DIR).join(name)
}

/// The first round ends in a checkpoint. Each later one is in the members' logs, and in the log of
/// a backup whose full copy has the earlier rounds.
fn write_cluster(server: &Path) -> Result<()> {
    let mut members = connected_members(server, Path::new(WORK_DIR));
    let mut disks = Vec::new();
    for member in &mut members {
        disks.push(Mount::tmpfs(&member.path(""), DISK_MIB)?);
        member.restart();
    }
    members.iter_mut().for_each(Member::wait_ready);
    writes::enable_auth(&members[0]);
    members[0].log_in("root", ROOT_PASSWORD);
    writes::round(&mut members[0], 1);
    force_checkpoints(&members)?;

    fs::write(path("sample/backup.key"), "this key of a sample backup is no secret\n")?;
    let key = format!("--backup-key-file={WORK_DIR}/sample/backup.key");
    let location = format!("--backup-to={WORK_DIR}/sample/encrypted-backup");
    restart_with_backup(&mut members, &[location, key]);
    writes::round(&mut members[1], 2);
    wait_for_backup(&members[2]);
    fs::write(path("sample/encrypted-state.txt"), read_state(&members[2]))?;

    restart_with_backup(&mut members, &[format!("--backup-to={WORK_DIR}/sample/backup")]);
    writes::round(&mut members[2], 3);
    end_unequally(&mut members)?;
    for member in &members {
        let copy = path("sample").join(&member.name);
        run(Command::new("cp").arg("-a").arg(member.data_dir()).arg(copy)).success();
    }
    Ok(())
}

/// Fills the log with commands that change nothing, until each member has a new checkpoint.
fn force_checkpoints(members: &[Member]) -> Result<()> {
    let filler = writes::failing_txn(&"\0".repeat(256 << 10));
    let old_checkpoints: Vec<_> = members.iter().map(checkpoints).collect::<Result<_>>()?;
    for (member, old) in members.iter().zip(old_checkpoints) {
        while checkpoints(member)?.is_subset(&old) {
            members[0].call("kv/txn", filler.clone());
        }
    }
    Ok(())
}

fn checkpoints(member: &Member) -> Result<BTreeSet<PathBuf>> {
    let files = walk(&member.data_dir())?.into_iter();
    Ok(files.filter(|file| has_ending(file, &["checkpoint"])).collect())
}

/// Makes the last member the leader, and waits for the first full copy.
fn restart_with_backup(members: &mut [Member; 3], flags: &[String]) {
    for member in &mut *members {
        member.kill();
        member.flags.retain(|flag| !flag.starts_with("--backup-"));
        member.flags.extend_from_slice(flags);
    }
    start_as_root(members);
    let transfer = json!({"targetID": members[2].header_id("member_id").to_string()});
    wait_until("a new leader", || {
        for member in &members[..2] {
            // Only the leader accepts it.
            let _ = member.try_call("maintenance/transfer-leadership", transfer.clone());
        }
        members[2].is_leader()
    });
    wait_for_backup(&members[2]);
}

fn wait_for_backup(member: &Member) {
    let complete = format!("complete up to revision {},", member.revision());
    wait_until(&complete, || ctl(member, &["backup", "status"]).text.contains(&complete));
}

/// Records the final state, and ends each member at another entry.
fn end_unequally(members: &mut [Member; 3]) -> Result<()> {
    let [first, second, leader] = members;
    first.kill();
    leader.put("/late", "acknowledged, but missing in the log of m0");
    leader.put("/last", "end");
    wait_for_backup(leader);
    ctl(leader, &["snapshot", "save", &format!("{WORK_DIR}/sample/snapshot.db")]).success();
    fs::write(path("sample/state.txt"), read_state(leader))?;
    fs::write(path("sample/members.txt"), read_members(leader))?;

    ensure!(leader.is_leader(), "the leader has changed; run this again");
    second.kill();
    let marker = "never committed";
    let body = writes::failing_txn(marker).to_string();
    let token = leader.token.as_deref().unwrap_or_default();
    let head = format!("Authorization: {token}\r\nContent-Length: {}", body.len());
    // No response will arrive.
    let mut connection = http::connect(leader.client.number)?;
    write!(connection, "POST /v3/kv/txn HTTP/1.1\r\nHost: 127.0.0.1\r\n{head}\r\n\r\n{body}")?;
    let mut grep = Command::new("grep");
    grep.args(["-rq", marker]).arg(leader.data_dir());
    wait_until("an uncommitted entry", || run(&mut grep).code == Some(0));
    drop(connection);
    leader.stop();
    Ok(())
}

fn write_init_files(server: &Path) -> Result<()> {
    if run(Command::new(server).args(["init", "--help"])).code != Some(0) {
        println!("this build has no `quorate init`");
        return Ok(());
    }
    let mut init = Command::new(server);
    init.args(["init", "--hosts=127.0.0.1,127.0.0.2,127.0.0.3"]);
    run(init.arg(format!("--backup-to={WORK_DIR}/backup")).current_dir(WORK_DIR)).success();
    fs::rename(path("cluster"), path("sample/cluster"))?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?;
    Ok(fs::write(path("sample/init-time"), now.as_secs().to_string())?)
}

/// Checks that the build itself finds the recorded state in the packed directories.
fn check_with_writer(sample: &Sample, server: &Path) {
    let mut members = sample.members(server);
    start_as_root(&mut members);
    for member in &members {
        assert_same(&read_state(member), &sample.text("state.txt"), &member.name);
    }
    members.iter_mut().for_each(Member::kill);
}
