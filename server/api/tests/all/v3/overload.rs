//! P8: the limits of the requests that wait for the driver.

use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_node::{Node, Unavailable, Waiting};
use quorate_store::command::{Blob, Op, Put, Range, Txn};
use quorate_store::{KeyRange, Operation, Requester};

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{TxnResponse, WatchCreateRequest, request_op};
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest, lock_client::LockClient};
use quorate_testkit::{grpc, wait_until};
use tokio::task::JoinSet;
use tonic::{Code, Status};

use quorate_embedded::{Member, block_on};

fn put(value_bytes: usize) -> Operation {
    Operation::Put(Put {
        key: "key".into(),
        value: Blob::new(vec![0; value_bytes].into()),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    })
}

/// Proposes a command `count` times while the driver, which runs on this thread, has no turn.
/// Returns how many were in flight and in line, and how many were applied in the end.
async fn flood(node: &Node, operation: &Operation, count: usize) -> (Waiting, usize) {
    let mut pending = Vec::new();
    for _ in 0..count {
        let mut write = Box::pin(node.proposer().propose(&Requester::Member, operation.clone()));
        match (&mut write).now_or_never() {
            Some(result) => assert_eq!(result, Err(Unavailable::TooManyRequests)),
            None => pending.push(write),
        }
    }
    let waiting = node.proposer().waiting();
    let outcomes =
        join_all(pending).await.into_iter().map(|result| result.expect("a write").revision);
    let revisions: Vec<_> = outcomes.collect();
    assert!(revisions.is_sorted(), "ADMISSION-7: a write has overtaken another one");
    (waiting, revisions.len())
}

/// ADMISSION-7
#[test]
fn writes_beyond_those_in_flight_wait_and_only_those_without_memory_are_refused() {
    block_on(async {
        let member = Member::start_with(|config| {
            config.member.memory_limit_bytes = Some(256 << 20);
            // So that no write times out on a slow machine.
            config.member.election_timeout = Duration::from_secs(50);
        });
        let member = member.await;
        // One segment or a 16th of the memory is in flight, and a quarter in line.
        let floods = [(put(1 << 20), 6_400, 4, 63), (Operation::Tick, 200_000, 8_192, 30_000)];
        for (operation, count, in_flight, min_in_line) in floods {
            let (waiting, applied) = flood(&member.node, &operation, count).await;
            assert_eq!(waiting.requests, in_flight);
            assert_eq!(waiting.throttled_writes as usize, applied - in_flight);
            assert!(waiting.throttled_bytes <= 64 << 20, "{waiting:?}");
            assert!(applied >= in_flight + min_in_line, "{applied} were applied");
            assert_eq!(member.node.proposer().waiting().throttled_bytes, 0);
        }
        member.stop().await;
    });
}

#[test]
fn transaction_with_a_response_of_gigabytes_is_refused_before_the_log() {
    block_on(async {
        let member = Member::start().await;
        let propose = |operation| member.node.proposer().propose(&Requester::Member, operation);
        propose(put(1 << 20)).await.expect("a put");
        let txn = Txn {
            success: vec![Op::Range(Range::all(KeyRange::point("key".into()))); 25_600],
            ..Txn::default()
        };
        let result = propose(Operation::Txn(Box::new(txn))).await;
        assert_eq!(result, Err(Unavailable::ResponseTooLong(256 << 20)));
        member.stop().await;
    });
}

/// WATCHER-3: the events have more bytes than the whole pool.
#[test]
fn a_revision_that_does_not_fit_arrives_in_fragments_or_ends_the_watch_with_its_number() {
    block_on(async {
        const KEYS: usize = 40;
        let member = Member::start_with(|config| config.member.memory_limit_bytes = Some(64 << 20));
        let member = member.await;
        let mut kv = KvClient::new(member.channel().await);
        for key in 0..KEYS {
            kv.put(grpc::put(format!("k{key}"), vec![b'v'; 1 << 20])).await.expect("a put");
        }
        let deleted = kv.delete_range(grpc::delete_between("k", "l")).await.expect("a deletion");
        let start_revision = deleted.into_inner().header.expect("a header").revision;
        let open = async |fragment| {
            let watcher = grpc::watcher_between("k", "l");
            let watcher = WatchCreateRequest { start_revision, fragment, prev_kv: true, ..watcher };
            let responses = grpc::open_watch(member.client.address.port(), watcher, false).await;
            responses.expect("a stream")
        };

        let mut fragments = open(true).await;
        let mut count = 0;
        while count < KEYS {
            let response = fragments.message().await.expect("no error").expect("a response");
            count += response.events.len();
            assert_eq!(response.fragment, !response.created && count < KEYS);
        }

        let mut whole = open(false).await;
        let status = loop {
            match whole.message().await {
                Ok(response) => assert!(response.expect("a status").events.is_empty()),
                Err(status) => break status,
            }
        };
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(status.message().contains(&format!("revision {start_revision}")), "{status}");
        member.stop().await;
    });
}

/// Sends a txn that reads a key `reads` times and writes `done`. It is proposed while the key is
/// missing, and applied after a put of 1 MiB: the driver runs on this thread, which is blocked.
async fn read_after_growth(member: &Member, reads: usize) -> Result<TxnResponse, Status> {
    let key = format!("key{reads}");
    let read = request_op::Request::RequestRange(grpc::range(key.clone()));
    let write = request_op::Request::RequestPut(grpc::put("done", reads.to_string()));
    let txn = grpc::txn(vec![read; reads].into_iter().chain([write]));
    let runtime =
        tokio::runtime::Builder::new_multi_thread().enable_all().build().expect("a runtime");
    let port = member.client.address.port();
    let connected = runtime.spawn(async move {
        let mut kv = grpc::kv(port).expect("a client").max_decoding_message_size(usize::MAX);
        kv.range(grpc::range("done")).await.expect("a connection");
        kv
    });
    let mut kv = connected.await.expect("no panic");
    let waiting = || member.node.proposer().waiting().requests;
    let earlier = waiting();
    let mut other = kv.clone();
    runtime.spawn(async move { other.put(grpc::put(key, vec![0; 1 << 20])).await });
    wait_until("the put", || waiting() > earlier);
    let response = runtime.spawn(async move { kv.txn(txn).await });
    wait_until("the txn", || waiting() > earlier + 1);
    let response = response.await.expect("no panic");
    runtime.shutdown_background();
    Ok(response?.into_inner())
}

/// REPLY-1: the write takes effect even if its reply is dropped.
#[test]
fn a_reply_that_an_earlier_write_has_made_longer_is_sent_only_if_it_fits() {
    block_on(async {
        let member = Member::start_with(|config| {
            config.member.memory_limit_bytes = Some(128 << 20);
            // So that no write times out on a slow machine.
            config.member.election_timeout = Duration::from_secs(50);
        });
        let member = member.await;
        let response = read_after_growth(&member, 2).await.expect("it fits");
        assert!(prost::Message::encoded_len(&response) > 2 << 20);
        let status = read_after_growth(&member, 127).await.expect_err("it does not fit");
        assert_eq!(status.code(), Code::Unknown);
        assert!(status.message().contains("was applied"), "{status}");
        let done = KvClient::new(member.channel().await).range(grpc::range("done")).await;
        assert_eq!(done.expect("a range").into_inner().kvs[0].value, "127");
        member.stop().await;
    });
}

/// MEMORY-4: the locks would fill the pool, and wait for as long as their client likes.
#[test]
fn waiting_locks_leave_memory_for_the_work_of_others() {
    block_on(async {
        const LOCKS: usize = 100;
        let member =
            Member::start_with(|config| config.member.memory_limit_bytes = Some(128 << 20));
        let member = member.await;
        let mut locks = LockClient::new(member.channel().await);
        let request = LockRequest { name: vec![b'n'; 100_000].into(), lease: 0 };
        locks.lock(request.clone()).await.expect("the lock is free");
        let mut kv = KvClient::new(member.channel().await);
        let mut waiting = JoinSet::new();
        for _ in 0..LOCKS {
            let mut locks = locks.clone();
            let request = request.clone();
            waiting.spawn(async move { locks.lock(request).await });
        }
        let refusal = waiting.join_next().await.expect("a call").expect("no panic");
        assert_eq!(refusal.expect_err("the lock is held").code(), Code::ResourceExhausted);
        // The other locks may still be arriving.
        let mut attempts = 0..5;
        while kv.put(grpc::put("key", vec![0; 1 << 20])).await.is_err() {
            attempts.next().expect("there is memory for a put");
        }
        drop(waiting);
        member.stop().await;
    });
}

/// A waiter reserves its memory before it creates a lease or a key (WAITER-1).
#[test]
fn waiters_beyond_the_pool_are_refused_and_the_others_get_the_lock_in_order() {
    block_on(async {
        const BATCH: usize = 10;
        let member = Member::start_with(|config| {
            config.member.memory_limit_bytes = Some(24 << 20);
            config.member.max_request_bytes = 256 << 10;
            // So that no write times out on a slow machine.
            config.member.election_timeout = Duration::from_secs(50);
        });
        let member = member.await;
        let channel = member.channel().await;
        let mut locks = LockClient::new(channel.clone());
        let request = LockRequest { name: "l".into(), lease: 0 };
        let mut holder = locks.lock(request.clone()).await.expect("it is free").into_inner().key;
        let mut kv = KvClient::new(member.channel().await);
        let mut calls = JoinSet::new();
        let mut queue = Vec::new();
        let mut reads = 0;
        let mut refusals = 0;
        while refusals < 2 * BATCH {
            assert!(calls.len() < 400, "the pool has no room for so many");
            for _ in 0..BATCH {
                let mut locks = locks.clone();
                let request = request.clone();
                calls.spawn(async move { locks.lock(request).await });
            }
            while queue.len() != 1 + calls.len() {
                let keys = kv.range(grpc::range_between("l/", "l0")).await;
                queue = keys.expect("a range").into_inner().kvs;
                reads += 1;
                while let Some(call) = calls.try_join_next() {
                    let status = call.expect("no panic").expect_err("the lock is held");
                    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
                    assert!(status.message().contains("waits for a lock"), "{status}");
                    refusals += 1;
                }
            }
        }
        assert!(calls.len() >= 100, "only {} calls wait", calls.len());
        let leases = member.node.reader().view(|store| store.leases().len()).await;
        assert_eq!(leases, queue.len(), "a refused call creates no lease");
        // Only the first waiters have read the whole queue.
        let scans = member.node.metrics().ranges.get() - reads;
        assert!(scans < 50, "{scans} scans");
        let other_lock = LockRequest { name: "other".into(), lease: 0 };
        locks.lock(other_lock).await.expect("there is memory for a lock that is free");

        queue.sort_by_key(|waiter| waiter.create_revision);
        for waiter in &queue[1..60] {
            locks.unlock(UnlockRequest { key: holder }).await.expect("there is memory to unlock");
            let call = calls.join_next().await.expect("a call").expect("no panic");
            holder = call.expect("the lock").into_inner().key;
            assert_eq!(holder, waiter.key);
        }
        drop(calls);
        member.stop().await;
    });
}

#[test]
fn streams_that_fill_the_pool_do_not_stop_short_calls_on_their_connection() {
    block_on(async {
        let member = Member::start_with(|config| config.member.memory_limit_bytes = Some(32 << 20));
        let member = member.await;
        let (mut sender, _ended) = super::http2::connect(&member).await;
        let watch = |_| grpc::start(&mut sender, "/etcdserverpb.Watch/Watch", "");
        let mut streams: Vec<_> = (0..5_000).map(watch).collect();
        let refusal = streams.pop().expect("a stream").0.await.expect_err("the pool is full");
        assert_eq!(refusal.reason(), Some(h2::Reason::REFUSED_STREAM));
        let (response, mut body) = grpc::start(&mut sender, "/etcdserverpb.KV/Put", "");
        body.send_data(grpc::encode(&grpc::put("key", "value")), true).expect("open");
        assert_eq!(grpc::status(response).await.expect("a response").0, 0);
        drop((streams, sender));
        member.stop().await;
    });
}
