//! Compressed requests, and compressed metrics.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::Read as _;
use std::time::Duration;

use bytes::BytesMut;
use flate2::Compression;
use flate2::bufread::{GzDecoder, GzEncoder};
use http::Request;
use prost::Message;
use quorate_embedded::{Member, block_on};
use quorate_net::memory::Purpose;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_proto::v3electionpb::CampaignRequest;
use quorate_testkit::grpc;

use super::users::enable;

const PUT: &str = "/etcdserverpb.KV/Put";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const GZIP: (&str, &[u8]) = ("grpc-encoding", b"gzip");

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut compressed = Vec::new();
    GzEncoder::new(bytes, Compression::fast()).read_to_end(&mut compressed).unwrap();
    compressed
}

/// Prepends a prefix with the compression flag.
fn flagged(compressed: &[u8]) -> Vec<u8> {
    let mut framed = grpc::framed(compressed);
    framed[0] = 1;
    framed
}

fn compressed(message: &impl Message) -> Vec<u8> {
    flagged(&gzip(&message.encode_to_vec()))
}

async fn call(member: &Member, path: &str, body: &[u8]) -> (i32, String) {
    grpc::call(member.client.address.port(), path, body, &[GZIP]).await.unwrap()
}

#[test]
fn gzip_requests_are_executed() {
    block_on(async {
        let member = Member::start().await;
        let mut kv = KvClient::new(member.channel().await);
        let varied: Vec<u8> = (0..50_000_u32).flat_map(u32::to_le_bytes).collect();
        for value in [vec![], vec![b'v'; 100], vec![b'v'; 1 << 20], varied] {
            let put = grpc::put("k", &value).encode_to_vec();
            let (first, second) = put.split_at(put.len() / 2);
            // A gzip file may have several parts.
            for body in [gzip(&put), [gzip(first), gzip(second)].concat()] {
                kv.delete_range(grpc::delete("k")).await.unwrap();
                assert_eq!(call(&member, PUT, &flagged(&body)).await, (0, String::new()));
                let range = kv.range(grpc::range("k")).await.unwrap().into_inner();
                assert!(range.kvs[0].value == value, "{} bytes", value.len());
            }
        }
        let range = compressed(&grpc::range("k"));
        assert_eq!(call(&member, "/etcdserverpb.KV/RangeStream", &range).await.0, 0);
        member.stop().await;
    });
}

#[test]
fn a_stream_may_mix_gzip_and_uncompressed_messages() {
    block_on(async {
        let member = Member::start().await;
        let mut sender = grpc::connect(member.client.address.port()).await.unwrap();
        let head = grpc::request(WATCH).header(GZIP.0, GZIP.1).body(()).unwrap();
        let (response, mut requests) = sender.send_request(head, false).unwrap();
        let create = |watch_id, key_bytes| {
            grpc::watch(WatchCreateRequest { watch_id, ..grpc::watcher("k".repeat(key_bytes)) })
        };
        let uncompressed = grpc::encode(&create(2, 1)).to_vec();
        let body = [compressed(&create(1, 20_000)), uncompressed, compressed(&create(3, 1))];
        requests.send_data(body.concat().into(), true).unwrap();
        let mut responses = response.await.unwrap().into_body();
        let mut received = BytesMut::new();
        let mut created = Vec::new();
        while created.len() < 3 {
            received.extend_from_slice(&responses.data().await.unwrap().unwrap());
            while let Some(message) = grpc::take_message(&mut received) {
                created.push(WatchResponse::decode(message).unwrap().watch_id);
            }
        }
        assert_eq!(created, [1, 2, 3]);
        member.stop().await;
    });
}

#[test]
fn corrupt_gzip_and_other_encodings_are_refused() {
    block_on(async {
        let member = Member::start().await;
        let valid = gzip(&grpc::put("k", "v").encode_to_vec());
        let mut wrong_checksum = valid.clone();
        wrong_checksum[valid.len() - 5] ^= 1;
        let trailing = [&valid[..], b"x"].concat();
        for body in [&[][..], b"text", &valid[..valid.len() - 1], &wrong_checksum, &trailing] {
            let (code, message) = call(&member, PUT, &flagged(body)).await;
            assert_eq!(code, 13, "{body:?}");
            assert!(message.starts_with("grpc: failed to read decompressed data"), "{message}");
        }
        let port = member.client.address.port();
        for (encoding, code) in [("identity", 13), ("deflate", 12)] {
            let metadata = [("grpc-encoding", encoding.as_bytes())];
            let status = grpc::call(port, PUT, &flagged(&valid), &metadata).await.unwrap();
            assert_eq!(status.0, code, "{encoding}");
        }
        member.stop().await;
    });
}

/// The checks apply to the decompressed size (ENCODING-1).
#[test]
fn gzip_does_not_get_around_the_size_limit_or_the_login() {
    block_on(async {
        let member = Member::start().await;
        let bomb = flagged(&gzip(&vec![0; 1 << 20]).repeat(100));
        let too_large = "grpc: received message after decompression larger than max 2097152";
        for path in [PUT, WATCH] {
            assert_eq!(call(&member, path, &bomb).await, (8, too_large.to_owned()), "{path}");
        }
        let put = compressed(&grpc::put("k", vec![0; 1_600_000]));
        assert_eq!(call(&member, PUT, &put).await.1, "etcdserver: request is too large");

        enable(&mut AuthClient::new(member.channel().await)).await;
        // Once decompressed, these are no valid message, which would be another error.
        let zeros = vec![0; 100_000];
        for path in [PUT, WATCH] {
            let refusal = call(&member, path, &grpc::framed(&zeros)).await;
            assert_ne!(refusal.0, 13);
            assert_eq!(call(&member, path, &flagged(&gzip(&zeros))).await, refusal, "{path}");
        }
        member.stop().await;
    });
}

/// A small request can expand a thousandfold (ENCODING-1, ENCODING-2).
#[test]
fn a_gzip_request_reserves_its_decompressed_size() {
    block_on(async {
        const CAMPAIGN: &str = "/v3electionpb.Election/Campaign";
        let member = Member::start().await;
        let campaign = |value: Vec<u8>| {
            compressed(&CampaignRequest { name: "a".into(), lease: 0, value: value.into() })
        };
        assert_eq!(call(&member, CAMPAIGN, &campaign(Vec::new())).await.0, 0);
        // The second candidate keeps its request while it waits.
        let mut sender = grpc::connect(member.client.address.port()).await.unwrap();
        let head = grpc::request(CAMPAIGN).header(GZIP.0, GZIP.1).body(()).unwrap();
        let (_response, mut request) = sender.send_request(head, false).unwrap();
        request.send_data(campaign(vec![0; 1 << 20]).into(), true).unwrap();
        let mut kv = KvClient::new(member.channel().await);
        while kv.range(grpc::range_between("a", "b")).await.unwrap().into_inner().count < 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let usage = member.node.metrics().network.memory.usage();
        assert!(usage.bytes[Purpose::Input as usize] >= 1 << 20);
        request.send_reset(h2::Reason::CANCEL);
        member.stop().await;
    });
}

#[test]
fn metrics_use_gzip_for_the_callers_that_accept_it() {
    block_on(async {
        let member = Member::start().await;
        let mut sender = grpc::connect(member.metrics.address.port()).await.unwrap();
        let cases = [
            ("", false),
            ("gzip", true),
            ("deflate, GZIP ; q=0.5", true),
            ("zstd, *", true),
            ("identity", false),
            ("gzip;q=0", false),
            ("*, gzip;q=0.000", false),
        ];
        // All at once, so that they share a rendering.
        let responses = cases.map(|(accepted, _)| {
            let request =
                Request::get("http://localhost/metrics").header("accept-encoding", accepted);
            sender.send_request(request.body(()).unwrap(), true).unwrap().0
        });
        for ((accepted, is_gzip), response) in cases.into_iter().zip(responses) {
            let (head, body) = response.await.unwrap().into_parts();
            assert_eq!(head.headers.contains_key("content-encoding"), is_gzip, "{accepted}");
            let mut text = grpc::read_body(body).await;
            if is_gzip {
                let body = std::mem::take(&mut text);
                GzDecoder::new(&body[..]).read_to_end(&mut text).unwrap();
                assert!(body.len() < text.len() / 4);
            }
            assert!(String::from_utf8(text).unwrap().contains("\netcd_server_has_leader 1\n"));
        }
        member.stop().await;
    });
}
