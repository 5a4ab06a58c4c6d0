//! The call `Activity`: the load and the events of all members.

use std::time::Duration;

use quorate_embedded::block_on;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::inspect::inspect_client::InspectClient;
use quorate_proto::inspect::{ActivityRequest, MemberActivity};
use quorate_testkit::grpc::put;

use super::cluster::Cluster;

#[test]
fn samples_of_another_member_count_its_requests_but_not_those_of_operators() {
    block_on(async {
        let cluster = Cluster::start(2).await;
        let mut kv = KvClient::new(cluster.members[1].channel().await);
        for _ in 0..7 {
            kv.put(put("a", "b")).await.expect("a put");
        }
        let mut inspect = InspectClient::new(cluster.members[0].channel().await);
        let request =
            ActivityRequest { samples: u32::MAX, events: u32::MAX, ..ActivityRequest::default() };
        let requests = |member: &MemberActivity| -> u64 {
            member.samples.iter().map(|sample| sample.requests).sum()
        };
        let response = loop {
            let response = inspect.activity(request.clone()).await.expect("it serves");
            let response = response.into_inner();
            let [first, second] = &response.members[..] else {
                panic!("{response:?}");
            };
            if !first.samples.is_empty() && requests(second) >= 7 {
                break response;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        };
        let members = response.members.iter();
        let totals = members.map(|member| (&member.name[..], requests(member)));
        assert_eq!(totals.collect::<Vec<_>>(), [("m1", 0), ("m2", 7)]);
        let samples = &response.members[1].samples;
        assert!(samples.iter().any(|sample| sample.request_p99_us > 0));
        assert!(samples.iter().any(|sample| sample.sync_p99_us > 0));
        let starts = response.events.iter().filter(|one| one.topic == "restart");
        assert_eq!(starts.count(), 2, "{:?}", response.events);

        let nothing = inspect.activity(ActivityRequest::default()).await;
        let nothing = nothing.expect("it serves").into_inner();
        assert!(nothing.events.is_empty());
        for member in nothing.members {
            assert!(member.samples.is_empty() && member.clients.is_empty());
        }
        for member in cluster.members {
            member.stop().await;
        }
    });
}
