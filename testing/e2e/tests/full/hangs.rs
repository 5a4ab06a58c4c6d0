//! A member while something that it depends on hangs.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quorate_testkit::chaos::delay_syncs;
use quorate_testkit::{Member, Signal};
use serde_json::json;

#[test]
fn a_silent_object_store_is_logged_and_blocks_neither_writes_nor_the_stop() -> Result<()> {
    let store = TcpListener::bind("127.0.0.1:0")?;
    let [mut member] = Member::group();
    member.variables.extend([
        ("AWS_ENDPOINT", format!("http://{}", store.local_addr()?)),
        ("AWS_ALLOW_HTTP", "true".into()),
        ("AWS_ACCESS_KEY_ID", "id".into()),
        ("AWS_SECRET_ACCESS_KEY", "key".into()),
    ]);
    member.start(&["--backup-to=s3://bucket/path"]);
    member.wait_ready();
    member.process().wait_for_log("the backup hangs");
    member.put("key", "value");
    let log = member.stop().success();
    assert!(
        log.contains("before the last writes are backed up"),
        "{log}"
    );
    Ok(())
}

/// SHUTDOWN-1
#[test]
fn a_shutdown_with_a_hung_disk_times_out_and_loses_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = member_with_hung_sync(dir.path())?;
    let output = member.stop();
    assert_eq!(output.code, Some(1), "{}", output.text);
    assert!(output.text.contains("the shutdown timed out"));

    std::fs::remove_file(member.path("stall"))?;
    member.restart();
    member.wait_ready();
    assert_eq!(member.get("key").as_deref(), Some("value"));
    Ok(())
}

#[test]
fn a_second_signal_ends_a_hung_shutdown() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = member_with_hung_sync(dir.path())?;
    member.signal(Signal::TERM);
    member.process().wait_for_log("received SIGTERM: stopping");
    let output = member.stop();
    assert_eq!(output.code, Some(1), "{}", output.text);
    assert!(output.text.contains("received SIGTERM while stopping"));
    Ok(())
}

/// Starts a member that acknowledges one put, and hangs in the sync of the next one.
fn member_with_hung_sync(library_dir: &Path) -> Result<Member> {
    let [mut member] = Member::group();
    delay_syncs(library_dir, &mut member, Duration::ZERO)?;
    member.start(&[]);
    member.wait_ready();
    member.put("key", "value");
    std::fs::write(member.path("stall"), "")?;
    assert!(member.try_call("kv/put", json!({"key": "YQ=="})).is_err());
    Ok(member)
}
