//! Calls of the Lock and Election services that outlast their token or their user's rights.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::time::{Duration, SystemTime};

use jsonwebtoken::{EncodingKey, Header};
use quorate_proto::etcdserverpb::{
    AuthUserDeleteRequest, AuthUserRevokeRoleRequest, auth_client::AuthClient, kv_client::KvClient,
};
use quorate_proto::v3electionpb::election_client::ElectionClient;
use quorate_proto::v3electionpb::{CampaignRequest, LeaderRequest};
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::grpc::{self, by, log_in};
use serde_json::json;
use tokio::task::JoinHandle;
use tonic::Status;
use tonic::transport::Channel;

use super::users::{SECRET, enable, signed};
use quorate_embedded::{Member, block_on};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

type Call = JoinHandle<Result<(), Status>>;

/// The queue of the lock `a`, which root holds with the lease 1. The leases 2 to 4 exist, too.
struct Queue {
    member: Member,
    channel: Channel,
    root: String,
}

impl Queue {
    async fn start() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let member = Member::start_with(|config| config.member.logins = signed(&directory)).await;
        let channel = member.channel().await;
        for id in 1..=4 {
            grpc::grant(&channel, id, 600).await;
        }
        let mut auth = AuthClient::new(channel.clone());
        enable(&mut auth).await;
        let root = log_in(&mut auth, "root").await;
        let queue = Self { member, channel, root };
        queue.lock(&queue.root, 1).await.unwrap().unwrap();
        queue
    }

    fn lock(&self, token: &str, lease: i64) -> Call {
        let (name, mut client) = ("a".into(), LockClient::new(self.channel.clone()));
        let request = by(token, LockRequest { name, lease });
        tokio::spawn(async move { client.lock(request).await.map(drop) })
    }

    fn campaign(&self, token: &str, lease: i64) -> Call {
        let (name, value) = ("a".into(), "al".into());
        let request = by(token, CampaignRequest { name, lease, value });
        let mut client = ElectionClient::new(self.channel.clone());
        tokio::spawn(async move { client.campaign(request).await.map(drop) })
    }

    async fn len(&self) -> i64 {
        let range = grpc::range_between("a/", "a0");
        let mut kv = KvClient::new(self.channel.clone());
        let response = kv.range(by(&self.root, range)).await;
        response.expect("a range").into_inner().count
    }

    async fn wait_for_len(&self, len: i64) {
        while self.len().await != len {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts a call with a token that expires soon, and waits until its key is in the queue.
    async fn enter(&self, call: impl Fn(&str) -> Call) -> Call {
        let len = self.len().await;
        let mut started = call(&short_token());
        while self.len().await == len {
            // On a busy machine, the token may expire before the call begins.
            if started.is_finished() {
                started = call(&short_token());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        started
    }
}

/// A token of al that expires within two seconds.
fn short_token() -> String {
    let now = SystemTime::UNIX_EPOCH.elapsed().expect("a clock").as_secs();
    let claims = json!({ "username": "al", "revision": u64::MAX, "exp": now + 1 });
    let key = EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
    jsonwebtoken::encode(&Header::default(), &claims, &key).expect("a token")
}

#[test]
fn calls_that_outlast_their_token_leave_the_queue_or_get_their_turn() {
    block_on(async {
        let queue = Queue::start().await;
        let cancelled = [
            queue.enter(|token| queue.lock(token, 2)).await,
            queue.enter(|token| queue.lock(token, 0)).await,
            queue.enter(|token| queue.campaign(token, 3)).await,
        ];
        let waiting = queue.enter(|token| queue.campaign(token, 4)).await;
        let mut elections = ElectionClient::new(queue.channel.clone());
        let (last_token, mut leaders) = loop {
            let token = short_token();
            let request = by(&token, LeaderRequest { name: "a".into() });
            if let Ok(leaders) = elections.observe(request).await {
                break (token, leaders.into_inner());
            }
        };
        let mut kv = KvClient::new(queue.channel.clone());
        while kv.range(by(&last_token, grpc::range("a"))).await.is_ok() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        cancelled.iter().for_each(JoinHandle::abort);
        queue.wait_for_len(2).await;
        let unlock = by(&queue.root, UnlockRequest { key: "a/1".into() });
        let mut locks = LockClient::new(queue.channel.clone());
        locks.unlock(unlock).await.expect("unlocked");
        waiting.await.unwrap().expect("elected");
        for key in ["a/1", "a/4"] {
            let leader = leaders.message().await.unwrap().expect("a leader");
            assert_eq!(leader.kv.expect("a key").key, key);
        }
        queue.member.stop().await;
    });
}

#[test]
fn calls_whose_user_loses_the_rights_fail_and_leave_the_queue() {
    let test = async |cause: &str, error: &str| {
        let queue = Queue::start().await;
        let mut auth = AuthClient::new(queue.channel.clone());
        let al = log_in(&mut auth, "al").await;
        let calls = [queue.lock(&al, 2), queue.lock(&al, 0), queue.campaign(&al, 3)];
        queue.wait_for_len(4).await;
        let (root, name) = (&queue.root, "al".to_owned());
        let changed = match cause {
            "role" => {
                let role = "r".to_owned();
                let request = by(root, AuthUserRevokeRoleRequest { name, role });
                auth.user_revoke_role(request).await.map(drop)
            }
            "password" => {
                let request = grpc::new_password(&name, "new");
                auth.user_change_password(by(root, request)).await.map(drop)
            }
            _ => {
                let request = by(root, AuthUserDeleteRequest { name });
                auth.user_delete(request).await.map(drop)
            }
        };
        changed.expect(cause);
        for call in calls {
            let status = call.await.unwrap().expect_err(cause);
            assert!(status.message().ends_with(error), "{cause}: {status}");
        }
        queue.wait_for_len(1).await;
        queue.member.stop().await;
    };
    block_on(async {
        tokio::join!(
            test("role", "permission denied"),
            test("password", "is old"),
            test("user", "permission denied"),
        );
    });
}
