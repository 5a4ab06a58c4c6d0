//! Responses and watches a hundred times beyond the constants that split them.
//!
//! That is the size in the test target `full`. The short forms still cross these constants.

use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use quorate_proto::convert;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    HashKvRequest, PutRequest, RangeRequest, SnapshotRequest, WatchCreateRequest, WatchResponse,
    request_op,
};
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{NamesRequest, UsageRequest, WritesRequest};
use quorate_store::Requester;
use quorate_testkit::grpc;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::IS_FULL;
use quorate_embedded::{Member, block_on};

fn key(number: usize) -> Bytes {
    format!("/k/{number:06}").into()
}

fn put(number: usize) -> PutRequest {
    grpc::put(key(number), "")
}

/// Watches all keys from a revision on.
async fn watch(member: &Member, start_revision: i64) -> Streaming<WatchResponse> {
    let request = grpc::watch(WatchCreateRequest {
        start_revision,
        fragment: true,
        ..grpc::watcher_between("/k/", "/k0")
    });
    let mut client = WatchClient::new(member.channel().await);
    let responses = client.watch(stream::iter([request])).await;
    let mut responses = responses.expect("a stream").into_inner();
    let created = responses.message().await.expect("a response");
    assert!(created.is_some_and(|response| response.created));
    responses
}

/// Counts the lines or other separators in the body of a v2 request, up to `max`.
async fn count_in_v2(member: &Member, query: &str, separator: u8, max: usize) -> usize {
    let request = Request::get(query).body(Body::empty()).expect("a request");
    let mut body = quorate_embedded::respond(&member.node, request).await.into_body();
    let mut count = 0;
    while count < max
        && let Some(frame) = body.frame().await
    {
        let piece = frame.expect("no reset").into_data().expect("data");
        count += piece.iter().filter(|byte| **byte == separator).count();
    }
    count
}

/// Checks the lists and sums of `keys` keys that were written 10,000 at a time.
async fn check_inspect(inspect: &mut InspectClient<Channel>, keys: usize) {
    let (prefix, limit) = (Bytes::from("/k/"), i64::MAX);
    let request = NamesRequest { prefix: prefix.clone(), limit, ..NamesRequest::default() };
    let page = inspect.names(request).await.expect("names").into_inner();
    assert!(page.names.into_iter().eq((0..10_000).map(key)));
    assert!(key(9_999) < page.next && page.next <= key(10_000));

    let request = UsageRequest { prefix: prefix.clone(), ..UsageRequest::default() };
    let usage = inspect.usage(request).await.expect("usage").into_inner();
    assert_eq!((usage.groups.len(), usage.more), (100, true));
    assert_eq!(usage.total.map(|total| total.keys), Some(keys as i64));

    for (since_revision, count) in [(0, 10_000), (1, keys.min(100_000) as i64)] {
        let request =
            WritesRequest { prefix: prefix.clone(), since_revision, ..WritesRequest::default() };
        let writes = inspect.writes(request).await.expect("writes").into_inner();
        assert_eq!(writes.total.map(|total| total.count), Some(count));
    }
}

#[test]
fn every_read_returns_all_of_410_000_keys() {
    const KEYS: usize = if IS_FULL { 410_000 } else { 20_000 };
    block_on(async {
        let member = Member::start_with(|config| config.member.max_txn_ops = 10_000).await;
        let channel = member.channel().await;
        let mut kv = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
        for first in (0..KEYS).step_by(10_000) {
            let puts = (first..first + 10_000).map(put).map(request_op::Request::RequestPut);
            kv.txn(grpc::txn(puts)).await.unwrap();
        }

        let all = grpc::range_between("/k/", "/k0");
        let rows = kv.range(all.clone()).await.unwrap().into_inner().kvs;
        assert!(rows.into_iter().map(|row| row.key).eq((0..KEYS).map(key)));
        let descending = RangeRequest { sort_order: 2, ..all.clone() };
        let rows = kv.range(descending).await.unwrap().into_inner().kvs;
        let keys = rows.into_iter().map(|row| row.key);
        assert!(keys.eq((0..KEYS).rev().map(key)));
        // One object for each key, the directory and the response.
        let objects = count_in_v2(&member, "/v2/keys/k", b'{', usize::MAX).await;
        assert_eq!(objects, KEYS + 2);
        let query = "/v2/keys/k?wait=true&recursive=true&stream=true&waitIndex=2";
        assert_eq!(count_in_v2(&member, query, b'\n', KEYS).await, KEYS);

        check_inspect(&mut InspectClient::new(channel.clone()), KEYS).await;

        let mut maintenance = MaintenanceClient::new(channel);
        let mut hash = async |revision| {
            let response = maintenance.hash_kv(HashKvRequest { revision }).await;
            response.unwrap().into_inner().hash
        };
        let last = 1 + KEYS as i64 / 10_000;
        assert_ne!(hash(last - 1).await, hash(last).await, "the last keys count");
        let blobs = maintenance.snapshot(SnapshotRequest {}).await.unwrap();
        let blobs = blobs.into_inner().map(|blob| blob.unwrap().blob);
        assert!(blobs.count().await > KEYS / 4_100);

        // One revision with an event for every key.
        kv.delete_range(grpc::delete_between(all.key, all.range_end)).await.unwrap();
        let mut responses = watch(&member, 2).await;
        let mut expected = (0..KEYS).chain(0..KEYS).map(key).peekable();
        while expected.peek().is_some() {
            for event in responses.message().await.unwrap().unwrap().events {
                assert_eq!(Some(event.kv.unwrap().key), expected.next());
            }
        }
        member.stop().await;
    });
}

/// WATCHER-2
#[test]
fn a_replay_of_100_000_revisions_can_be_resumed_from_every_header() {
    const REVISIONS: usize = if IS_FULL { 100_000 } else { 10_000 };
    block_on(async {
        let member = Member::start().await;
        let write = async |number: usize| {
            let put = quorate_store::Operation::Put(convert::put(put(number % 7)).unwrap());
            member.node.proposer().propose(&Requester::Member, put).await.unwrap();
        };
        stream::iter(0..REVISIONS).for_each_concurrent(500, write).await;

        let (mut responses, mut revision) = (watch(&member, 2).await, 1);
        while revision <= REVISIONS as i64 {
            let response = responses.message().await.unwrap().unwrap();
            for event in response.events {
                revision += 1;
                assert_eq!(event.kv.unwrap().mod_revision, revision);
            }
            assert_eq!(response.header.unwrap().revision, revision);
        }
        member.stop().await;
    });
}
