//! Data directories that a server must refuse without changing them.

use std::fs;
use std::path::Path;

use anyhow::Result;
use crc_fast::crc32_iscsi;
use quorate_testkit::{Member, cluster, run, scratch};

/// Starts a server in `data`. It must exit with code 1, and state the error once, in its last line.
#[track_caller]
fn assert_refused(data: &Path, error: &str) {
    let [member] = Member::group();
    let flag = format!("--data-dir={}", data.display());
    run(&mut member.command(&[&flag])).assert_refusal(error);
}

/// Returns a member that has stored a key, and was killed.
fn used() -> Member {
    let [mut member] = cluster(&[]);
    member.put("key", "value");
    member.kill();
    member
}

#[test]
fn the_directory_of_a_running_server_is_refused() {
    let [holder] = cluster(&[]);
    assert_refused(&holder.data_dir(), "is in use by another process");
}

#[test]
fn a_file_is_refused() -> Result<()> {
    let dir = scratch();
    let file = dir.path().join("file");
    fs::write(&file, "not a directory")?;
    assert_refused(&file, "File exists");
    assert_eq!(fs::read(&file)?, b"not a directory");
    Ok(())
}

#[test]
fn a_directory_of_etcd_is_refused() -> Result<()> {
    let dir = scratch();
    fs::create_dir_all(dir.path().join("member/wal"))?;
    assert_refused(dir.path(), "is an etcd data directory");
    assert_eq!(fs::read_dir(&dir)?.count(), 1, "something was written to it");
    Ok(())
}

#[test]
fn a_directory_of_a_newer_format_is_refused() -> Result<()> {
    let member = used();
    let path = member.data_dir().join("identity");
    let mut bytes = fs::read(&path)?;
    bytes[8..12].copy_from_slice(&99_u32.to_le_bytes());
    let end = bytes.len() - 4;
    let crc = crc32_iscsi(&bytes[..end]).to_le_bytes();
    bytes[end..].copy_from_slice(&crc);
    fs::write(&path, &bytes)?;
    assert_refused(&member.data_dir(), "identity has format version 99");
    assert_eq!(fs::read(&path)?, bytes, "the identity was changed");
    Ok(())
}

#[test]
fn a_directory_without_identity_is_refused() -> Result<()> {
    let member = used();
    fs::remove_file(member.data_dir().join("identity"))?;
    assert_refused(&member.data_dir(), "the file is missing, but there is a");
    Ok(())
}

#[test]
fn a_name_that_is_too_long_is_refused() {
    assert_refused(&scratch().path().join("n".repeat(300)), "name too long");
}

#[test]
fn a_directory_that_cannot_be_created_is_refused() {
    // Not even root can create these.
    let parent = if cfg!(target_os = "linux") { "/proc" } else { "/dev" };
    let data = Path::new(parent).join("quorate/data");
    assert_refused(&data, "cannot create the data directory");
}
