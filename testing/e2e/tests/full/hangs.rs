//! A member while something that it depends on hangs.

use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use quorate_testkit::chaos::delay_syncs;
use quorate_testkit::{Member, Signal, http, program, run, start_all, wait_until};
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
    member.process().wait_for_log("backup is stalled");
    member.put("key", "value");
    let log = member.stop().success();
    assert!(log.contains("the latest writes are not backed up"), "{log}");
    Ok(())
}

/// SHUTDOWN-1
#[test]
fn a_shutdown_with_a_hung_disk_times_out_and_loses_nothing() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut member = member_with_hung_sync(dir.path())?;
    let output = member.stop();
    assert_eq!(output.code, Some(1), "{}", output.text);
    assert!(output.text.contains("shutdown timed out"));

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
    // Signals right after the first one count as its duplicates.
    wait_until("the exit", || {
        member.signal(Signal::TERM);
        !member.process().is_running()
    });
    let output = member.process().wait();
    assert_eq!(output.code, Some(1), "{}", output.text);
    assert!(output.text.contains("received SIGTERM while stopping"));
    Ok(())
}

/// RAFT-5, LAG-1
#[test]
fn a_follower_with_a_hung_disk_serves_is_reported_and_then_sends_its_clients_elsewhere()
-> Result<()> {
    let (dir, mut members) = (tempfile::tempdir()?, Member::group::<3>());
    for member in &mut members {
        delay_syncs(dir.path(), member, Duration::ZERO)?;
    }
    let mut members = start_all(members, &[]);
    members[0].put("key", "value");
    members.sort_by_cached_key(Member::is_leader);
    let [hung, _, leader] = &mut members;
    std::fs::write(hung.path("stall"), "")?;
    hung.put("key", "before the sync");
    let port = hung.client.number;
    let is_ready = || http::is_ready(port);
    wait_until("an unready member", || !is_ready());
    hung.process().wait_for_log("disk sync stalled");
    let finding = format!("writing the log on {}", hung.name);
    wait_until("a finding", || leader.ctl(&["doctor"]).text.contains(&finding));

    let create = json!({"create_request": {"key": "YQ=="}}).to_string();
    let mut watch = hung.stream("watch", &create)?;
    assert_eq!(watch.message().expect("a response")["result"]["created"], true);
    let lock = |id: u8| {
        leader.call("lease/grant", json!({"ID": id, "TTL": 600}));
        json!({"name": "bG9jaw==", "lease": id})
    };
    leader.call("lock/lock", lock(1));
    let waiter = {
        let (port, body) = (hung.client.number, lock(2).to_string());
        std::thread::spawn(move || http::post(port, "/v3/lock/lock", body.as_bytes()))
    };
    let queue = json!({"key": "bG9jay8=", "range_end": "bG9jazA="});
    let queue_len = || leader.call("kv/range", queue.clone())["count"].clone();
    wait_until("a waiter", || queue_len() == "2");
    let value = "v".repeat(1_000_000);
    for _ in 0..80 {
        leader.put("key", &value);
    }
    assert!(watch.text().contains("use another endpoint"));
    let response = waiter.join().expect("no panic")?;
    assert!(response.body.contains("use another endpoint"), "{response:?}");
    wait_until("a queue without the waiter", || queue_len() == "1");
    let renewal = hung.try_call("lease/keepalive", json!({"ID": 1}));
    assert!(format!("{renewal:?}").contains("use another endpoint"), "{renewal:?}");
    for (path, request) in [
        ("kv/put", json!({"key": "YQ=="})),
        ("lock/lock", json!({"name": "bG9jaw==", "lease": 2})),
        ("auth/role/add", json!({"name": "role"})),
    ] {
        let refusal = hung.try_call(path, request).expect_err(path);
        assert!(refusal.contains("there is no connection available"), "{refusal}");
    }
    let endpoints = format!("--endpoints=127.0.0.1:{port},127.0.0.1:{}", leader.client.number);
    // A login comes first, although authentication is disabled.
    for user in [None, Some("--user=name:password")] {
        let mut put = program("quoratectl");
        run(put.args(user).args([&endpoints, "put", "other", "value"])).success();
    }

    std::fs::remove_file(hung.path("stall"))?;
    wait_until("a ready member", is_ready);
    assert_eq!((hung.get("a"), hung.get("key")), (None, Some(value)));
    Ok(())
}

#[test]
fn a_request_that_requires_a_leader_is_refused_only_after_the_time_for_an_election() -> Result<()> {
    let mut members = start_all(Member::group::<3>(), &["--election-timeout=4000"]);
    members[0].put("key", "value");
    members.sort_by_cached_key(Member::is_leader);
    let [survivor, follower, leader] = &mut members;
    let killed = std::time::Instant::now();
    follower.kill();
    leader.kill();
    wait_until("the loss of the leader", || survivor.metric("etcd_server_has_leader") == Some(0.0));
    let body = br#"{"key": "YQ==", "serializable": true}"#;
    let head = format!(
        "POST /v3/kv/range HTTP/1.1\r\nGrpc-Metadata-hasleader: true\r\nContent-Length: {}",
        body.len()
    );
    let read = || http::request(survivor.client.number, &head, body);
    // On a slow machine, the time for an election may be over already.
    assert!(read()?.status == 200 || killed.elapsed() > Duration::from_secs(7));
    wait_until("a refusal", || read().is_ok_and(|response| response.body.contains("no leader")));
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
