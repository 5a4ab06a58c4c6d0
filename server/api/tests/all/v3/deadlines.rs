//! The header `grpc-timeout`, from a client that has no timer of its own.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::Duration;

use bytes::Bytes;
use quorate_embedded::{Member, block_on};
use quorate_proto::etcdserverpb::LeaseKeepAliveRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_testkit::grpc::{self, encode};

const LOCK: &str = "/v3lockpb.Lock/Lock";
const PUT: &str = "/etcdserverpb.KV/Put";

fn expired() -> (i32, String) {
    (4, "context deadline exceeded".to_owned())
}

async fn call(member: &Member, path: &str, body: &[u8], timeout: &str) -> (i32, String) {
    let port = member.client.address.port();
    grpc::call(port, path, body, &[("grpc-timeout", timeout.as_bytes())]).await.unwrap()
}

/// Returns the number of keys with this first byte.
async fn count(member: &Member, first: u8) -> i64 {
    let mut kv = KvClient::new(member.channel().await);
    kv.range(grpc::range_between([first], [first + 1])).await.unwrap().into_inner().count
}

/// Expiry cleans up as a cancellation does (DEADLINE-1).
#[test]
fn a_waiter_leaves_the_queue_at_its_deadline() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        for lease in [1, 2] {
            grpc::grant(&channel, lease, 600).await;
        }
        LockClient::new(channel).lock(LockRequest { name: "a".into(), lease: 1 }).await.unwrap();
        let campaign = CampaignRequest { name: "a".into(), lease: 2, value: "v".into() };
        for (path, body) in [
            (LOCK, encode(&LockRequest { name: "a".into(), lease: 2 })),
            (LOCK, encode(&LockRequest { name: "a".into(), lease: 0 })),
            ("/v3electionpb.Election/Campaign", encode(&campaign)),
        ] {
            assert_eq!(call(&member, path, &body, "200m").await, expired(), "{path}");
            while count(&member, b'a').await > 1 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        member.stop().await;
    });
}

#[test]
fn each_call_of_a_connection_ends_at_its_own_deadline() {
    block_on(async {
        let member = Member::start().await;
        let mut sender = grpc::connect(member.client.address.port()).await.unwrap();
        let mut start = |path, body: Bytes, timeout| {
            let head = grpc::request(path).header("grpc-timeout", timeout).body(()).unwrap();
            let (response, mut requests) = sender.send_request(head, false).unwrap();
            requests.send_data(body, path.ends_with("Observe")).unwrap();
            (response, requests)
        };
        let watch = encode(&grpc::watch(grpc::watcher("k")));
        let (survivor, _requests) = start("/etcdserverpb.Watch/Watch", watch.clone(), "1H");
        let leader = encode(&LeaderRequest { name: "nobody".into() });
        let renewal = encode(&LeaseKeepAliveRequest { id: 1 });
        let calls = [
            start("/etcdserverpb.Watch/Watch", watch, "300m"),
            start("/etcdserverpb.Lease/LeaseKeepAlive", renewal, "100m"),
            start("/v3electionpb.Election/Observe", leader, "200000u"),
            // The rest of this request never arrives.
            start(PUT, Bytes::from_static(&[0, 0]), "50000000n"),
        ];
        for (response, _requests) in calls {
            assert_eq!(grpc::status(response).await.unwrap(), expired());
        }
        let mut events = survivor.await.unwrap().into_body();
        events.data().await.expect("the watcher is created").unwrap();
        assert_eq!(member.node.watches().keys.watchers(), 1);
        assert_eq!(call(&member, PUT, &encode(&grpc::put("k", "v")), "1H").await.0, 0);
        events.data().await.expect("an event").unwrap();
        member.stop().await;
    });
}

#[test]
fn a_call_with_an_expired_or_malformed_deadline_is_not_executed() {
    block_on(async {
        let member = Member::start().await;
        let put = encode(&grpc::put("k", "v"));
        assert_eq!(call(&member, PUT, &put, "0S").await, expired());
        let (code, message) = call(&member, PUT, &put, "5s").await;
        assert_eq!(code, 13);
        assert!(message.starts_with("malformed grpc-timeout: "), "{message}");
        assert_eq!(count(&member, b'k').await, 0);
        assert_eq!(call(&member, PUT, &put, "99999999H").await.0, 0);
        member.stop().await;
    });
}
