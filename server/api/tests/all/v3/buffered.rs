//! Responses to clients that do not read are limited, and arrive once they read.

use std::fs::File;
use std::path::Path;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use axum::http::Request;
use bytes::Bytes;
use h2::RecvStream;
use h2::client::{Builder, ResponseFuture, SendRequest};
use prost::Message;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{RangeResponse, WatchCreateRequest, request_op};
use quorate_testkit::grpc;
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tonic::transport::Channel;

use quorate_embedded::{Member, block_on};

const VALUE_BYTES: usize = 1_000_000;
const CALLS: usize = 40;

/// A connection with a window of 1 GiB, but only 4 kB per stream until `widen` gets a new size.
async fn connect_narrow(member: &Member) -> (SendRequest<Bytes>, oneshot::Sender<u32>) {
    let address = member.url.trim_start_matches("http://");
    let socket = TcpStream::connect(address).await.expect("it listens");
    let (sender, connection) = Builder::new()
        .initial_window_size(4_096)
        .initial_connection_window_size(1 << 30)
        .handshake(socket)
        .await
        .expect("HTTP/2");
    let (widen, widened) = oneshot::channel();
    tokio::spawn(async move {
        let (mut connection, mut widened) = (pin!(connection), pin!(widened));
        let mut is_narrow = true;
        std::future::poll_fn(|context| {
            if is_narrow && let Poll::Ready(bytes) = widened.as_mut().poll(context) {
                is_narrow = false;
                let set = connection.set_initial_window_size(bytes.unwrap_or(2 << 20));
                set.expect("no other change is under way");
            }
            connection.as_mut().poll(context)
        })
        .await
    });
    (sender, widen)
}

async fn put(client: &mut KvClient<Channel>, key: &str, len: usize) {
    client.put(grpc::put(key, vec![b'v'; len])).await.expect("a put");
}

const OUTPUT_METRIC: &str = "quorate_memory_reserved_bytes{purpose=\"output\"} ";
const WAITING_METRIC: &str = "quorate_memory_waiting_requests ";

/// The memory of the responses that clients have not read, in bytes, from the metrics.
async fn buffered(member: &Member) -> usize {
    metric(member, OUTPUT_METRIC).await
}

async fn metric(member: &Member, prefix: &str) -> usize {
    let (mut sender, _ended) = super::http2::connect(member).await;
    let request = Request::get("http://localhost/metrics").body(());
    let (response, _) = sender.send_request(request.expect("a request"), true).expect("open");
    let text = grpc::read_body(response.await.expect("an answer").into_body()).await;
    let text = String::from_utf8(text).expect("text");
    let mut lines = text.lines();
    let value = lines.find_map(|line| line.strip_prefix(prefix));
    value.expect("the metric").parse().expect("a number")
}

/// CALLS-1
#[test]
fn unread_responses_delay_calls_but_not_watches() {
    block_on(async {
        let member = Member::start().await;
        let mut other = KvClient::new(member.channel().await);
        put(&mut other, "large", VALUE_BYTES).await;
        let (mut sender, widen) = connect_narrow(&member).await;
        let creation = grpc::encode(&grpc::watch(grpc::watcher("watched")));
        let (response, mut requests) = grpc::start(&mut sender, "/etcdserverpb.Watch/Watch", "");
        requests.send_data(creation, false).expect("open");
        let mut events = response.await.expect("an answer").into_body();
        events.data().await.expect("created").expect("created");

        let range = grpc::range("large");
        let mut responses: Vec<_> =
            (0..CALLS).map(|_| send(&mut sender, "Range", &range)).collect();
        // One write sent all requests, so all have arrived when the first is answered.
        let mut begun = Vec::new();
        for response in responses.drain(..4) {
            begun.push(response.await.expect("an answer").into_body());
        }
        put(&mut other, "watched", 1).await;
        events.data().await.expect("an event").expect("an event");
        let bytes = buffered(&member).await;
        assert!((3 * VALUE_BYTES..7 * VALUE_BYTES).contains(&bytes), "{bytes}");

        widen.send(2 << 20).expect("it is connected");
        for response in responses {
            begun.push(response.await.expect("an answer").into_body());
        }
        for body in begun {
            let message = grpc::read_body(body).await;
            let response = RangeResponse::decode(&message[5..]).expect("an answer");
            assert_eq!(response.kvs[0].value.len(), VALUE_BYTES);
        }
        while buffered(&member).await >= VALUE_BYTES {
            tokio::task::yield_now().await;
        }
        member.stop().await;
    });
}

fn send(sender: &mut SendRequest<Bytes>, method: &str, message: &impl Message) -> ResponseFuture {
    let (response, mut body) = grpc::start(sender, &format!("/etcdserverpb.KV/{method}"), "");
    body.send_data(grpc::encode(message), true).expect("open");
    response
}

async fn receive(response: ResponseFuture) -> Vec<u8> {
    let body = async { grpc::read_body(response.await.expect("a response").into_body()).await };
    let body = timeout(Duration::from_secs(60), body).await;
    body.expect("the call is not blocked")
}

/// Starts `calls` reads of all keys and ignores their responses. Short calls must be answered
/// meanwhile, and then the reads must be complete.
fn check_unread(method: &str, calls: usize, (keys, value_bytes): (usize, usize)) {
    block_on(async {
        let member = Member::start().await;
        let mut other = KvClient::new(member.channel().await);
        for number in 0..keys {
            put(&mut other, &format!("k{number}"), value_bytes).await;
        }
        let range = grpc::range_between("k", "l");
        let txn = grpc::txn([request_op::Request::RequestRange(range.clone())]);
        let (mut sender, widen) = connect_narrow(&member).await;
        let start = |_| match method {
            "Txn" => send(&mut sender, method, &txn),
            _ => send(&mut sender, method, &range),
        };
        let unread: Vec<_> = (0..calls).map(start).collect();
        while buffered(&member).await < 3 << 20 {
            tokio::task::yield_now().await;
        }

        // Each takes a turn of the member, in which the long reads could continue.
        for number in 0..100 {
            let put = grpc::put(format!("s{number}"), "");
            receive(send(&mut sender, "Put", &put)).await;
        }
        for (range_end, count) in [("", 1), ("t", 100)] {
            let get = grpc::range_between("s0", range_end);
            let response = receive(send(&mut sender, "Range", &get)).await;
            let response = RangeResponse::decode(&response[5..]).expect("a response");
            assert_eq!(response.kvs.len(), count);
        }
        let bytes = buffered(&member).await;
        // The limit, the piece that crosses it, and one of the oldest call.
        let max_bytes = (3 << 20) + 2 * (value_bytes + 1_000);
        assert!(bytes < max_bytes, "{bytes} bytes are buffered");

        // The streams that stay unread must not be able to fill the connection's window.
        widen.send(128 << 10).expect("it is connected");
        for response in unread.into_iter().take(8) {
            assert!(receive(response).await.len() > keys * value_bytes);
        }
        drop(sender);
        member.stop().await;
    });
}

/// CALLS-2
#[test]
fn unread_range_streams_do_not_block_short_calls() {
    check_unread("RangeStream", 64, (56, 128 << 10));
    check_unread("RangeStream", 1_000, (5, 1_500_000));
}

/// CALLS-2
#[test]
fn unread_ranges_and_txns_do_not_block_short_calls() {
    check_unread("Range", 64, (56, 128 << 10));
    check_unread("Range", 400, (1, VALUE_BYTES));
    check_unread("Txn", 400, (1, VALUE_BYTES));
}

#[test]
fn calls_beyond_the_waiting_limit_are_refused_and_take_no_memory() {
    block_on(async {
        let member = Member::start().await;
        let mut other = KvClient::new(member.channel().await);
        put(&mut other, "large", VALUE_BYTES).await;
        let (mut sender, _widen) = connect_narrow(&member).await;
        let range = grpc::range("large");
        let calls: Vec<_> = (0..5_000).map(|_| send(&mut sender, "Range", &range)).collect();
        // A call is refused once enough of the earlier ones are known to be long.
        let short = grpc::range("missing");
        let mut answered = 0;
        let refusal = loop {
            match send(&mut sender, "Range", &short).await {
                Ok(_) => answered += 1,
                Err(refusal) => break refusal,
            }
            assert!(answered < calls.len(), "no call is refused");
        };
        assert_eq!(refusal.reason(), Some(h2::Reason::REFUSED_STREAM));
        assert!(buffered(&member).await < 5 * VALUE_BYTES);
        drop((calls, sender));
        member.stop().await;
    });
}

/// CALLS-2
#[test]
fn range_streams_that_are_no_longer_read_do_not_block_short_calls() {
    const STREAMS: usize = 64;
    const LARGE_BYTES: usize = 700_000;
    block_on(async {
        let member = Member::start().await;
        let mut other = KvClient::new(member.channel().await);
        // The first message has the ten small values, and exceeds the stream's window.
        for number in 0..10 {
            put(&mut other, &format!("k0{number}"), 500).await;
            put(&mut other, &format!("k1{number}"), LARGE_BYTES).await;
        }
        let range = grpc::range_between("k", "l");
        let (mut sender, _widen) = connect_narrow(&member).await;
        let mut bodies = Vec::new();
        for _ in 0..STREAMS {
            let response = send(&mut sender, "RangeStream", &range).await;
            let mut body = response.expect("a response").into_body();
            let mut bytes = 0;
            while bytes < 4_096 {
                bytes += body.data().await.expect("data").expect("no reset").len();
            }
            bodies.push(body);
        }
        for body in &mut bodies {
            body.flow_control().release_capacity(4_096).unwrap();
        }
        while buffered(&member).await < 3 << 20 {
            tokio::task::yield_now().await;
        }

        let put = grpc::put("short", "");
        // Each takes a turn of the member, in which the long reads could continue.
        for _ in 0..100 {
            receive(send(&mut sender, "Put", &put)).await;
        }
        let bytes = buffered(&member).await;
        assert!(bytes < (4 << 20) + 3 * LARGE_BYTES, "{bytes} bytes");
        drop((bodies, sender));
        member.stop().await;
    });
}

/// Opens watch streams for a key, on a connection of their own that reads only 4 kB of each.
async fn narrow_watchers(
    member: &Member,
    key: &str,
    count: usize,
) -> (Vec<RecvStream>, oneshot::Sender<u32>) {
    let (mut sender, widen) = connect_narrow(member).await;
    let mut streams = Vec::new();
    for _ in 0..count {
        let (response, mut requests) = grpc::start(&mut sender, "/etcdserverpb.Watch/Watch", "");
        let creation = grpc::encode(&grpc::watch(grpc::watcher(key)));
        requests.send_data(creation, true).expect("open");
        let mut events = response.await.expect("a response").into_body();
        events.data().await.expect("created").expect("created");
        streams.push(events);
    }
    (streams, widen)
}

/// Reads at least `bytes` from each stream.
async fn read_from_each(streams: &mut [RecvStream], bytes: usize) {
    for stream in streams {
        let mut read_bytes = 0;
        while read_bytes < bytes {
            read_bytes += stream.data().await.expect("data").expect("no reset").len();
        }
    }
}

/// A copy of the longer event for each watcher would exceed the pool.
#[test]
fn an_event_counts_once_for_all_watchers_until_the_last_has_read_it() {
    const STREAMS: usize = 40;
    block_on(async {
        let member = Member::start_with(|config| config.member.memory_limit_bytes = Some(32 << 20));
        let member = member.await;
        let mut kv = KvClient::new(member.channel().await);
        for value_bytes in [60_000, 300_000] {
            let key = format!("key{value_bytes}");
            let mut connections = Vec::new();
            for _ in 0..2 {
                connections.push(narrow_watchers(&member, &key, STREAMS).await);
            }
            put(&mut kv, &key, value_bytes).await;
            for (streams, _) in &mut connections {
                read_from_each(streams, 1_000).await;
            }
            for (mut streams, widen) in connections {
                let bytes = buffered(&member).await;
                assert!((value_bytes..4 * value_bytes).contains(&bytes), "{bytes} bytes");
                widen.send(2 << 20).expect("it is connected");
                read_from_each(&mut streams, value_bytes - 4_096).await;
            }
            while buffered(&member).await > 0 {
                tokio::task::yield_now().await;
            }
        }
        member.stop().await;
    });
}

/// A reservation would take the pool's lock twice for each watcher.
#[test]
fn a_short_event_needs_no_reservation_within_the_allowance_of_its_connection() {
    block_on(async {
        let member = Member::start().await;
        let mut connections = Vec::new();
        for _ in 0..3 {
            connections.push(narrow_watchers(&member, "key", 1).await);
        }
        put(&mut KvClient::new(member.channel().await), "key", 10_000).await;
        for (streams, _) in &mut connections {
            read_from_each(streams, 1_000).await;
        }
        assert_eq!(buffered(&member).await, 0);
        drop(connections);
        member.stop().await;
    });
}

/// Reads `key` without taking the responses, until a call waits for memory. Dropping the result
/// frees the pool.
async fn fill_pool(member: &Member, key: &'static str, value_bytes: usize) -> impl Sized + use<> {
    const READS: usize = 10;
    let range = grpc::range(key);
    let mut connections = Vec::new();
    while metric(member, WAITING_METRIC).await == 0 {
        if buffered(member).await >= connections.len() * READS * value_bytes {
            let (mut sender, widen) = connect_narrow(member).await;
            let unread: Vec<_> = (0..READS).map(|_| send(&mut sender, "Range", &range)).collect();
            connections.push((unread, sender, widen));
        }
    }
    connections
}

/// Drops all files below `path` from the page cache.
fn evict(path: &Path) {
    if let Ok(entries) = path.read_dir() {
        entries.flatten().for_each(|entry| evict(&entry.path()));
    } else if let Ok(file) = File::open(path) {
        quorate_os::evict(&file);
    }
}

/// The step that sends `created` also finds that there is no memory for the values on the disk.
#[test]
fn a_watch_that_begins_while_the_pool_is_full_replays_once_there_is_memory() {
    const EVENTS: usize = 40;
    const FILLER_BYTES: usize = 70_000;
    block_on(async {
        let member = Member::start_with(|config| config.member.memory_limit_bytes = Some(32 << 20));
        let member = member.await;
        let mut kv = KvClient::new(member.channel().await);
        put(&mut kv, "filler", FILLER_BYTES).await;
        for _ in 0..EVENTS {
            put(&mut kv, "watched", 20_000).await;
        }
        evict(&member.node.config().data_dir);
        let connections = fill_pool(&member, "filler", FILLER_BYTES).await;

        let watcher = WatchCreateRequest { start_revision: 1, ..grpc::watcher("watched") };
        let responses = grpc::open_watch(member.client.address.port(), watcher, false).await;
        let mut responses = responses.expect("a stream");
        assert!(responses.message().await.expect("no error").expect("a response").created);
        drop(connections);
        let mut events = 0;
        while events < EVENTS {
            let response = timeout(Duration::from_secs(60), responses.message()).await;
            let response = response.expect("the watch does not hang").expect("no error");
            events += response.expect("a response").events.len();
        }
        drop(responses);
        member.stop().await;
    });
}
