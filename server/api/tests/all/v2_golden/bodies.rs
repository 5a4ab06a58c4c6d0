//! Responses that are sent in several pieces must be complete, or end with an error.

use axum::body::{Body, BodyDataStream, to_bytes};
use axum::http::Request;
use bytes::Bytes;
use futures_util::StreamExt as _;
use quorate_store::command::{Blob, DeleteRange, Operation, Put};
use quorate_store::{KeyRange, Requester, Revision};

use super::session::Session;
use quorate_embedded::block_on;

/// More than is read or written under one lock.
const MANY: usize = 5000;

fn run(test: impl AsyncFnOnce(Session) -> Session) {
    block_on(async {
        let session = Session::start().await;
        test(session).await.stop().await;
    });
}

async fn put_many(session: &Session) {
    let put = |number: usize| {
        session.node.proposer().propose(
            &Requester::Member,
            Operation::Put(Put {
                key: format!("/d/{number:04}").into(),
                value: Blob::new(Bytes::from(vec![b'v'; 40])),
                lease: 0,
                prev_kv: false,
                ignore_value: false,
                ignore_lease: false,
            }),
        )
    };
    for outcome in futures_util::future::join_all((0..MANY).map(put)).await {
        outcome.expect("an answer").result.expect("a put");
    }
}

async fn delete_all(session: &Session) {
    let range = KeyRange::from_parts(Bytes::from("/d/"), Bytes::from("/d0"));
    let delete = Operation::DeleteRange(DeleteRange { range, prev_kv: false });
    session
        .node
        .proposer()
        .propose(&Requester::Member, delete)
        .await
        .expect("an answer")
        .result
        .expect("a delete");
}

async fn compact(session: &Session, revision: Revision) {
    let compact = Operation::Compact { revision: revision.to_wire() };
    session
        .node
        .proposer()
        .propose(&Requester::Member, compact)
        .await
        .expect("an answer")
        .result
        .expect("a compaction");
}

async fn get(session: &Session, path: &str) -> Body {
    let request = Request::get(path).header("host", "localhost").body(Body::empty());
    let response = quorate_embedded::respond(&session.node, request.expect("a request")).await;
    assert!(response.status().is_success());
    response.into_body()
}

/// The keys of the next `count` events.
async fn keys(body: &mut BodyDataStream, count: usize) -> Vec<String> {
    let mut text = String::new();
    while text.matches('\n').count() < count {
        let piece = body.next().await.expect("more events").expect("a whole piece");
        text += std::str::from_utf8(&piece).expect("text");
    }
    let key = |line: &str| {
        let event: serde_json::Value = serde_json::from_str(line).expect("an event");
        event["node"]["key"].as_str().expect("a key").to_owned()
    };
    text.lines().map(key).collect()
}

#[test]
fn stream_receives_a_large_revision_in_order() {
    run(async |session| {
        put_many(&session).await;
        let stream = "/v2/keys/d?wait=true&recursive=true&stream=true";
        let mut live = get(&session, stream).await.into_data_stream();
        delete_all(&session).await;
        let expected: Vec<String> = (0..MANY).map(|number| format!("/d/{number:04}")).collect();
        assert_eq!(keys(&mut live, MANY).await, expected);
        // In the history, the puts come first.
        let mut past = get(&session, &format!("{stream}&waitIndex=2")).await.into_data_stream();
        assert_eq!(keys(&mut past, 2 * MANY).await[MANY..], expected);
        session
    });
}

#[test]
fn a_one_shot_watch_counts_the_siblings_of_a_large_revision() {
    run(async |session| {
        put_many(&session).await;
        let watch = get(&session, "/v2/keys/d?wait=true&recursive=true").await;
        delete_all(&session).await;
        let body = to_bytes(watch, usize::MAX).await.expect("a body");
        let event: serde_json::Value = serde_json::from_slice(&body).expect("one event");
        assert_eq!(event["node"]["key"], "/d/0000");
        assert_eq!(event["siblings"], MANY - 1);
        session
    });
}

#[test]
fn a_stream_that_compaction_overtakes_ends() {
    run(async |session| {
        put_many(&session).await;
        let stream = "/v2/keys/d?wait=true&recursive=true&stream=true&waitIndex=2";
        let mut slow = get(&session, stream).await.into_data_stream();
        let first = slow.next().await.expect("events").expect("a whole piece");
        assert!(first.starts_with(b"{\"action\":\"create\",\"node\":{\"key\":\"/d/0000\""));
        assert!(first.ends_with(b"}\n"), "pieces are whole lines");
        let latest = session.node.reader().revision();
        compact(&session, latest).await;
        assert!(slow.next().await.is_none(), "what is left was compacted");
        session
    });
}

#[test]
fn a_long_listing_is_of_one_revision() {
    run(async |session| {
        put_many(&session).await;
        let listing = get(&session, "/v2/keys/d?recursive=true").await;
        // The first piece exists already. The rest is read after the deletes.
        delete_all(&session).await;
        let body = to_bytes(listing, usize::MAX).await.expect("a whole body");
        let json: serde_json::Value = serde_json::from_slice(&body).expect("an answer");
        assert_eq!(json["node"]["nodes"].as_array().expect("nodes").len(), MANY);
        session
    });
}

#[test]
fn a_listing_whose_revision_is_purged_breaks() {
    run(async |session| {
        put_many(&session).await;
        let listing = get(&session, "/v2/keys/d?recursive=true").await;
        delete_all(&session).await;
        let latest = session.node.reader().revision();
        compact(&session, latest).await;
        session.node.state().purged().await;
        assert!(to_bytes(listing, usize::MAX).await.is_err(), "it must not end cleanly");
        session
    });
}
