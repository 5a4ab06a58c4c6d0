//! Watch streams without a socket: the server only creates a response when the test reads it, so
//! the test controls the client's pace.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_api::grpc;
use quorate_daemon::config::Config;
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, LeaseGrantRequest, LeaseKeepAliveRequest, PutRequest, WatchCreateRequest,
    WatchRequest, WatchResponse, watch_request::RequestUnion,
};
use quorate_store::{Operation, Requester};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use quorate_embedded::{Member, block_on};

use super::wire::Direct;

/// WATCHER-1.
#[test]
fn slow_watcher_misses_no_event() {
    block_on(async {
        let member = Member::start().await;
        let (_requests, mut responses) = watch(&member, creation(), LONG).await;
        assert!(next(&mut responses).await.created);
        for round in 0..2_500 {
            put(&member, &format!("k/{round}")).await;
        }
        let mut revision = 1;
        while revision < 2_501 {
            for event in next(&mut responses).await.events {
                revision += 1;
                let kv = event.kv.expect("a put");
                assert_eq!(kv.mod_revision, revision);
                assert_eq!(kv.key, format!("k/{}", revision - 2));
            }
        }
        drop(responses);
        assert_eq!(member.node.watches().keys.watchers(), 0);
        member.stop().await;
    });
}

#[test]
fn compacted_watcher_receives_the_compact_revision() {
    block_on(async {
        let member = Member::start().await;
        let (_requests, mut responses) = watch(&member, creation(), LONG).await;
        assert!(next(&mut responses).await.created);
        for _ in 0..5 {
            put(&member, "k/").await;
        }
        let compaction = CompactionRequest { revision: 5, physical: true };
        let routes = grpc::Api::new(member.node.clone(), LONG);
        KvClient::new(Direct(routes)).compact(compaction).await.expect("a compaction");
        let cancelled = next(&mut responses).await;
        assert!(cancelled.canceled && cancelled.events.is_empty());
        assert_eq!(cancelled.compact_revision, 5);
        assert_eq!(cancelled.header.expect("a header").revision, 0);
        member.stop().await;
    });
}

#[test]
fn idle_watcher_receives_progress_notifications() {
    block_on(async {
        let member = Member::start().await;
        let request = WatchCreateRequest { progress_notify: true, ..creation() };
        let (_requests, mut responses) = watch(&member, request, Duration::from_millis(20)).await;
        assert!(next(&mut responses).await.created);
        put(&member, "elsewhere").await;
        let progress = loop {
            let response = next(&mut responses).await;
            if response.header.as_ref().expect("a header").revision == 2 {
                break response;
            }
        };
        assert!(progress.events.is_empty() && !progress.created && !progress.canceled);
        assert_eq!(progress.watch_id, 0);
        member.stop().await;
    });
}

#[test]
fn keep_alive_stream_ends_with_ok_after_its_last_request() {
    block_on(async {
        let member = Member::start().await;
        let mut client = LeaseClient::new(Direct(grpc::Api::new(member.node.clone(), LONG)));
        let grant = LeaseGrantRequest { id: 5, ttl: 100 };
        client.lease_grant(grant).await.expect("a lease");
        let requests = [5, 6].map(|id| LeaseKeepAliveRequest { id });
        let opened = client.lease_keep_alive(tokio_stream::iter(requests)).await;
        let mut responses = opened.expect("a stream").into_inner();
        for ttl in [100, 0] {
            let response = responses.message().await.expect("no error").expect("an answer");
            assert_eq!(response.ttl, ttl);
        }
        assert_eq!(responses.message().await.expect("no error"), None);
        member.stop().await;
    });
}

#[test]
fn unread_responses_stop_the_reading_of_requests() {
    block_on(async {
        let member = Member::start().await;
        let sent = Arc::new(AtomicUsize::new(0));
        let counter = sent.clone();
        let progress = (0..MANY).map(move |number| {
            counter.fetch_add(1, Relaxed);
            let request_union = match number {
                0 => RequestUnion::CreateRequest(creation()),
                _ => RequestUnion::ProgressRequest(Default::default()),
            };
            WatchRequest { request_union: Some(request_union) }
        });
        let mut client = WatchClient::new(Direct(grpc::Api::new(member.node.clone(), LONG)));
        let opened = client.watch(tokio_stream::iter(progress)).await;
        let mut responses = opened.expect("a stream").into_inner();
        assert!(next(&mut responses).await.created);
        // Let the server do all that does not need the client.
        for _ in 0..100 {
            tokio::task::yield_now().await;
        }
        let count = sent.load(Relaxed);
        assert!(count < MANY / 10, "{count} requests were taken");
        for _ in 1..MANY {
            assert_eq!(next(&mut responses).await.watch_id, -1);
        }
        member.stop().await;
    });
}

#[test]
fn a_progress_request_is_answered_after_the_history() {
    block_on(async {
        let member = Member::start().await;
        for number in 0..2_500 {
            put(&member, &format!("k/{number}")).await;
        }
        let request = WatchCreateRequest { start_revision: 1, ..creation() };
        let (requests, mut responses) = watch(&member, request, LONG).await;
        let request_union = Some(RequestUnion::ProgressRequest(Default::default()));
        let sent = requests.send(WatchRequest { request_union }).await;
        sent.expect("room for a request");
        let mut events = 0;
        let progress = loop {
            match next(&mut responses).await {
                response if response.watch_id == -1 => break response,
                response => events += response.events.len(),
            }
        };
        let revision = progress.header.expect("a header").revision;
        assert_eq!((events, revision), (2_500, 2_501));
        member.stop().await;
    });
}

/// A request is not polled while its client does not read. Later ones rely on it to wake the
/// member.
#[test]
fn a_request_that_is_not_polled_again_delays_no_other() {
    block_on(async {
        let no_ticks = |config: &mut Config| config.member.heartbeat_interval = 100 * LONG;
        let member = Member::start_with(no_ticks).await;
        let (node, (polled, is_polled)) = (member.node.clone(), oneshot::channel());
        let stalled = async move {
            let mut write = pin!(node.proposer().propose(&Requester::Member, Operation::Tick));
            assert!(write.as_mut().now_or_never().is_none());
            polled.send(()).expect("the test waits");
            node.closed().await;
        };
        std::thread::spawn(|| block_on(stalled));
        is_polled.await.expect("no panic");
        let written = tokio::time::timeout(LONG, put(&member, "k")).await;
        written.expect("the member was woken");
        member.stop().await;
    });
}

/// Requests of a client that does not wait for responses.
const MANY: usize = 100_000;

#[test]
fn open_streams_fail_when_the_member_stops() {
    block_on(async {
        let member = Member::start().await;
        let (_requests, mut responses) = watch(&member, creation(), LONG).await;
        assert!(next(&mut responses).await.created);
        member.stop().await;
        let status = responses.message().await.expect_err("an error");
        assert_eq!(status.code(), tonic::Code::Unavailable);
        assert_eq!(status.message(), "etcdserver: server stopped");
    });
}

#[test]
fn idle_watcher_learns_the_last_revision_before_its_stream_ends() {
    block_on(async {
        let member = Member::start().await;
        let request = WatchCreateRequest { progress_notify: true, ..creation() };
        let (_requests, mut responses) = watch(&member, request, LONG).await;
        assert!(next(&mut responses).await.created);
        put(&member, "elsewhere").await;
        member.stop().await;
        let progress = next(&mut responses).await;
        assert_eq!(progress.header.expect("a header").revision, 2);
        assert!(progress.events.is_empty());
        responses.message().await.expect_err("the end");
    });
}

#[test]
fn unknown_method_is_unimplemented() {
    block_on(async {
        let member = Member::start().await;
        let services = grpc::Api::new(member.node.clone(), LONG);
        for (path, text) in [
            ("/etcdserverpb.Nothing/AuthEnable", "unknown service etcdserverpb.Nothing"),
            ("/etcdserverpb.KV/Nothing", "unknown method Nothing for service etcdserverpb.KV"),
            (
                "/etcdserverpb.Lease/Nothing",
                "unknown method Nothing for service etcdserverpb.Lease",
            ),
        ] {
            let request = axum::http::Request::post(path).body(axum::body::Body::empty());
            let response =
                services.respond(&CallMemory::for_member(), request.expect("a request")).await;
            let status = tonic::Status::from_header_map(response.headers()).expect("a status");
            assert_eq!((status.code(), status.message()), (tonic::Code::Unimplemented, text));
        }
        member.stop().await;
    });
}

const LONG: Duration = Duration::from_secs(600);

fn creation() -> WatchCreateRequest {
    WatchCreateRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

/// Opens a stream with one watcher.
async fn watch(
    member: &Member,
    creation: WatchCreateRequest,
    progress_interval: Duration,
) -> (mpsc::Sender<WatchRequest>, Streaming<WatchResponse>) {
    let (requests, receiver) = mpsc::channel(4);
    let request_union = Some(RequestUnion::CreateRequest(creation));
    requests.send(WatchRequest { request_union }).await.expect("room for a request");
    let routes = grpc::Api::new(member.node.clone(), progress_interval);
    let opened = WatchClient::new(Direct(routes)).watch(ReceiverStream::new(receiver)).await;
    (requests, opened.expect("a stream").into_inner())
}

async fn next(responses: &mut Streaming<WatchResponse>) -> WatchResponse {
    responses.message().await.expect("no error").expect("the stream goes on")
}

async fn put(member: &Member, key: &str) {
    let request = PutRequest { key: key.to_owned().into(), ..Default::default() };
    let routes = grpc::Api::new(member.node.clone(), LONG);
    KvClient::new(Direct(routes)).put(request).await.expect("a put");
}
