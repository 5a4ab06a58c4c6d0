//! Tests the Lock and Election services with several clients and with timeouts.
//! `testdata/conformance/v3.locks.json` covers single clients.

use std::time::Duration;

use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::{
    LeaseLeasesRequest, LeaseRevokeRequest, LeaseTimeToLiveRequest, TxnRequest,
    kv_client::KvClient, lease_client::LeaseClient, request_op::Request as Op,
};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{
    CampaignRequest, LeaderKey, LeaderRequest, ProclaimRequest, ResignRequest,
};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest};
use quorate_testkit::grpc;
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;
use tonic::transport::Channel;
use tonic::{Code, Status};

use quorate_embedded::{Member, block_on};

/// A client with its own connection, and a lease with this id.
struct Client {
    channel: Channel,
    lease: i64,
}

impl Client {
    async fn new(member: &Member, lease: i64) -> Self {
        let channel = member.channel().await;
        grpc::grant(&channel, lease, 600).await;
        Self { channel, lease }
    }

    /// Requests the lock `l`, and returns the call once its key is in the queue.
    async fn request_lock(&self) -> JoinHandle<Result<LockResponse, Status>> {
        let (name, lease) = ("l".into(), self.lease);
        let mut client = LockClient::new(self.channel.clone());
        let call = tokio::spawn(async move {
            let response = client.lock(LockRequest { name, lease }).await;
            response.map(tonic::Response::into_inner)
        });
        self.until(|keys| keys.contains(&format!("l/{lease:x}"))).await;
        call
    }

    async fn unlocks(&self, granted: &LockResponse) -> i64 {
        let key = granted.key.clone();
        let mut client = LockClient::new(self.channel.clone());
        let response = client.unlock(UnlockRequest { key }).await;
        let header = response.expect("unlocked").into_inner().header;
        header.expect("a header").revision
    }

    /// Waits until the keys below `l/` satisfy `are_so`.
    async fn until(&self, are_so: impl Fn(&[String]) -> bool) {
        let below = grpc::range_between("l/", "l0");
        let mut client = KvClient::new(self.channel.clone());
        loop {
            let found = client.range(below.clone()).await.expect("a range");
            let keys = found.into_inner().kvs.into_iter();
            let keys: Vec<_> =
                keys.map(|kv| String::from_utf8_lossy(&kv.key).into_owned()).collect();
            if are_so(&keys) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Writes on the condition that the lock is still held. Returns whether it succeeded.
    async fn writes(&self, granted: &LockResponse) -> bool {
        let created = TargetUnion::CreateRevision(granted.create_revision);
        let guard = grpc::compare(&granted.key, CompareResult::Equal, created);
        let put = Op::RequestPut(grpc::put("data", ""));
        let txn = TxnRequest { compare: vec![guard], ..grpc::txn([put]) };
        let response = KvClient::new(self.channel.clone()).txn(txn).await;
        response.expect("a txn").into_inner().succeeded
    }
}

async fn granted(call: JoinHandle<Result<LockResponse, Status>>) -> LockResponse {
    call.await.expect("no panic").expect("it is held")
}

#[test]
fn lock_is_granted_in_order_with_rising_fencing_tokens() {
    block_on(async {
        let member = Member::start().await;
        let mut clients = Vec::new();
        for lease in 1..=3 {
            clients.push(Client::new(&member, lease).await);
        }
        let first = granted(clients[0].request_lock().await).await;
        let second = clients[1].request_lock().await;
        let third = clients[2].request_lock().await;
        assert!(clients[0].writes(&first).await);
        assert!(!second.is_finished() && !third.is_finished());
        let revision = clients[0].unlocks(&first).await;
        let second = granted(second).await;
        assert!(!clients[0].writes(&first).await, "it is another's");
        assert!(clients[1].writes(&second).await);
        // A read at the header's revision must include the previous holder's writes.
        assert!(second.header.expect("a header").revision >= revision);
        assert!(!third.is_finished());
        clients[1].unlocks(&second).await;
        let third = granted(third).await;
        let tokens = [&first, &second, &third].map(|granted| granted.create_revision);
        assert!(tokens.is_sorted_by(|a, b| a < b), "{tokens:?}");
        drop(clients);
        member.stop().await;
    });
}

/// Clients use the header's revision as a fencing token, and a further step could fail.
#[test]
fn lock_that_is_free_or_held_by_the_same_lease_is_granted_without_a_further_read() {
    block_on(async {
        let member = Member::start().await;
        let client = Client::new(&member, 1).await;
        let mut locks = LockClient::new(client.channel.clone());
        let request = LockRequest { name: "l".into(), lease: client.lease };
        let reads = member.node.metrics().ranges.get();
        let first = locks.lock(request.clone()).await.expect("it is free").into_inner();
        assert_eq!(first.header.expect("a header").revision, first.create_revision);
        let mut kv = KvClient::new(client.channel.clone());
        for number in 0..40 {
            kv.put(grpc::put(format!("l/waiter{number}"), "")).await.expect("a put");
        }
        let again = locks.lock(request).await.expect("its lease holds it").into_inner();
        assert_eq!(again.create_revision, first.create_revision);
        assert_eq!(member.node.metrics().ranges.get(), reads);
        drop((client, locks, kv));
        member.stop().await;
    });
}

#[test]
fn cancelled_lock_call_leaves_the_queue() {
    block_on(async {
        let member = Member::start().await;
        let first = Client::new(&member, 1).await;
        let lock = granted(first.request_lock().await).await;
        // A cancelled call, and one whose connection was closed.
        let second = Client::new(&member, 2).await;
        second.request_lock().await.abort();
        first.until(|keys| keys == ["l/1"]).await;
        let third = Client::new(&member, 3).await;
        let call = third.request_lock().await;
        call.abort();
        drop((call, third));
        first.until(|keys| keys == ["l/1"]).await;
        // The same over JSON, with a separate lease.
        let address = member.url.strip_prefix("http://").expect("a URL");
        let mut socket = tokio::net::TcpStream::connect(address).await.expect("a socket");
        let request = "POST /v3/lock/lock HTTP/1.1\r\nHost: localhost\r\nContent-Length: 15\r\n\r\n{\"name\":\"bA==\"}";
        let sent = socket.write_all(request.as_bytes()).await;
        sent.expect("it is read");
        first.until(|keys| keys.len() == 2).await;
        drop(socket);
        first.until(|keys| keys == ["l/1"]).await;
        first.unlocks(&lock).await;
        drop((first, second));
        member.stop().await;
    });
}

#[test]
fn implicit_lease_is_renewed_while_the_call_waits() {
    block_on(async {
        let member = Member::start().await;
        let first = Client::new(&member, 1).await;
        granted(first.request_lock().await).await;
        let (name, lease) = ("l".into(), 0);
        let mut waiting = LockClient::new(first.channel.clone());
        let call = tokio::spawn(async move { waiting.lock(LockRequest { name, lease }).await });
        first.until(|keys| keys.len() == 2).await;
        let mut leases = LeaseClient::new(first.channel.clone());
        let all = leases.lease_leases(LeaseLeasesRequest::default()).await;
        let all = all.expect("a list").into_inner().leases.into_iter();
        let id = all.map(|lease| lease.id).find(|id| *id != 1);
        let id = id.expect("it has one");
        let mut left = i64::MAX;
        loop {
            let request = LeaseTimeToLiveRequest { id, keys: false };
            let response = leases.lease_time_to_live(request).await;
            let ttl = response.expect("an answer").into_inner().ttl;
            assert!(ttl >= 0, "it has ended");
            if ttl > left {
                break;
            }
            left = ttl;
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        call.abort();
        drop((first, leases, call));
        member.stop().await;
    });
}

#[test]
fn waiting_lock_call_ends_with_its_lease_or_the_member() {
    block_on(async {
        let member = Member::start().await;
        let first = Client::new(&member, 1).await;
        granted(first.request_lock().await).await;
        let (second, third) = (Client::new(&member, 2).await, Client::new(&member, 3).await);
        let (lost, waits) = (second.request_lock().await, third.request_lock().await);
        let revoke = LeaseRevokeRequest { id: 2 };
        let mut leases = LeaseClient::new(second.channel.clone());
        leases.lease_revoke(revoke).await.expect("revoked");
        let status = lost.await.expect("no panic").expect_err("no lock");
        let expected = (Code::Unknown, "mutex: session is expired");
        assert_eq!((status.code(), status.message()), expected);
        assert!(!waits.is_finished());
        member.stop().await;
        let status = waits.await.expect("no panic").expect_err("no lock");
        let expected = (Code::Unknown, "etcdserver: server stopped");
        assert_eq!((status.code(), status.message()), expected);
    });
}

#[test]
fn observer_receives_each_proclamation_and_each_leader() {
    block_on(async {
        let member = Member::start().await;
        let (one, two) = (Client::new(&member, 1).await, Client::new(&member, 2).await);
        let mut client = ElectionClient::new(one.channel.clone());
        let campaign = |client: &Client, value: &'static str| {
            let mut election = ElectionClient::new(client.channel.clone());
            let request =
                CampaignRequest { name: "e".into(), lease: client.lease, value: value.into() };
            async move {
                let response = election.campaign(request).await.expect("elected");
                response.into_inner().leader.expect("a leader")
            }
        };
        // There may not be a leader yet.
        let observe = client.observe(LeaderRequest { name: "e".into() });
        let (observed, leader) = tokio::join!(observe, campaign(&one, "0"));
        let mut observed = observed.expect("a stream").into_inner();
        let mut next_value = async || {
            let next = observed.message().await.expect("no error").expect("more");
            let kv = next.kv.expect("a leader");
            assert!(next.header.expect("a header").revision >= kv.mod_revision);
            String::from_utf8_lossy(&kv.value).into_owned()
        };
        assert_eq!(next_value().await, "0");
        let next = tokio::spawn(campaign(&two, "next"));
        for number in 1..=20 {
            let proclaimed = proclaim(&mut client, &leader, &number.to_string()).await;
            proclaimed.expect("it leads");
        }
        for number in 1..=20 {
            assert_eq!(next_value().await, number.to_string());
        }
        let resign = ResignRequest { leader: Some(leader.clone()) };
        client.resign(resign).await.expect("resigned");
        assert!(next.await.expect("no panic").rev > leader.rev);
        assert_eq!(next_value().await, "next");
        let late = proclaim(&mut client, &leader, "late").await;
        assert_eq!(late.expect_err("refused").message(), "election: not leader");
        drop((observed, client, one, two));
        member.stop().await;
    });
}

async fn proclaim(
    client: &mut ElectionClient<Channel>,
    leader: &LeaderKey,
    value: &str,
) -> Result<(), Status> {
    let request = ProclaimRequest { leader: Some(leader.clone()), value: value.to_owned().into() };
    client.proclaim(request).await.map(|_| ())
}
