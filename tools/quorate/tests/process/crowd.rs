//! Very many watchers, some of which do not read: the others get their events, memory stays
//! limited, and no event is lost.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use h2::client::{Builder, Connection, SendRequest};
use h2::{RecvStream, SendStream};
use prost::Message;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_testkit::{Member, grpc};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::{kv_client, new_member};

const CONNECTIONS: usize = 50;
/// Connections that do not read, with a tenth of all watchers.
const SILENT: usize = 5;
const WATCHERS: usize = 10_000;
/// Each watcher has its own range, which contains all keys of one group.
const GROUPS: usize = 500;
const PUTS: usize = 10_000;
const WRITERS: usize = 50;
/// Buffering the events of all silent watchers would take 80 MB.
const VALUE_BYTES: usize = 4_000;
#[cfg(target_os = "linux")]
const GROWTH_BYTES: u64 = 64 << 20;

/// The received revisions, by watcher id.
type Seen = Arc<Mutex<BTreeMap<i64, Vec<i64>>>>;

#[tokio::test]
async fn ten_thousand_watchers_cost_bounded_memory_and_miss_nothing() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    let seen = Seen::default();
    let (awake, asleep) = watch::channel(false);
    let mut clients = JoinSet::new();
    for connection in 0..CONNECTIONS {
        let ids = (connection * WATCHERS / CONNECTIONS + 1) as i64..;
        let ids = ids.take(WATCHERS / CONNECTIONS).collect();
        let gate = (connection < SILENT).then(|| asleep.clone());
        let client = Client::open(&member, ids, gate).await;
        clients.spawn(client.read(seen.clone()));
    }
    let watchers = member.metric("etcd_debugging_mvcc_watcher_total");
    assert_eq!(watchers, Some(WATCHERS as f64));

    #[cfg(target_os = "linux")]
    let before = anonymous_bytes(&mut member);
    let revisions = put_all(&member).await;
    let each = PUTS / GROUPS;
    let readers = WATCHERS - WATCHERS / CONNECTIONS * SILENT;
    events(&seen, readers * each).await;
    #[cfg(target_os = "linux")]
    {
        let growth = anonymous_bytes(&mut member).saturating_sub(before);
        assert!(growth < GROWTH_BYTES, "grew by {growth} bytes");
    }

    awake.send_replace(true);
    events(&seen, WATCHERS * each).await;
    for (id, seen) in seen.lock().expect("whole").iter() {
        assert_eq!(seen, &revisions[group(*id)], "watcher {id}");
    }
    clients.abort_all();
    member.stop().success();
}

/// One connection with one stream.
struct Client {
    connection: Connection<TcpStream>,
    body: RecvStream,
    _requests: SendStream<Bytes>,
    received: BytesMut,
    /// Does not read from its socket until this is true.
    gate: Option<watch::Receiver<bool>>,
}

impl Client {
    /// Opens a stream, and creates watchers on it.
    async fn open(member: &Member, ids: Vec<i64>, gate: Option<watch::Receiver<bool>>) -> Self {
        let socket = TcpStream::connect(("127.0.0.1", member.client.number))
            .await
            .expect("the member listens");
        // Large windows, so that only the socket limits the server.
        let mut builder = Builder::new();
        builder.initial_window_size(1 << 30);
        builder.initial_connection_window_size(1 << 30);
        let (sender, mut connection) = builder.handshake(socket).await.expect("HTTP/2");
        let created = Self::create(sender, ids);
        let (requests, body, received) = tokio::select! {
            created = created => created,
            ended = &mut connection => panic!("{ended:?}"),
        };
        Self { connection, body, _requests: requests, received, gate }
    }

    async fn create(
        mut sender: SendRequest<Bytes>,
        ids: Vec<i64>,
    ) -> (SendStream<Bytes>, RecvStream, BytesMut) {
        let (response, mut requests) = grpc::start(&mut sender, "/etcdserverpb.Watch/Watch", "");
        let left = ids.len();
        for id in ids {
            requests.send_data(creation(id), false).expect("open");
        }
        let mut body = response.await.expect("an answer").into_body();
        let mut received = BytesMut::new();
        for _ in 0..left {
            assert!(next(&mut body, &mut received).await.created);
        }
        (requests, body, received)
    }

    /// Reads forever.
    async fn read(mut self, seen: Seen) {
        if let Some(gate) = &mut self.gate {
            gate.wait_for(|awake| *awake).await.expect("the test goes on");
        }
        let reading = async {
            loop {
                let response = next(&mut self.body, &mut self.received).await;
                assert!(!response.canceled, "{response:?}");
                let revisions = response.events.iter().map(|event| {
                    let kv = event.kv.as_ref().expect("a put");
                    assert_eq!(kv.value.len(), VALUE_BYTES);
                    kv.mod_revision
                });
                let mut seen = seen.lock().expect("whole");
                seen.entry(response.watch_id).or_default().extend(revisions);
            }
        };
        tokio::select! {
            () = reading => {}
            ended = self.connection => panic!("{ended:?}"),
        }
    }
}

async fn next(body: &mut RecvStream, received: &mut BytesMut) -> WatchResponse {
    loop {
        if let Some(message) = grpc::take_message(received) {
            return WatchResponse::decode(message).expect("a response");
        }
        let data = body.data().await.expect("the stream goes on").expect("no error");
        let taken = body.flow_control().release_capacity(data.len());
        taken.expect("what was received");
        received.extend_from_slice(&data);
    }
}

fn group(id: i64) -> usize {
    id as usize % GROUPS
}

fn creation(id: i64) -> Bytes {
    let prefix = format!("g/{:03}/a", group(id));
    let watcher = grpc::watcher_between(&prefix, format!("{prefix}{id:05}"));
    grpc::encode(&grpc::watch(WatchCreateRequest { watch_id: id, ..watcher }))
}

/// Writes each group's key equally often. Returns the revisions of each group.
async fn put_all(member: &Member) -> Vec<Vec<i64>> {
    let client = kv_client(member).await;
    let mut writers = JoinSet::new();
    for writer in 0..WRITERS {
        let mut client = client.clone();
        writers.spawn(async move {
            let mut revisions = Vec::new();
            for put in (writer..PUTS).step_by(WRITERS) {
                let put = put % GROUPS;
                let request = grpc::put(format!("g/{put:03}/a"), vec![b'v'; VALUE_BYTES]);
                let response = client.put(request).await.expect("a put").into_inner();
                revisions.push((put, response.header.expect("a header").revision));
            }
            revisions
        });
    }
    let mut groups = vec![Vec::new(); GROUPS];
    while let Some(revisions) = writers.join_next().await {
        for (group, revision) in revisions.expect("no panic") {
            groups[group].push(revision);
        }
    }
    groups.iter_mut().for_each(|revisions| revisions.sort_unstable());
    groups
}

/// Waits for `expected` events.
async fn events(seen: &Seen, expected: usize) {
    loop {
        let count = seen.lock().expect("whole").values().map(Vec::len).sum::<usize>();
        assert!(count <= expected, "{count} events, of {expected}");
        if count == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Anonymous memory of the server, which leaves out the mapped log.
#[cfg(target_os = "linux")]
fn anonymous_bytes(member: &mut Member) -> u64 {
    let path = format!("/proc/{}/status", member.process().pid());
    let status = std::fs::read_to_string(path).expect("the server runs");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB"));
    kib.expect("a size").parse::<u64>().expect("a number") << 10
}
