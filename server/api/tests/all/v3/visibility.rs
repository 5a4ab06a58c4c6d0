//! The effects of a write are visible when its response is sent.

use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};

use futures_util::FutureExt as _;
use quorate_node::Node;
use quorate_proto::etcdserverpb::PutRequest;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_store::{AlarmKind, Operation, Requester};
use quorate_testkit::grpc;
use tokio::sync::oneshot;

use quorate_embedded::{Member, block_on};

/// A waker that runs a function on the thread that wakes it.
struct Probe(Mutex<Option<Box<dyn FnOnce() + Send>>>);

impl Wake for Probe {
    fn wake(self: Arc<Self>) {
        if let Some(probe) = self.0.lock().expect("no panic").take() {
            probe();
        }
    }
}

/// Proposes a command, and calls `inspect` at the moment when the driver sends the response. No
/// client thread can be faster.
async fn at_response<T: Send + 'static>(
    node: &Node,
    operation: Operation,
    inspect: fn(&Node) -> T,
) -> T {
    let (sender, receiver) = oneshot::channel();
    let inspected = node.clone();
    let probe = Box::new(move || drop(sender.send(inspect(&inspected))));
    let waker = Waker::from(Arc::new(Probe(Mutex::new(Some(probe)))));
    let mut proposal = pin!(node.proposer().propose(&Requester::Member, operation));
    let polled = proposal.as_mut().poll(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    let value = receiver.await.expect("the driver responds");
    let outcome = proposal.await.expect("an outcome");
    outcome.result.expect("no refusal");
    value
}

/// DRIVER-1
#[test]
fn lease_table_is_updated_before_the_response() {
    block_on(async {
        let member = Member::start().await;
        let (node, id) = (&member.node, 7);
        let grant = Operation::LeaseGrant { id, ttl_s: 600 };
        assert_eq!(at_response(node, grant, |node| node.leases().leases_by_end()).await, [id]);
        let revoke = Operation::LeaseRevoke { id };
        let leases = at_response(node, revoke, |node| node.leases().leases_by_end()).await;
        assert!(leases.is_empty());
        member.stop().await;
    });
}

#[test]
fn applied_index_is_updated_before_the_response() {
    block_on(async {
        let member = Member::start().await;
        let status =
            at_response(&member.node, Operation::Tick, |node| node.cluster().status()).await;
        assert_eq!(status.applied, status.committed);
        member.stop().await;
    });
}

#[test]
fn physical_compaction_does_not_mistake_the_previous_purge_for_its_own() {
    block_on(async {
        let member = Member::start().await;
        member.node.state().purged().await;
        let is_purged = |node: &Node| node.state().purged().now_or_never().is_some();
        let compaction = Operation::Compact { revision: 1 };
        assert!(!at_response(&member.node, compaction, is_purged).await);
        member.node.state().purged().await;
        member.stop().await;
    });
}

#[test]
fn nospace_alarm_is_raised_before_the_write_is_refused() {
    block_on(async {
        let member = Member::start_with(|config| config.member.quota_bytes = Some(10_000)).await;
        let put = grpc::put("key", vec![0; 6_000]);
        let mut client = KvClient::new(member.channel().await);
        client.put(put.clone()).await.unwrap();
        let operation = Operation::Put(quorate_proto::convert::put(put).unwrap());
        let outcome = member.node.proposer().propose(&Requester::Member, operation).await;
        assert!(outcome.unwrap().result.is_err());
        let reader = member.node.reader();
        assert!(reader.view(|store| store.is_raised(AlarmKind::NoSpace)).await);
        member.stop().await;
    });
}

#[test]
fn a_client_is_closed_before_the_response() {
    block_on(async {
        // On a single thread, the connection's task runs only if this one waits for it.
        let member = Member::start_with(|config| config.client_threads = 0).await;
        let mut client = KvClient::new(member.channel().await);
        client.put(PutRequest::default()).await.unwrap_err();
        let connections = &member.node.metrics().network.connections;
        assert!(connections.close(connections.all()[0].id).await);
        assert_eq!(connections.count(), 0);
        member.stop().await;
    });
}
