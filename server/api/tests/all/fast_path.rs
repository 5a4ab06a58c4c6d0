//! Tests FASTPATH-1: a request on the fast path gets the same bytes as it would through hyper.

use std::pin::pin;
use std::task::{Context, Waker};

use bytes::BytesMut;
use futures_util::FutureExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::watch;

use axum::body::Body;
use axum::http::Request;
use quorate_net::memory::Client;
use quorate_net::timeouts::{HeadTimeout, Stage};
use quorate_net::{Counters, Handler as _, Parsed, fast_path, http1_builder};
use quorate_node::Node;

use quorate_embedded::{Member, router};

/// Requests, and whether the fast path takes them. An empty line separates the head from the body.
const ODD: &[(&str, bool)] = &[
    ("GET /v2/keys HTTP/1.1\n\n", true),
    ("GET /v2/keys/?recursive=true&sorted=true HTTP/1.1\n\n", true),
    ("\n\nGET /v2/keys/odd HTTP/1.1\nHost:  localhost:1 \n\n", true),
    ("GET /v2/keys/a%2fb%20c?x=%zz HTTP/1.1\nhOsT: [::1]\n\n", true),
    ("GET /v2/keys/odd?quorum=true HTTP/1.1\n\n", true),
    ("GET /v2/keys/odd HTTP/1.1\nConnection: Keep-Alive\n\n", true),
    ("GET /v2/keys/odd HTTP/1.1\nContent-Length: 3\n\nabc", true),
    ("DELETE /v2/keys/odd HTTP/1.1\nContent-Length: 0\n\n", true),
    ("PUT /v2/keys/odd HTTP/1.1\nContent-Length: 7\n\nvalue=x", true),
    ("POST /v2/keys/odd?value=a;b HTTP/1.1\nContent-Type: a/b; c\n\n", true),
    (
        "POST /v2/keys/odd HTTP/1.1\nContent-Type: application/x-www-form-urlencoded; a=b\nContent-Length: 7\n\nvalue=%",
        true,
    ),
    ("GET /v2/keys/odd?wait=true HTTP/1.1\n\n", false),
    ("HEAD /v2/keys HTTP/1.1\n\n", false),
    ("get /v2/keys HTTP/1.1\n\n", false),
    ("GET /v2/keys HTTP/1.0\n\n", false),
    ("GET http://x/v2/keys HTTP/1.1\n\n", false),
    ("GET /v2/keysx HTTP/1.1\n\n", false),
    ("GET /v2/keys//a HTTP/1.1\n\n", false),
    ("GET /v2/keys/%2e%2E HTTP/1.1\n\n", false),
    ("GET /v2/keys/%zz HTTP/1.1\n\n", false),
    ("GET /v2/keys/a#b HTTP/1.1\n\n", false),
    ("GET /v2/keys HTTP/1.1\nConnection: close\n\n", false),
    ("GET /v2/keys HTTP/1.1\nHost : localhost\n\n", false),
    ("GET /v2/keys HTTP/1.1\nHost: x\n\n", false),
    ("GET /v2/keys HTTP/1.1\nOrigin: http://x\n\n", false),
    ("GET /v2/keys HTTP/1.1\nHost: \u{e9}\n\n", false),
    ("PUT /v2/keys/a HTTP/1.1\nExpect: 100-continue\nContent-Length: 1\n\na", false),
    ("PUT /v2/keys/a HTTP/1.1\nTransfer-Encoding: chunked\n\n0\n\n", false),
    ("PUT /v2/keys/a HTTP/1.1\nContent-Length: 1\nContent-Length: 1\n\na", false),
    ("PUT /v2/keys/a HTTP/1.1\nContent-Length: +1\n\na", false),
    ("PUT /v2/keys/a HTTP/1.1\nContent-Length: 17000\n\na", false),
    ("POST /v2/keys/a HTTP/1.1\nContent-Type: application/grpc+proto\n\n", false),
];

async fn all_of(mut responses: DuplexStream) -> String {
    let mut bytes = Vec::new();
    responses.read_to_end(&mut bytes).await.expect("answers");
    String::from_utf8(bytes).expect("JSON and headers")
}

/// The fast path's responses to requests that arrive in these pieces.
async fn by_fast_path(node: &Node, pieces: &[&[u8]], is_closing: bool) -> String {
    let (mut client, mut server) = duplex(1 << 20);
    let (_closing, closed) = watch::channel(is_closing);
    let routes = router(node);
    let serving = async {
        let (mut input, stage) = (BytesMut::from(pieces[0]), Stage::new());
        let counters = Counters::default();
        let session = fast_path::Session {
            client: &Client::member(),
            certificate: None,
            stage: &stage,
            counters: &counters,
            stopping: &closed,
        };
        // If the rest of a request arrives late, `fast_path::serve` leaves it to hyper. Continue
        // with it here instead.
        while fast_path::serve(&mut server, &mut input, &routes, session).await.expect("served") {
            let next = routes.parse_fast(&input);
            assert!(!matches!(next, Parsed::Other), "{input:?} is declined");
        }
        drop(server);
    };
    let sending = async {
        for piece in &pieces[1..] {
            client.write_all(piece).await.expect("taken");
            tokio::task::yield_now().await;
        }
        client.shutdown().await.expect("ended");
        all_of(client).await
    };
    tokio::join!(serving, sending).1
}

/// The responses of hyper. If `is_closing`, it shuts down after it has read the first request.
async fn by_hyper(node: &Node, requests: &[u8], is_closing: bool) -> String {
    let (mut client, server) = duplex(1 << 20);
    client.write_all(requests).await.expect("taken");
    let service = service_fn(|request: Request<Incoming>| async {
        tokio::task::yield_now().await;
        Ok::<_, !>(quorate_embedded::respond(node, request.map(Body::new)).await)
    });
    let mut serving = pin!(http1_builder().serve_connection(TokioIo::new(server), service));
    if is_closing {
        assert!(serving.as_mut().now_or_never().is_none());
        serving.as_mut().graceful_shutdown();
    }
    let (served, responses) = tokio::join!(serving, all_of(client));
    served.expect("served");
    responses
}

/// The single responses, without headers that depend on the member or on the time.
fn alike(responses: &str) -> Vec<String> {
    let responses = responses.split("HTTP/1.1 ").skip(1);
    let differs = |line: &&str| line.starts_with("Date: ") || line.starts_with("X-Raft-Index: ");
    let alike = |response: &str| {
        let (differing, rest): (Vec<_>, Vec<_>) = response.split("\r\n").partition(differs);
        format!("{} left out\n{}", differing.len(), rest.join("\n"))
    };
    responses.map(alike).collect()
}

fn escaped(pairs: &Value) -> String {
    let escape = |text: &Value| {
        let bytes = text.as_str().expect("text").bytes();
        bytes.map(|byte| format!("%{byte:02x}")).collect::<String>()
    };
    let pairs = pairs.as_array().expect("pairs").iter();
    let pairs = pairs.map(|pair| format!("{}={}", escape(&pair[0]), escape(&pair[1])));
    pairs.collect::<Vec<_>>().join("&")
}

/// The requests that were recorded from etcd, except those whose responses depend on the time.
fn recorded() -> Vec<Vec<u8>> {
    let text = include_str!("../../../../testdata/conformance/v2.json");
    let recorded: Value = serde_json::from_str(text).expect("JSON");
    let scenarios = recorded["scenarios"].as_array().expect("scenarios").iter();
    let steps = scenarios.flat_map(|scenario| scenario["steps"].as_array().expect("steps"));
    let requests = steps.filter(|step| step["method"].is_string());
    let requests = requests.map(|step| {
        let text = |name: &str| step[name].as_str();
        let (method, path) = (text("method").unwrap_or_default(), text("path").expect("a path"));
        let mut request = format!("{method} {path}");
        match &step["query"] {
            Value::Null => {}
            Value::String(query) => request += &format!("?{query}"),
            pairs => request += &format!("?{}", escaped(pairs)),
        }
        request += " HTTP/1.1\r\nHost: localhost\r\n";
        let mut body = text("raw_body").unwrap_or_default().to_owned();
        if step["form"].is_array() {
            body = escaped(&step["form"]);
            request += "Content-Type: application/x-www-form-urlencoded\r\n";
        }
        for (name, value) in step["headers"].as_object().into_iter().flatten() {
            request += &format!("{name}: {}\r\n", value.as_str().expect("a header"));
        }
        request + &format!("Content-Length: {}\r\n\r\n{body}", body.len())
    });
    let tells_time = |request: &String| request.contains("ttl") || request.contains("%74%74%6c");
    let requests = requests.filter(|request| !tells_time(request));
    requests.map(String::into_bytes).collect()
}

#[tokio::test]
async fn fast_path_and_hyper_send_the_same_bytes() {
    let (fast, hyper) = tokio::join!(Member::start(), Member::start());
    let fast_router = router(&fast.node);
    let is_taken = |request: &[u8]| {
        let next = fast_router.parse_fast(request);
        matches!(next, Parsed::Complete(_, length) if length == request.len())
    };
    let mut requests = recorded();
    requests.retain(|request| is_taken(request));
    assert!(requests.len() > 200, "only {} are taken", requests.len());
    for (request, expected) in ODD {
        let request = request.replace('\n', "\r\n").into_bytes();
        // FASTPATH-2.
        assert_eq!(is_taken(&request), *expected, "{}", request.escape_ascii());
        if *expected {
            requests.push(request);
        }
    }
    // A listing that is sent in chunks.
    let long = format!("value={}", "%3c".repeat(5000));
    for key in 0..9 {
        let head = format!("PUT /v2/keys/long/{key}?{long} HTTP/1.1\r\n\r\n");
        requests.push(head.into_bytes());
    }
    requests.push(b"GET /v2/keys/long HTTP/1.1\r\n\r\n".to_vec());
    let mut all = requests.concat();
    let responses = by_fast_path(&fast.node, &[&all], false).await;
    assert!(responses.contains("\r\nTransfer-Encoding: chunked\r\n"));
    all.extend(b"GET /version HTTP/1.1\r\nConnection: close\r\n\r\n");
    let (ours, theirs) = (alike(&responses), alike(&by_hyper(&hyper.node, &all, false).await));
    assert_eq!((ours.len(), theirs.len()), (requests.len(), requests.len() + 1));
    for ((ours, theirs), request) in ours.iter().zip(&theirs).zip(&requests) {
        // FASTPATH-1.
        assert_eq!(ours, theirs, "{}", request.escape_ascii());
    }
    fast.stop().await;
    hyper.stop().await;
}

#[tokio::test]
async fn requests_may_come_in_pieces_and_together() {
    let member = Member::start().await;
    let requests = b"PUT /v2/keys/none?prevExist=true HTTP/1.1\r\nContent-Length: 7\r\n\
        Content-Type: application/x-www-form-urlencoded\r\n\r\nvalue=xGET /v2/keys/no HTTP/1.1\r\n\r\n";
    let expected = alike(&by_fast_path(&member.node, &[requests], false).await);
    assert_eq!(expected.len(), 2);
    for cut in 1..requests.len() {
        let (first, rest) = requests.split_at(cut);
        let responses = by_fast_path(&member.node, &[first, rest], false).await;
        assert_eq!(alike(&responses), expected, "cut at {cut}");
    }
    let bytes: Vec<&[u8]> = requests.chunks(1).collect();
    assert_eq!(alike(&by_fast_path(&member.node, &bytes, false).await), expected);
    member.stop().await;
}

#[tokio::test]
async fn last_response_has_connection_close() {
    let member = Member::start().await;
    let requests = b"GET /v2/keys HTTP/1.1\r\n\r\n".repeat(2);
    let ours = by_fast_path(&member.node, &[&requests], true).await;
    assert!(ours.contains("\r\nConnection: close\r\n"), "{ours}");
    let theirs = by_hyper(&member.node, &requests, true).await;
    assert_eq!(alike(&ours), alike(&theirs));
    member.stop().await;
}

#[tokio::test]
async fn head_timeout_restarts_for_a_request_passed_to_hyper() {
    let member = Member::start().await;
    let (mut client, mut server) = duplex(1 << 10);
    let (_closing, closed) = watch::channel(false);
    let routes = router(&member.node);
    let (stage, mut head_timeout) = (Stage::new(), HeadTimeout::default());
    let mut deadline = || {
        let mut context = Context::from_waker(Waker::noop());
        assert!(head_timeout.poll(&stage, &mut context).is_pending());
        head_timeout.timer.as_ref().map(|timer| timer.deadline())
    };
    let first = deadline().expect("a first head is timed");
    let rest = b"GET /v2/ke";
    client.write_all(&[&b"GET /v2/keys HTTP/1.1\r\n\r\n"[..], rest].concat()).await.expect("taken");
    let mut input = BytesMut::new();
    let counters = Counters::default();
    let session = fast_path::Session {
        client: &Client::member(),
        certificate: None,
        stage: &stage,
        counters: &counters,
        stopping: &closed,
    };
    let served = fast_path::serve(&mut server, &mut input, &routes, session);
    assert!(served.await.expect("served"), "the rest is hyper's");
    assert_eq!(input, rest[..]);
    assert!(deadline().expect("a later head, too") > first);
    member.stop().await;
}

/// Sends each request on its own connection, and closes the sending side after it.
async fn by_connections(node: &Node, requests: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut responses = Vec::new();
    for request in requests {
        let (mut client, server) = duplex(1 << 20);
        let request = request.replace('\n', "\r\n");
        client.write_all(request.as_bytes()).await.expect("taken");
        client.shutdown().await.expect("ended");
        let service = service_fn(|request: Request<Incoming>| async {
            let response = quorate_embedded::respond(node, request.map(Body::new)).await;
            Ok::<_, !>(response)
        });
        let mut builder = http1_builder();
        builder.half_close(true);
        let serving = builder.serve_connection(TokioIo::new(server), service);
        // After a truncated request, the connection may end with or without an error.
        let (_, response) = tokio::join!(serving, all_of(client));
        responses.push(response);
    }
    responses
}

#[tokio::test]
async fn invalid_or_truncated_body_writes_nothing() {
    const FORM: &str = "Content-Type: application/x-www-form-urlencoded\n";
    let member = Member::start().await;
    let node = &member.node;
    let first_put = "PUT /v2/keys/a?value=kept&ttl=1000 HTTP/1.1\r\n\r\n";
    by_fast_path(node, &[first_put.as_bytes()], false).await;
    let with = |method: &str, kind: &str, length: usize, body: &str| {
        format!("{method} /v2/keys/a HTTP/1.1\n{kind}Content-Length: {length}\n\n{body}")
    };
    let complete = |method, kind, body: &str| with(method, kind, body.len(), body);
    let json = "Content-Type: application/json\n";
    let refused = [
        complete("PUT", json, r#"{"value":"x"}"#),
        complete("PUT", FORM, r#"{"value":"x"}"#),
        complete("PUT", FORM, r#"{"url":"/?a=1&value=2"}"#),
        complete("PUT", FORM, "value=AT&T"),
        complete("PUT", FORM, "hello"),
        complete("PUT", FORM, "val=x"),
        complete("PUT", "Content-Type: text/plain\n", "value=x"),
        complete("PUT", "", "value=x"),
        complete("POST", json, "{}"),
        complete("DELETE", FORM, "prevValue=other"),
        complete("DELETE", "", "prevExist=false"),
    ];
    let cut = [
        with("PUT", "", 15, ""),
        with("PUT", FORM, 15, ""),
        with("PUT", FORM, 15, "value=x"),
        with("PUT", json, 15, ""),
        with("DELETE", "", 15, ""),
        format!("PUT /v2/keys/a HTTP/1.1\n{FORM}Transfer-Encoding: chunked\n\n7\nvalue=x\n"),
        "PUT /v2/keys/a HTTP/1.1\nTransfer-Encoding: chunked\n\n".to_owned(),
    ];
    for request in &refused {
        let request = request.replace('\n', "\r\n");
        let response = by_fast_path(node, &[request.as_bytes()], false).await;
        let is_refused =
            response.starts_with("HTTP/1.1 400") && response.contains("not understood");
        assert!(is_refused, "{request}: {response}");
    }
    for (request, response) in refused
        .iter()
        .chain(&cut)
        .zip(by_connections(node, refused.iter().chain(&cut).cloned()).await)
    {
        assert!(!response.starts_with("HTTP/1.1 2"), "{request}: {response}");
    }
    let get = b"GET /v2/keys/a HTTP/1.1\r\n\r\n";
    let response = by_fast_path(node, &[get], false).await;
    assert!(response.contains(r#""value":"kept""#) && response.contains(r#""ttl":"#), "{response}");
    for taken in [
        complete("PUT", "", ""),
        complete("PUT", json, ""),
        complete("PUT", FORM, ""),
        complete("PUT", FORM, "value=x&unknown=1&"),
    ] {
        let taken = taken.replace('\n', "\r\n");
        let response = by_fast_path(node, &[taken.as_bytes()], false).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{taken}: {response}");
    }
    member.stop().await;
}
