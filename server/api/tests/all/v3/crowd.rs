//! Very many watchers of the v2 API, some of which do not read: no event is lost.

use axum::body::Body;
use axum::http::Request;
use http_body_util::BodyExt;
use quorate_node::Node;

use quorate_embedded::{Member, block_on};

const KEYS: u64 = 100;
const ROUNDS: u64 = 5;

#[test]
fn a_thousand_long_polls_and_a_hundred_streams_of_v2_miss_nothing() {
    block_on(async {
        let member = Member::start().await;
        let node = &member.node;
        let mut polls = Vec::new();
        for number in 0..1_000 {
            let query = format!("/v2/keys/c/{}?wait=true", number % KEYS);
            polls.push((number % KEYS, open(node, &query).await));
        }
        let mut streams = Vec::new();
        for _ in 0..100 {
            streams.push(open(node, "/v2/keys/c?wait=true&recursive=true&stream=true").await);
        }
        assert_eq!(node.watches().tree.watchers(), 1_100);
        let slept = streams.split_off(90);
        let readers: Vec<_> = streams.into_iter().map(|body| tokio::spawn(stream(body))).collect();
        let first = node.reader().revision().get() + 1;
        let mut expected = Vec::new();
        for put in 0..KEYS * ROUNDS {
            let request = Request::put(format!("/v2/keys/c/{}", put % KEYS))
                .header("content-type", "application/x-www-form-urlencoded")
                .body(Body::from("value=v"));
            let response = quorate_embedded::respond(node, request.expect("a request")).await;
            assert!(response.status().is_success());
            expected.push((format!("/c/{}", put % KEYS), first + put));
        }
        for (key, mut body) in polls {
            let events = lines(&mut body, usize::MAX).await;
            assert_eq!(events, [(format!("/c/{key}"), first + key)]);
        }
        for reader in readers {
            assert_eq!(reader.await.expect("no panic"), expected);
        }
        for body in slept {
            assert_eq!(stream(body).await, expected);
        }
        assert_eq!(node.watches().tree.watchers(), 0);
        member.stop().await;
    });
}

async fn open(node: &Node, query: &str) -> Body {
    let request = Request::get(query).body(Body::empty()).expect("a request");
    quorate_embedded::respond(node, request).await.into_body()
}

async fn stream(mut body: Body) -> Vec<(String, u64)> {
    lines(&mut body, (KEYS * ROUNDS) as usize).await
}

/// Key and index of the next events, at most `count`.
async fn lines(body: &mut Body, count: usize) -> Vec<(String, u64)> {
    let (mut text, mut ends) = (Vec::new(), 0);
    while ends < count
        && let Some(frame) = body.frame().await
    {
        let data = frame.expect("no error").into_data().expect("no trailers");
        ends += data.iter().filter(|byte| **byte == b'\n').count();
        text.extend_from_slice(&data);
    }
    let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let events = lines.map(|line| {
        let event: serde_json::Value = serde_json::from_slice(line).expect("JSON");
        let node = &event["node"];
        let key = node["key"].as_str().expect("a key").to_owned();
        (key, node["modifiedIndex"].as_u64().expect("an index"))
    });
    events.collect()
}
