//! Tests what a member holds for Snapshot. `tools/quorate` tests the files.

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use quorate_proto::etcdserverpb::{CompactionRequest, SnapshotRequest};
use quorate_testkit::grpc;

use quorate_embedded::{Member, block_on};

use super::wire::Direct;

#[test]
fn disconnected_snapshot_client_releases_its_state() {
    block_on(async {
        let member = Member::start().await;
        let channel = member.channel().await;
        let mut kv = KvClient::new(channel.clone());
        for n in 0..400 {
            let request = grpc::put("k", "v".repeat(10_000 + n));
            kv.put(request).await.expect("a put");
        }
        let mut maintenance = MaintenanceClient::new(channel.clone());
        let stream = maintenance.snapshot(SnapshotRequest {}).await;
        let mut stream = stream.expect("a stream").into_inner();
        stream.message().await.expect("a first blob");
        let compaction = CompactionRequest { revision: 300, physical: false };
        kv.compact(compaction).await.expect("a compaction");
        drop(stream);
        // Must not hang.
        member.node.state().purged().await;
        member.stop().await;
    });
}

#[test]
fn snapshots_beyond_the_limit_are_refused_until_others_end() {
    block_on(async {
        let member = Member::start().await;
        // More than a snapshot buffers, so it lasts until it is read.
        let put = grpc::put("key", vec![0; 1_000_000]);
        let mut kv = KvClient::new(member.channel().await);
        kv.put(put).await.unwrap();
        let api = quorate_api::grpc::Api::new(member.node.clone(), std::time::Duration::MAX);
        let mut client = MaintenanceClient::new(Direct(api));
        let mut streams = Vec::new();
        for _ in 0..1_600 {
            match client.snapshot(SnapshotRequest {}).await {
                Ok(stream) => streams.push(stream.into_inner()),
                Err(status) => assert_eq!(status.code(), tonic::Code::ResourceExhausted),
            }
        }
        assert_eq!(streams.len(), 16);
        while streams[0].message().await.unwrap().is_some() {}
        // The end of a snapshot is reported after it has made room for the next one.
        drop((client.snapshot(SnapshotRequest {}).await.unwrap(), streams));
        member.stop().await;
    });
}
