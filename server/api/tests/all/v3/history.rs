//! The memory limits of the history and of a member.

use std::time::Duration;

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_testkit::grpc;

use quorate_embedded::{Member, block_on};

// MAINTENANCE-7
#[test]
fn keys_that_exceed_the_memory_are_refused_until_some_are_deleted() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.memory_limit_bytes = Some(1 << 20)).await;
        let (mut kv, inspector) = (KvClient::new(member.channel().await), member.node.inspector());
        let put = |number: u32| grpc::put(format!("{number:04000}"), "");
        let mut number = 0;
        let refusal = loop {
            number += 1;
            if let Err(refusal) = kv.put(put(number)).await {
                break refusal;
            }
        };
        assert!(
            refusal.message().contains("space exceeded") && number > 25,
            "{refusal} at {number}"
        );
        assert!(inspector.local_status().await.is_memory_short);
        kv.delete_range(grpc::delete_between("0", "1")).await.expect("a deletion");
        while kv.put(put(0)).await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        member.stop().await;
    });
}

#[test]
fn history_that_reaches_its_bound_is_compacted_and_the_newest_stays_readable() {
    block_on(async {
        let bound = 20_000;
        let member = Member::start_with(|config| config.member.history_memory_bytes = bound).await;
        let mut kv = KvClient::new(member.channel().await);
        let mut put =
            async |round: i64| kv.put(grpc::put("k", round.to_string())).await.expect("a put");
        for round in 2..=1_000 {
            put(round).await;
        }
        let reader = member.node.reader();
        // It is checked once per second, without a time limit here.
        while reader.view(|store| store.history_memory_bytes()).await > bound {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (oldest, latest) = reader.view(|store| (store.oldest(), store.revision())).await;
        assert!(oldest.get() > 250 && oldest < latest, "{oldest} of {latest}");
        let mut kv = KvClient::new(member.channel().await);
        for revision in [oldest, latest] {
            let range = RangeRequest { revision: revision.to_wire(), ..grpc::range("k") };
            let found = kv.range(range).await.expect("a range").into_inner();
            assert_eq!(found.kvs[0].value, revision.to_string());
        }
        member.stop().await;
    });
}
