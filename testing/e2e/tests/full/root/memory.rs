//! A member under a memory limit that the kernel enforces.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::thread;

use anyhow::Result;
use quorate_proto::etcdserverpb::range_request::SortTarget;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use quorate_testkit::os::{MemoryLimit, raise_open_files_limit};
use quorate_testkit::{Member, base64, grpc, http, start_all, wait_until};
use serde_json::json;
use tokio::task::JoinSet;

const LIMIT_MIB: u64 = 96;

fn start(limit: &MemoryLimit) -> Member {
    let [mut member] = Member::group();
    member.wrapper = limit.wrapper();
    let [member] = start_all([member], &[]);
    member
}

fn three_limits() -> [MemoryLimit; 3] {
    [(); 3].map(|()| MemoryLimit::new(LIMIT_MIB).expect("a control group"))
}

fn start_three(limits: &[MemoryLimit; 3]) -> [Member; 3] {
    let mut members = Member::group();
    for (member, limit) in members.iter_mut().zip(limits) {
        member.wrapper = limit.wrapper();
    }
    start_all(members, &[])
}

/// APPLY-2: the responses together have three times the limit.
#[test]
fn transactions_with_long_responses_stay_within_the_limit_also_in_a_replay() -> Result<()> {
    let limits = three_limits();
    let mut members = start_three(&limits);
    let value = "v".repeat(100 << 10);
    (0..30).for_each(|number| _ = members[0].put(&format!("k{number}"), &value));
    let range = grpc::range_between("k", "l");
    let txn = grpc::txn([Op::RequestPut(grpc::put("a", "b")), Op::RequestRange(range)]);
    let results = grpc::runtime()?.block_on(async {
        let (kv, mut calls) = (grpc::kv(members[0].client.number)?, JoinSet::new());
        for _ in 0..LIMIT_MIB {
            let (mut kv, txn) = (kv.clone(), txn.clone());
            calls.spawn(async move { kv.txn(txn).await.map(drop) });
        }
        anyhow::Ok(calls.join_all().await)
    })?;
    // The pool has room for four such responses. The others may have waited for too long.
    assert!(results.iter().flatten().count() >= 4, "{results:?}");
    members.iter_mut().for_each(Member::wait_ready);
    members.iter_mut().for_each(Member::restart);
    members.iter_mut().for_each(Member::wait_ready);
    Ok(())
}

/// The values do not fit into the page cache, so the member reads them from the disk.
#[test]
fn large_reads_and_deletions_stay_within_the_limit() -> Result<()> {
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let (member, count) = (start(&limit), 3 * LIMIT_MIB / 2);
    let (runtime, port) = (grpc::runtime()?, member.client.number);
    let kv = runtime.block_on(async { grpc::kv(port) })?;
    for number in 0..count {
        let put = grpc::put(format!("k{number}"), vec![number as u8; 1 << 20]);
        runtime.block_on(kv.clone().put(put))?;
    }
    thread::scope(|scope| {
        for target in [SortTarget::Key, SortTarget::Key, SortTarget::Value] {
            let range =
                RangeRequest { sort_target: target.into(), ..grpc::range_between("k", "l") };
            let read = async move { anyhow::Ok(grpc::kv(port)?.range(range).await?) };
            let runtime = &runtime;
            scope.spawn(move || {
                let response = runtime.block_on(read).expect("all values");
                assert_eq!(response.into_inner().kvs.len() as u64, count);
            });
        }
    });
    let delete = DeleteRangeRequest { prev_kv: true, ..grpc::delete_between("k", "l") };
    let refusal = runtime.block_on(kv.clone().delete_range(delete));
    let refusal = refusal.expect_err("the response is too long");
    assert!(refusal.message().contains("fewer keys"), "{refusal}");
    member.put("key", "value");
    Ok(())
}

#[test]
fn a_leader_stays_within_the_limit_while_a_follower_catches_up() -> Result<()> {
    let limits = three_limits();
    let mut members = start_three(&limits);
    members.sort_by_cached_key(Member::is_leader);
    let [follower, _, leader] = &mut members;
    follower.stop();
    let value = "v".repeat(1 << 20);
    (0..5 * LIMIT_MIB / 4).for_each(|_| _ = leader.put("key", &value));
    follower.restart();
    follower.wait_ready();
    assert!(follower.get("key") == Some(value));
    assert!(members.iter_mut().all(|one| one.process().is_running()));
    Ok(())
}

/// Replaces the keys with `count` new ones of `bytes` bytes, until twice the limit is written.
fn replace_keys(member: &Member, count: u64, bytes: u64) -> Result<()> {
    let (runtime, port) = (grpc::runtime()?, member.client.number);
    let mut kv = runtime.block_on(async { grpc::kv(port) })?;
    let padding = "k".repeat(bytes as usize);
    for round in 1..2 * (LIMIT_MIB << 20) / (count * bytes) {
        let delete = grpc::delete_between("0", format!("{round:05}"));
        let put = |key| Op::RequestPut(grpc::put(format!("{round:05}/{key}{padding}"), "v"));
        let ops = (0..count).map(put).chain([Op::RequestDeleteRange(delete)]);
        runtime.block_on(kv.txn(grpc::txn(ops)))?;
    }
    Ok(())
}

#[test]
fn a_transaction_that_only_reads_may_use_the_free_memory() -> Result<()> {
    let limit = MemoryLimit::new(384)?;
    let member = start(&limit);
    member.put("key", &"v".repeat(1 << 20));
    member.put("long", &"v".repeat(1 << 20));
    let read = |mib| grpc::txn(vec![Op::RequestRange(grpc::range_between("k", "l")); mib]);
    grpc::runtime()?.block_on(async {
        let kv = grpc::kv(member.client.number)?.max_decoding_message_size(usize::MAX);
        assert_eq!(kv.clone().txn(read(52)).await?.into_inner().responses.len(), 52);
        let too_large = grpc::txn(vec![Op::RequestRange(grpc::range_between("k", "m")); 100]);
        let refusal = kv.clone().txn(too_large).await.expect_err("it can never fit");
        assert!(refusal.message().contains("raise the member's memory limit"), "{refusal}");
        // Together, they would take three times the limit.
        let mut calls = JoinSet::new();
        for _ in 0..20 {
            let mut kv = grpc::kv(member.client.number)?.max_decoding_message_size(usize::MAX);
            let txn = read(60);
            calls.spawn(async move { kv.txn(txn).await.is_ok() });
        }
        calls.join_all().await;
        anyhow::Ok(())
    })?;
    member.put("key", "it has survived");
    Ok(())
}

/// A pod can be resized in place.
#[test]
fn writes_resume_when_the_limit_of_a_running_member_is_raised() -> Result<()> {
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let member = start(&limit);
    let put =
        |number: u64| member.try_call("kv/put", json!({"key": base64(format!("{number:060000}"))}));
    let error = (0..2 * (LIMIT_MIB << 20) / 60_000).find_map(|number| put(number).err());
    assert!(error.is_some_and(|error| error.contains("space exceeded")));
    limit.resize(4 * LIMIT_MIB)?;
    wait_until("a write after the resize", || put(0).is_ok());
    Ok(())
}

/// DRIVER-5
#[test]
fn a_history_of_very_long_keys_stays_within_the_limit() -> Result<()> {
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    replace_keys(&start(&limit), 1, 500_000)
}

/// MAINTENANCE-7
#[test]
fn a_small_member_catches_up_with_members_that_have_more_memory() -> Result<()> {
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let mut members: [Member; 3] = Member::group();
    members[0].wrapper = limit.wrapper();
    let [mut small, large, _other] = start_all(members, &[]);
    // It tells the others its limit at a tick, and the shortest lease lasts for many ticks.
    let lease = large.call("lease/grant", json!({"TTL": 1}));
    large.call("kv/put", json!({"key": base64("timer"), "lease": lease["ID"]}));
    wait_until("the end of the lease", || small.get("timer").is_none());
    small.stop();
    replace_keys(&large, 100, 2_000)?;
    small.restart();
    small.wait_ready();
    assert_eq!(small.revision(), large.revision());
    Ok(())
}

#[test]
fn unfinished_requests_stay_within_the_limit() -> Result<()> {
    raise_open_files_limit()?;
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let member = start(&limit);
    let head = format!("GET /version HTTP/1.1\r\nX-Long: {}", "a".repeat(60_000));
    let mut connections = Vec::new();
    // Their heads alone would take twice the limit.
    for _ in 0..2 * (LIMIT_MIB << 20) / 60_000 {
        let mut connection = http::connect(member.client.number)?;
        // The member may have closed it for a newer one.
        let _ = connection.write_all(head.as_bytes());
        connections.push(connection);
    }
    member.put("key", "value");
    Ok(())
}

/// Whether `text` arrives before the connection ends.
fn receives(connection: &mut TcpStream, text: &str) -> bool {
    let (mut received, mut buffer) = (String::new(), [0; 1_024]);
    while !received.contains(text) {
        let Ok(len @ 1..) = connection.read(&mut buffer) else { return false };
        received += &String::from_utf8_lossy(&buffer[..len]);
    }
    true
}

/// Opens a watch of the JSON gateway on a new connection.
fn watch(member: &Member) -> Result<TcpStream> {
    let body = json!({"create_request": {"key": base64("key")}}).to_string();
    let head =
        format!("POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}", body.len());
    let mut connection = http::connect(member.client.number)?;
    connection.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    assert!(receives(&mut connection, "created"), "a new client is served");
    Ok(connection)
}

/// PRESSURE-1, EVICTION-4: the watchers would take three times the limit.
#[test]
fn watchers_use_the_free_memory_and_established_ones_survive_the_excess() -> Result<()> {
    raise_open_files_limit()?;
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let member = start(&limit);
    let established: Result<Vec<_>> = (0..1_200).map(|_| watch(&member)).collect();
    assert_eq!(member.metric("quorate_client_connections_evicted_total"), Some(0.0));
    let _excess = (0..10_000).map(|_| watch(&member)).collect::<Result<Vec<_>>>()?;
    member.put("key", "changed");
    assert!(established?.iter_mut().all(|watcher| receives(watcher, &base64("changed"))));
    let report = member.ctl(&["doctor"]).text;
    assert!(report.contains("connections for lack of memory"), "{report}");
    Ok(())
}

/// Only the pool limits the streams of a connection, and the watches of a stream.
#[test]
fn floods_of_streams_and_watches_do_not_affect_other_connections() -> Result<()> {
    let limit = MemoryLimit::new(LIMIT_MIB)?;
    let member = start(&limit);
    let mut bystander = watch(&member)?;
    let create = json!({"create_request": {"key": base64("other")}}).to_string();
    let watches = format!(
        "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 999999999\r\n\r\n{}",
        create.repeat(300_000)
    );
    // POST, http, and literal values of `:path` and `content-type`.
    let head = b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
    let mut streams =
        [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &grpc::frame(4, 0, 0, &[])].concat();
    streams.extend((0..200_000).flat_map(|number| grpc::frame(1, 4, 2 * number + 1, head)));
    for flood in [&streams, watches.as_bytes(), &streams, watches.as_bytes()] {
        let mut connection = http::connect(member.client.number)?;
        let mut reader = connection.try_clone()?;
        thread::scope(|scope| {
            scope.spawn(move || std::io::copy(&mut reader, &mut std::io::sink()));
            // The member may close the connection before the end.
            let _ = connection.write_all(flood);
            let _ = connection.shutdown(Shutdown::Both);
        });
        assert!(http::is_healthy(member.client.number));
    }
    member.put("key", "changed");
    assert!(receives(&mut bystander, &base64("changed")));
    Ok(())
}
