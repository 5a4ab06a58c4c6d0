//! What clients of a cluster see while it is a copy of another one.

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseTimeToLiveRequest, RangeResponse};
use quorate_proto::health::HealthCheckRequest;
use quorate_proto::health::health_check_response::ServingStatus;
use quorate_proto::health::health_client::HealthClient;
use quorate_proto::mirrorpb::mirror_client::MirrorClient;
use quorate_proto::mirrorpb::{BeginRequest, EndRequest, Lease, Write, WriteRequest};
use quorate_proto::mvccpb::KeyValue;
use quorate_testkit::{grpc, http};
use tonic::transport::Channel;
use tonic::{Code, Status};

use quorate_embedded::{Member, block_on};

const ID: i64 = 7;

#[test]
fn a_mirror_refuses_reads_until_it_is_complete_and_writes_until_it_ends() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        let mut mirror = MirrorClient::new(channel.clone());
        let begin = BeginRequest { source: 1, complete_at: 9, attempt: 0 };
        mirror.begin(begin).await.expect("an empty cluster");
        mirror.write(writes(1, 8)).await.expect("the first part");
        let refused = read(&channel).await.expect_err("keys are missing");
        assert_eq!(refused.code(), Code::Unavailable);
        assert!(refused.message().contains("does not have all keys yet"));
        let v2 = http::fetch(member.client.address, "GET /v2/keys/a", "", "").await;
        assert!(v2.body.contains("does not have all keys yet"), "{v2}");

        let mut health = HealthClient::new(channel.clone());
        let status = health.check(HealthCheckRequest::default()).await.expect("a status");
        assert_eq!(status.get_ref().status(), ServingStatus::NotServing);
        let changes = health.watch(HealthCheckRequest::default()).await;
        let mut changes = changes.expect("a stream").into_inner();
        let mut next_status = async || changes.message().await.unwrap().unwrap().status();
        assert_eq!(next_status().await, ServingStatus::NotServing);

        mirror.write(writes(8, 9)).await.expect("the last part");
        assert_eq!(next_status().await, ServingStatus::Serving);
        let found = read(&channel).await.expect("a complete copy");
        let revisions = |kv: &KeyValue| (kv.create_revision, kv.mod_revision, kv.version, kv.lease);
        assert_eq!(revisions(&found.kvs[0]), (3, 9, 9, ID));
        let refused = put(&channel).await.expect_err("it is read-only");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        assert!(refused.message().contains("read-only"));
        assert!(has_migration_finding(&member).await);
        let refused = time_to_live(&channel).await.expect_err("no time runs");
        assert_eq!(refused.code(), Code::FailedPrecondition);
        let again = mirror.write(writes(8, 9)).await.expect_err("a repetition");
        assert_eq!(again.code(), Code::Aborted);

        mirror
            .end(EndRequest { revision: 9, ..EndRequest::default() })
            .await
            .expect("the latest revision");
        put(&channel).await.expect("an ordinary cluster");
        assert!(!has_migration_finding(&member).await);
        let left = time_to_live(&channel).await.expect("a lease with its full time");
        assert!((50..=60).contains(&left), "{left}");
        member.stop().await;
    });
}

#[test]
fn a_batch_waits_for_the_one_before_it() {
    block_on(async {
        let member = Member::start().await;
        let mut first = MirrorClient::new(member.channel().await);
        let mut second = first.clone();
        let begin = BeginRequest { source: 1, complete_at: 9, attempt: 0 };
        first.begin(begin).await.expect("an empty cluster");
        let (later, earlier) = tokio::join!(second.write(writes(8, 9)), async {
            // Its round trip lets the other request arrive.
            first.begin(begin).await?;
            first.write(writes(1, 8)).await
        });
        earlier.expect("the first batch");
        later.expect("the second batch");
        member.stop().await;
    });
}

/// A change of `a` at `revision`.
fn writes(after: i64, revision: i64) -> WriteRequest {
    let kv = KeyValue {
        key: "a".into(),
        value: revision.to_string().into(),
        create_revision: 3,
        mod_revision: revision,
        version: revision,
        lease: ID,
    };
    WriteRequest {
        after,
        revision,
        compacted: -1,
        leases: vec![Lease { id: ID, ttl: 60 }],
        writes: vec![Write { kv: Some(kv), sub: 0 }],
    }
}

async fn read(channel: &Channel) -> Result<RangeResponse, Status> {
    let found = KvClient::new(channel.clone()).range(grpc::range("a")).await?;
    Ok(found.into_inner())
}

async fn put(channel: &Channel) -> Result<(), Status> {
    KvClient::new(channel.clone()).put(grpc::put("b", "")).await.map(drop)
}

async fn time_to_live(channel: &Channel) -> Result<i64, Status> {
    let request = LeaseTimeToLiveRequest { id: ID, keys: false };
    let mut client = LeaseClient::new(channel.clone());
    Ok(client.lease_time_to_live(request).await?.into_inner().ttl)
}

async fn has_migration_finding(member: &Member) -> bool {
    let response = http::fetch(member.client.address, "POST /v3/inspect/members", "", "{}").await;
    response.body.contains("it is the target of a migration")
}
