//! HTTP/2 features of the server that gRPC clients do not use.

use axum::http::{Method, Request, Response, StatusCode};
use bytes::Bytes;
use h2::client::{Connection, SendRequest};
use h2::{Reason, RecvStream, SendStream};
use prost::Message;
use quorate_proto::etcdserverpb::PutResponse;
use quorate_testkit::grpc;
use tokio::net::TcpStream;
use tokio::task::{JoinHandle, yield_now};

use quorate_embedded::{Member, block_on};

type Ended = JoinHandle<Result<(), h2::Error>>;

pub(crate) async fn connect(member: &Member) -> (SendRequest<Bytes>, Ended) {
    let address = member.url.trim_start_matches("http://");
    let socket = TcpStream::connect(address.trim_end_matches('/')).await;
    let handshake = h2::client::handshake(socket.expect("it listens")).await;
    let (sender, connection): (_, Connection<TcpStream>) = handshake.expect("HTTP/2");
    (sender, tokio::spawn(connection))
}

async fn body(response: Response<RecvStream>) -> Vec<u8> {
    grpc::read_body(response.into_body()).await
}

/// Sends a request's body in two parts, so that the server reads the first one separately.
pub(crate) async fn send_cut(mut body: SendStream<Bytes>, mut message: Bytes, at: usize) {
    body.send_data(message.split_to(at), false).expect("open");
    for _ in 0..100 {
        yield_now().await;
    }
    body.send_data(message, true).expect("open");
}

#[test]
fn a_call_is_answered_however_its_request_is_cut() {
    block_on(async {
        let member = Member::start().await;
        let (mut sender, _ended) = connect(&member).await;
        let put = grpc::encode(&grpc::put("cut", vec![b'v'; 100_000]));
        for (revision, cut) in [(2, 1), (3, 5), (4, 50_000), (5, put.len())] {
            let (response, requests) = grpc::start(&mut sender, "/etcdserverpb.KV/Put", "");
            send_cut(requests, put.clone(), cut).await;
            let response = body(response.await.expect("an answer")).await;
            let response = PutResponse::decode(&response[5..]).expect("one message");
            assert_eq!(response.header.expect("a header").revision, revision);
        }
        member.stop().await;
    });
}

#[test]
fn v2_is_served_over_http2() {
    block_on(async {
        let member = Member::start().await;
        let (mut sender, _ended) = connect(&member).await;
        let mut fetch = |method: Method, path: &str, sent: &'static str| {
            let request = Request::builder()
                .method(method)
                .uri(format!("http://127.0.0.1{path}"))
                .header("content-type", "application/x-www-form-urlencoded");
            let request = request.body(()).expect("a request");
            let (response, mut body) = sender.send_request(request, sent.is_empty()).expect("open");
            if !sent.is_empty() {
                body.send_data(sent.into(), true).expect("open");
            }
            response
        };
        let put = fetch(Method::PUT, "/v2/keys/a", "value=1").await.expect("an answer");
        assert_eq!(put.status(), StatusCode::CREATED);
        assert_eq!(put.headers()["x-etcd-index"], "2");
        let get = fetch(Method::GET, "/v2/keys/a", "").await.expect("an answer");
        let headers = get.headers().clone();
        assert!(headers.contains_key("date"));
        let len = body(get).await.len();
        assert_eq!(headers["content-length"], len.to_string());
        let head = fetch(Method::HEAD, "/v2/keys/a", "").await.expect("an answer");
        assert_eq!(head.headers()["content-length"], len.to_string());
        assert!(body(head).await.is_empty());
        member.stop().await;
    });
}

/// Also if only other keys change. Otherwise the client could not resume after a compaction.
#[test]
fn event_source_receives_keepalives_with_its_position() {
    block_on(async {
        let often = std::time::Duration::from_millis(100);
        let member =
            Member::start_with(|config| config.member.watch_progress_interval = often).await;
        let (mut sender, _ended) = connect(&member).await;
        let request = Request::get("http://localhost/v2/keys/k?wait=true&stream=true");
        let request = request.header("accept", "text/event-stream").body(());
        let (response, _) = sender.send_request(request.expect("a request"), true).expect("open");
        let response = response.await.expect("an answer");
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let mut body = response.into_body();
        let first = body.data().await.expect("a sign").expect("a piece");
        assert_eq!(first, ":\nid: 1\n\n");
        let other = Request::put("http://localhost/v2/keys/other").body(());
        let (written, _) = sender.send_request(other.expect("a request"), true).expect("open");
        assert_eq!(written.await.expect("an answer").status(), StatusCode::CREATED);
        let mut piece = first;
        while piece == ":\nid: 1\n\n" {
            piece = body.data().await.expect("a sign").expect("a piece");
        }
        assert_eq!(piece, ":\nid: 2\n\n");
        member.stop().await;
    });
}

/// TREEWATCH-3. A quarantine pauses the hubs, so that no step of a watch succeeds.
#[test]
fn event_source_receives_keepalives_during_a_quarantine() {
    block_on(async {
        let often = std::time::Duration::from_millis(20);
        let member =
            Member::start_with(|config| config.member.watch_progress_interval = often).await;
        let (mut sender, _ended) = connect(&member).await;
        let hubs = member.node.watches();
        hubs.pause(member.node.reader().revision());
        let request = Request::get("http://localhost/v2/keys/k?wait=true&stream=true");
        let request = request.header("accept", "text/event-stream").body(());
        let (response, _) = sender.send_request(request.expect("a request"), true).expect("open");
        let mut body = response.await.expect("a response").into_body();
        let (mut text, expected) = (Vec::new(), b":\nid: 1\n\n".repeat(3));
        while text.len() < expected.len() {
            let piece = tokio::time::timeout(std::time::Duration::from_secs(60), body.data()).await;
            text.extend(piece.expect("a keepalive").expect("open").expect("a piece"));
        }
        assert!(text.starts_with(&expected), "{}", text.escape_ascii());
        hubs.resume();
        member.stop().await;
    });
}

#[test]
fn a_watch_ends_with_its_stream_or_its_connection() {
    block_on(async {
        let member = Member::start().await;
        let creation = grpc::encode(&grpc::watch(grpc::watcher("k")));
        for resets in [true, false] {
            let (mut sender, ended) = connect(&member).await;
            let (response, mut requests) =
                grpc::start(&mut sender, "/etcdserverpb.Watch/Watch", "");
            requests.send_data(creation.clone(), false).expect("open");
            let mut response = response.await.expect("an answer").into_body();
            response.data().await.expect("created").expect("created");
            assert_eq!(member.node.watches().keys.watchers(), 1);
            if resets {
                requests.send_reset(Reason::CANCEL);
            } else {
                ended.abort();
            }
            while member.node.watches().keys.watchers() > 0 {
                tokio::time::sleep(std::time::Duration::from_millis(1)).await;
            }
        }
        member.stop().await;
    });
}

#[test]
fn stopping_server_closes_connections_cleanly() {
    block_on(async {
        let member = Member::start().await;
        let (mut sender, ended) = connect(&member).await;
        // Before the first request the server may not know the protocol.
        let request = Request::get("http://localhost/version").body(());
        let sent = sender.send_request(request.expect("a request"), true);
        body(sent.expect("open").0.await.expect("an answer")).await;
        member.stop().await;
        ended.await.expect("no panic").expect("it ends well");
        drop(sender);
    });
}
