//! A member while something that it depends on hangs.

use std::net::TcpListener;

use anyhow::Result;
use quorate_testkit::Member;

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
