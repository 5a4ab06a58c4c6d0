//! The memory limit of the history.

use std::time::Duration;

use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};

use quorate_embedded::{Member, block_on};

#[test]
fn history_that_reaches_its_bound_is_compacted_and_the_newest_stays_readable() {
    block_on(async {
        let bound = 20_000;
        let member = Member::start_with(|config| config.member.history_memory_bytes = bound).await;
        let mut kv = KvClient::new(member.channel().await);
        let mut put = async |round: i64| {
            let put = PutRequest {
                key: "k".into(),
                value: round.to_string().into(),
                ..PutRequest::default()
            };
            kv.put(put).await.expect("a put")
        };
        for round in 2..=1_000 {
            put(round).await;
        }
        let reader = member.node.reader();
        // It is checked once per second, without a time limit here.
        while reader.view(|store| store.history_bytes()).await > bound {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let (oldest, latest) = reader
            .view(|store| (store.oldest(), store.revision()))
            .await;
        assert!(
            oldest.get() > 250 && oldest < latest,
            "{oldest} of {latest}"
        );
        let mut kv = KvClient::new(member.channel().await);
        for revision in [oldest, latest] {
            let range = RangeRequest {
                key: "k".into(),
                revision: revision.to_wire(),
                ..RangeRequest::default()
            };
            let found = kv.range(range).await.expect("a range").into_inner();
            assert_eq!(found.kvs[0].value, revision.to_string());
        }
        member.stop().await;
    });
}
