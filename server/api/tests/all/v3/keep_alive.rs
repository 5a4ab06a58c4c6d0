//! Keepalive streams with many requests.

use quorate_node::MAX_RENEWALS;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, LeaseKeepAliveRequest};
use tonic::transport::Endpoint;

use quorate_embedded::{Member, block_on};

#[test]
fn responses_to_a_hundred_batches_of_keepalives_keep_their_order() {
    block_on(async {
        let member = Member::start().await;
        // h2 closes the connection if its unread small frames exceed a share of this window.
        let endpoint = Endpoint::from_shared(member.url.clone()).expect("a URL");
        let endpoint = endpoint.initial_connection_window_size(1 << 30);
        let mut client = LeaseClient::new(endpoint.connect().await.expect("it listens"));
        // Lease 0 does not exist.
        for id in 1..7 {
            let grant = LeaseGrantRequest { id, ttl: 600 * id };
            client.lease_grant(grant).await.expect("a lease");
        }
        let ids = || (0..100 * MAX_RENEWALS as i64).map(|number| number % 7);
        let requests = tokio_stream::iter(ids().map(|id| LeaseKeepAliveRequest { id }));
        let stream = client.lease_keep_alive(requests).await.expect("a stream");
        let mut responses = stream.into_inner();
        for id in ids() {
            let response = responses.message().await.unwrap().expect("a response");
            assert_eq!((response.id, response.ttl), (id, 600 * id));
        }
        assert_eq!(responses.message().await.unwrap(), None);
        member.stop().await;
    });
}
