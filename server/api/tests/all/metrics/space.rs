//! The quota on live data and its alarm, in both APIs.

use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmType, LeaseGrantRequest, LeaseRevokeRequest, StatusRequest,
    alarm_request::AlarmAction, kv_client::KvClient, lease_client::LeaseClient,
    maintenance_client::MaintenanceClient,
};
use quorate_testkit::grpc;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::metrics::client::HttpClient as _;
use quorate_embedded::{Member, block_on};

const QUOTA: u64 = 1_000_000;
/// Ten of these exceed the quota.
const LARGE: usize = 100_000;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

struct Client {
    kv: KvClient<Channel>,
    maintenance: MaintenanceClient<Channel>,
}

impl Client {
    async fn of(member: &Member) -> Self {
        let channel = member.channel().await;
        Self { kv: KvClient::new(channel.clone()), maintenance: MaintenanceClient::new(channel) }
    }

    async fn put(&mut self, key: &str, len: usize) -> Result<(), Status> {
        self.kv.put(grpc::put(key, vec![b'v'; len])).await.map(drop)
    }

    async fn fill(&mut self) {
        for number in 0.. {
            let Err(refused) = self.put(&format!("k{number}"), LARGE).await else {
                continue;
            };
            assert_eq!(number, 9);
            assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, NO_SPACE));
            return;
        }
    }

    async fn alarm(&mut self, action: AlarmAction, member_id: u64) -> Vec<AlarmMember> {
        let request =
            AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Nospace.into() };
        let response = self.maintenance.alarm(request).await.expect("an answer");
        response.into_inner().alarms
    }

    async fn delete_all(&mut self) {
        let all = grpc::delete_between("\0", "\0");
        let deleted = self.kv.delete_range(all).await.expect("deletes go on");
        let revision = deleted.into_inner().header.expect("a header").revision;
        self.kv.compact(grpc::compaction(revision)).await.expect("compaction goes on");
    }
}

async fn healthy_again(member: &Member, health: &str) {
    while member.fetch("GET /health").await.body != health {
        tokio::task::yield_now().await;
    }
}

const WELL: &str = "{\"health\":\"true\",\"reason\":\"\"}";
const SICK: &str = "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n";

#[test]
fn quota_alarm_is_raised_and_clears_when_space_is_freed() {
    block_on(async {
        let member = Member::start_with(|config| config.member.quota_bytes = Some(QUOTA)).await;
        let mut client = Client::of(&member).await;
        client.fill().await;
        healthy_again(&member, SICK).await;

        // All writes that add data are refused, even small ones. Others work.
        let id = member.node.member_id();
        let refused = client.put("small", 1).await.expect_err("refused");
        assert_eq!((refused.code(), refused.message()), (Code::ResourceExhausted, NO_SPACE));
        let mut leases = LeaseClient::new(member.channel().await);
        let lease = leases.lease_grant(LeaseGrantRequest { id: 0, ttl: 60 }).await;
        assert_eq!(lease.expect_err("refused").message(), NO_SPACE);
        let response = member.fetch("PUT /v2/keys/small?value=x").await;
        let index = response.header("x-etcd-index").expect("an index").to_owned();
        let body = format!(
            "{{\"errorCode\":300,\"message\":\"Raft Internal Error\",\"cause\":\"{NO_SPACE}\",\"index\":{index}}}\n"
        );
        assert_eq!((response.status, response.body), (500, body));
        let raised = vec![AlarmMember { member_id: id, alarm: AlarmType::Nospace.into() }];
        assert_eq!(client.alarm(AlarmAction::Get, 0).await, raised);
        let status = client.maintenance.status(StatusRequest {}).await.expect("a status");
        let errors = status.into_inner().errors;
        assert_eq!(errors, [format!("memberID:{id}  alarm:NOSPACE")]);
        let read = grpc::range("k3");
        let read = client.kv.range(read).await.expect("reads go on");
        assert_eq!(read.into_inner().kvs[0].value.len(), LARGE);

        client.delete_all().await;
        healthy_again(&member, WELL).await;
        assert_eq!(client.alarm(AlarmAction::Get, 0).await, []);
        client.put("small", 1).await.expect("writes work again");
        assert_eq!(member.fetch("PUT /v2/keys/small?value=x").await.status, 201);
        member.stop().await;
    });
}

#[test]
fn a_client_clears_the_alarm_until_a_write_is_refused_again() {
    block_on(async {
        let member = Member::start_with(|config| config.member.quota_bytes = Some(QUOTA)).await;
        let mut client = Client::of(&member).await;
        let id = member.node.member_id();
        client.fill().await;
        healthy_again(&member, SICK).await;
        assert_eq!(client.alarm(AlarmAction::Deactivate, id).await.len(), 1);
        client.put("small", 1).await.expect("it has room");
        healthy_again(&member, WELL).await;
        client.put("large", LARGE).await.expect_err("it has none");
        healthy_again(&member, SICK).await;

        // An alarm raised by a client stays when there is space again.
        client.alarm(AlarmAction::Activate, id).await;
        client.delete_all().await;
        member.node.state().purged().await;
        client.put("small", 1).await.expect_err("the alarm is the client's");
        client.alarm(AlarmAction::Deactivate, id).await;
        client.put("small", 1).await.expect("nothing is in the way");
        member.stop().await;
    });
}

#[test]
fn write_larger_than_the_quota_raises_no_alarm() {
    block_on(async {
        let member = Member::start_with(|config| config.member.quota_bytes = Some(1000)).await;
        let mut client = Client::of(&member).await;
        client.put("large", 1000).await.expect_err("it never fits");
        client.put("small", 1).await.expect("this does");
        client.put("other", 500).await.expect("and this");
        client.put("more", 500).await.expect_err("no more");
        healthy_again(&member, SICK).await;
        member.stop().await;
    });
}

#[test]
fn leases_and_directories_take_space() {
    block_on(async {
        let quota = 1_000;
        let member = Member::start_with(|config| config.member.quota_bytes = Some(quota)).await;
        let mut leases = LeaseClient::new(member.channel().await);
        let grant = LeaseGrantRequest { id: 0, ttl: 60 };
        let mut granted = Vec::new();
        for _ in 0..quota / 28 {
            let lease = leases.lease_grant(grant).await.expect("there is room");
            granted.push(lease.into_inner().id);
        }
        let refused = leases.lease_grant(grant).await.expect_err("there is none");
        assert_eq!(refused.message(), NO_SPACE);
        healthy_again(&member, SICK).await;
        for id in granted {
            let revoked = leases.lease_revoke(LeaseRevokeRequest { id }).await;
            revoked.expect("what frees goes on");
        }
        healthy_again(&member, WELL).await;

        let mut made = 0;
        while made < quota {
            let directory = format!("PUT /v2/keys/{made}?dir=true");
            if member.fetch(&directory).await.status != 201 {
                break;
            }
            made += 1;
        }
        assert_eq!(made, quota / (36 + 2 + 1), "names of one digit and two");
        healthy_again(&member, SICK).await;
        member.stop().await;
    });
}
