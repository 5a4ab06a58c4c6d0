//! Long ranges: pieces must add up to the same bytes as one response.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use prost::Message;
use quorate_api::grpc::Api;
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{
    CompactionRequest, RangeRequest, RangeResponse, request_op::Request as Op,
};
use quorate_store::Requester;
use quorate_testkit::{base64, grpc, http};
use serde_json::json;
use tonic::Code;
use tonic::transport::Channel;

use super::wire::{Wire, method};
use quorate_embedded::{Member, block_on};

const KEYS: usize = 20_000;
const PREFIX_BYTES: usize = 5;

fn key(number: usize) -> Bytes {
    format!("k{number:06}").into()
}

/// Some are empty, some are in the index, most in the log. Many are similar.
fn value(number: usize) -> Bytes {
    match number % 7 {
        0 => Bytes::new(),
        1 => format!("short {}", number % 50).into(),
        _ => {
            let tail = "x".repeat(number * 37 % 400);
            format!("what begins like many others {:03}{tail}", number % 300).into()
        }
    }
}

async fn fill(client: &mut KvClient<Channel>, numbers: impl Iterator<Item = usize>) {
    let puts: Vec<_> = numbers.map(|number| grpc::put(key(number), value(number))).collect();
    for puts in puts.chunks(100) {
        client.txn(grpc::txn(puts.iter().cloned().map(Op::RequestPut))).await.expect("puts");
    }
}

async fn compact(client: &mut KvClient<Channel>, revision: i64) {
    client.compact(grpc::compaction(revision)).await.expect("a compaction");
}

/// A member with many keys, some of them deleted or overwritten, and its revision.
async fn filled() -> (Member, KvClient<Channel>, i64) {
    let member = Member::start().await;
    let mut client = KvClient::new(member.channel().await);
    fill(&mut client, 0..KEYS).await;
    client.delete_range(grpc::delete_between(key(5_000), key(9_000))).await.expect("a delete");
    fill(&mut client, (0..KEYS).step_by(3)).await;
    let revision = member.node.reader().revision().to_wire();
    (member, client, revision)
}

fn services(member: &Member, keys: usize, bytes: usize) -> Api {
    quorate_api::grpc::Api::new(member.node.clone(), Duration::MAX)
        .with_unsplit_range_limits(keys, bytes)
}

fn call(request: &RangeRequest) -> Request<Body> {
    let body = Body::from(grpc::encode(request));
    Request::post("/etcdserverpb.KV/Range").body(body).expect("a request")
}

/// The body of a response, its trailers, and its number of pieces.
async fn read_range(services: &Api, request: &RangeRequest) -> (Bytes, HeaderMap, usize) {
    let response = services.respond(&CallMemory::for_member(), call(request)).await;
    assert!(!response.headers().contains_key("grpc-status"), "{response:?}");
    let mut body = response.into_body();
    let (mut bytes, mut pieces) = (BytesMut::new(), 0);
    while let Some(frame) = body.frame().await {
        match frame.expect("no reset").into_data() {
            Ok(piece) => {
                bytes.extend_from_slice(&piece);
                pieces += 1;
            }
            Err(frame) => {
                let trailers = frame.into_trailers().expect("trailers");
                assert!(body.frame().await.is_none());
                return (bytes.freeze(), trailers, pieces);
            }
        }
    }
    panic!("an answer without trailers");
}

fn all() -> RangeRequest {
    grpc::range_between("k", "l")
}

fn variants(revision: i64) -> Vec<RangeRequest> {
    let all = all();
    let mut requests = vec![
        all.clone(),
        RangeRequest { limit: 7_777, ..all.clone() },
        RangeRequest { limit: 1, ..all.clone() },
        RangeRequest { limit: 16_000, ..all.clone() },
        RangeRequest { limit: 1_000_000, ..all.clone() },
        RangeRequest { keys_only: true, ..all.clone() },
        RangeRequest { count_only: true, limit: 3, ..all.clone() },
        RangeRequest { revision: 150, serializable: true, ..all.clone() },
        RangeRequest { revision: revision - 3, ..all.clone() },
        RangeRequest { min_mod_revision: 100, limit: 500, ..all.clone() },
        RangeRequest { max_create_revision: 90, ..all.clone() },
        RangeRequest { min_mod_revision: i64::MAX, ..all.clone() },
        RangeRequest { key: key(100), range_end: "\0".into(), ..all.clone() },
        RangeRequest { key: "\0".into(), range_end: key(5_500), ..all.clone() },
        RangeRequest { key: key(5_001), range_end: key(8_998), keys_only: true, ..all.clone() },
    ];
    for (target, order) in (0..5).flat_map(|target| [(target, 1), (target, 2)]) {
        for (limit, revision, keys_only) in [(0, 0, false), (3_000, 0, true), (50, 250, false)] {
            requests.push(RangeRequest {
                sort_target: target,
                sort_order: order,
                limit,
                revision,
                keys_only,
                ..all.clone()
            });
        }
    }
    requests
}

#[test]
fn chunked_range_equals_the_unsplit_response() {
    block_on(async {
        let (member, _, revision) = filled().await;
        let at_once = services(&member, usize::MAX, usize::MAX);
        let in_pieces = services(&member, 10, usize::MAX);
        let mut max_pieces = 0;
        for request in variants(revision) {
            let (unsplit, end, one) = read_range(&at_once, &request).await;
            assert_eq!(one, 1, "{request:?}");
            let (bytes, trailers, pieces) = read_range(&in_pieces, &request).await;
            assert!(bytes == unsplit, "{request:?}");
            assert_eq!(trailers, end, "{request:?}");
            max_pieces = max_pieces.max(pieces);
        }
        assert!(max_pieces >= KEYS / 512, "{max_pieces} pieces");
        member.stop().await;
    });
}

#[test]
fn range_within_the_limits_is_not_split() {
    block_on(async {
        let member = Member::start().await;
        let mut client = KvClient::new(member.channel().await);
        fill(&mut client, 0..1_200).await;
        let (unsplit, ..) = read_range(&services(&member, usize::MAX, usize::MAX), &all()).await;
        let message = unsplit.len() - PREFIX_BYTES;
        let one = RangeRequest { key: key(4), range_end: Bytes::new(), ..all() };
        let dead = grpc::delete("j");
        for (request, keys, bytes, pieces) in [
            (all(), 1_200, message, 1),
            (all(), 1_199, message, 3),
            (all(), 1_200, message - 1, 3),
            (one, 1, 1, 1),
        ] {
            let services = services(&member, keys, bytes);
            let (_, _, found) = read_range(&services, &request).await;
            assert_eq!(found, pieces, "{keys} keys, {bytes} bytes");
        }
        // Deleted keys count, because they take time.
        client.put(grpc::put("j", "")).await.expect("a put");
        client.delete_range(dead).await.expect("a delete");
        let from = RangeRequest { key: "j".into(), ..all() };
        let (_, _, found) = read_range(&services(&member, 1_200, usize::MAX), &from).await;
        assert_eq!(found, 3);
        member.stop().await;
    });
}

#[test]
fn writes_between_pieces_are_applied_but_not_listed() {
    block_on(async {
        let (member, mut client, _) = filled().await;
        let (expected, ..) = read_range(&services(&member, usize::MAX, usize::MAX), &all()).await;
        let response =
            services(&member, 10, 10).respond(&CallMemory::for_member(), call(&all())).await;
        let mut body = response.into_body();
        let (mut bytes, mut number) = (BytesMut::new(), 0);
        while let Some(frame) = body.frame().await {
            if let Ok(piece) = frame.expect("no reset").into_data() {
                bytes.extend_from_slice(&piece);
            }
            // Changes before and after the current position: new keys, new values, deletes.
            fill(&mut client, [number, KEYS + number, KEYS - 1 - number].into_iter()).await;
            client.delete_range(grpc::delete(key(number * 97))).await.expect("a delete");
            number += 1;
        }
        assert!(number > 30);
        assert!(bytes == expected);
        member.stop().await;
    });
}

/// Starts a range, takes its first piece, and then overwrites and compacts keys that it needs.
async fn overtaken(member: &Member, request: &RangeRequest, physical: bool) -> (Bytes, HeaderMap) {
    let response = services(member, 10, 10).respond(&CallMemory::for_member(), call(request)).await;
    let mut body = response.into_body();
    let first = body.frame().await.expect("a frame").expect("a piece");
    let mut client = KvClient::new(member.channel().await);
    fill(&mut client, (0..KEYS).step_by(100)).await;
    let revision = member.node.reader().revision().to_wire();
    let compaction = CompactionRequest { revision, physical };
    client.compact(compaction).await.expect("a compaction");
    // One more turn of the member, in which it could purge.
    fill(&mut client, 0..1).await;
    let rest = body.collect().await.expect("no reset");
    let trailers = rest.trailers().expect("trailers").clone();
    let first = first.into_data().expect("data");
    ([first, rest.to_bytes()].concat().into(), trailers)
}

/// LONGREADS-1
#[test]
fn a_physical_compaction_does_not_take_the_grace_period_of_the_next_one() {
    block_on(async {
        let (member, ..) = filled().await;
        // This task continues after the purge has run, but before the member reports that.
        let compaction = quorate_store::Operation::Compact { revision: 2 };
        let outcome = member.node.proposer().propose(&Requester::Member, compaction).await;
        outcome.unwrap().result.unwrap();
        member.node.state().purged().await;
        let (_, trailers) = overtaken(&member, &all(), false).await;
        assert_eq!(trailers["grpc-status"], "0");
        member.stop().await;
    });
}

/// LISTING-2, PINNED-1
#[test]
fn a_range_that_is_overtaken_by_a_compaction_is_complete_or_fails_as_compacted() {
    block_on(async {
        let (member, _, revision) = filled().await;
        for sort_order in [0, 2] {
            let request = RangeRequest { sort_order, ..all() };
            let (expected, success, _) = read_range(&services(&member, 10, 10), &request).await;
            assert!(overtaken(&member, &request, false).await == (expected, success));

            let (message, trailers) = overtaken(&member, &request, true).await;
            let status = tonic::Status::from_header_map(&trailers).expect("a status");
            let compacted = "etcdserver: mvcc: required revision has been compacted";
            assert_eq!((status.code(), status.message()), (Code::OutOfRange, compacted));
            // gRPC libraries look at the status only after a complete and valid message.
            let (prefix, message) = message.split_at(PREFIX_BYTES);
            assert_eq!(prefix[1..], (message.len() as u32).to_be_bytes());
            assert!(RangeResponse::decode(message).is_ok());
        }
        let past = RangeRequest { revision, ..all() };
        let response =
            services(&member, 10, 10).respond(&CallMemory::for_member(), call(&past)).await;
        let status = tonic::Status::from_header_map(response.headers()).expect("refused");
        assert_eq!(status.code(), Code::OutOfRange);
        member.stop().await;
    });
}

#[test]
fn compaction_before_the_first_piece_retries_the_range() {
    block_on(async {
        let (member, mut client, _) = filled().await;
        let in_pieces = services(&member, 10, 10);
        for is_again in [true, false] {
            let now = member.node.reader().revision().to_wire();
            let requested = if is_again { 0 } else { now };
            let request = RangeRequest { revision: requested, ..all() };
            let memory = CallMemory::for_member();
            let mut calling = pin!(in_pieces.respond(&memory, call(&request)));
            // It pauses after the first measured keys.
            let poll = std::future::poll_fn(|context| Poll::Ready(calling.as_mut().poll(context)));
            assert!(poll.await.is_pending());
            fill(&mut client, [KEYS].into_iter()).await;
            let latest = member.node.reader().revision().to_wire();
            compact(&mut client, latest).await;
            let response = calling.await;
            let status = tonic::Status::from_header_map(response.headers());
            if is_again {
                assert!(status.is_none(), "{status:?}");
                let body = response.into_body().collect().await.expect("whole").to_bytes();
                let decoded = RangeResponse::decode(&body[PREFIX_BYTES..]).expect("an answer");
                assert_eq!(decoded.header.expect("a header").revision, latest);
                assert_eq!(decoded.kvs.last().map(|kv| &kv.key), Some(&key(KEYS)));
            } else {
                assert_eq!(status.expect("refused").code(), Code::OutOfRange);
            }
        }
        member.stop().await;
    });
}

#[test]
fn stalled_client_does_not_block_others() {
    block_on(async {
        let (member, mut client, revision) = filled().await;
        let wire = Wire(member.channel().await);
        let range = method("KV/Range");
        let reading = wire.unary_in_pieces(&range, all().encode_to_vec().into()).await;
        let mut reading = reading.expect("an answer has begun");
        // Its initial HTTP/2 window is used up. Other connections must not be blocked.
        fill(&mut client, 0..KEYS).await;
        let mut other = KvClient::new(member.channel().await).max_decoding_message_size(usize::MAX);
        let now = other.range(all()).await.expect("a range").into_inner();
        let old = reading.message().await.expect("no reset").expect("a message");
        let old = RangeResponse::decode(old).expect("an answer");
        assert_eq!(old.header.expect("a header").revision, revision);
        assert_eq!(old.count + 2_667, now.count, "those that were dead");
        assert_eq!(reading.message().await.expect("success"), None);
        member.stop().await;
    });
}

#[test]
fn range_stream_continues_for_any_number_of_messages() {
    block_on(async {
        let member = Member::start().await;
        let mut client = KvClient::new(member.channel().await);
        fill(&mut client, 0..5 * KEYS).await;
        let mut stream = client.range_stream(all()).await.unwrap().into_inner();
        let (mut rows, mut messages) = (0, 0);
        while let Some(message) = stream.message().await.unwrap() {
            for row in message.range_response.unwrap().kvs {
                assert_eq!((row.key, row.value), (key(rows), value(rows)));
                rows += 1;
            }
            messages += 1;
        }
        assert_eq!(rows, 5 * KEYS);
        assert!(messages > 2 * u64::BITS, "only {messages} messages");
        member.stop().await;
    });
}

/// Requests a range over HTTP/1.0, where the body ends with the connection.
async fn as_json(member: &Member, request: serde_json::Value) -> serde_json::Value {
    let body = request.to_string();
    let text =
        format!("POST /v3/kv/range HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let response = http::exchange_async(member.client.address, &text).await;
    let (head, body) = response.split_once("\r\n\r\n").expect("a head");
    assert!(head.starts_with("HTTP/1.0 200 OK"), "{head}");
    serde_json::from_str(body).expect("JSON")
}

#[test]
fn gateway_merges_a_long_range_into_one_object() {
    block_on(async {
        let (member, client, revision) = filled().await;
        let mut client = client.max_decoding_message_size(usize::MAX);
        let decoded = client.range(all()).await.expect("a range").into_inner();
        let all = json!({ "key": "aw==", "range_end": "bA==" });
        let long = as_json(&member, all).await;
        assert_eq!(long["header"]["revision"], revision.to_string());
        assert_eq!(long["count"], decoded.count.to_string());
        let kvs = long["kvs"].as_array().expect("keys");
        assert_eq!(kvs.len(), decoded.kvs.len());
        for (json_kv, kv) in kvs.iter().zip(&decoded.kvs) {
            assert_eq!(json_kv["key"], base64(&kv.key));
            assert_eq!(json_kv["mod_revision"], kv.mod_revision.to_string());
            let value = json_kv["value"].as_str().unwrap_or_default();
            assert_eq!(value, base64(&kv.value));
        }
        let some = json!({ "key": "aw==", "range_end": "bA==", "limit": 10 });
        let small = as_json(&member, some).await;
        assert_eq!((&small["kvs"], &small["count"]), (&kvs[..10].into(), &long["count"]));
        assert_eq!((&small["more"], &long["more"]), (&true.into(), &serde_json::Value::Null));
        member.stop().await;
    });
}
