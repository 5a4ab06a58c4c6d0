//! Users over gRPC: how calls authenticate, and what they may then do.

use std::time::Duration;

use futures_util::future::select_all;
use jsonwebtoken::{EncodingKey, Header};
use quorate_daemon::config::{Config, JwtKeys, LoginConfig, TokenKind};
use quorate_proto::authpb::{Permission, UserAddOptions};
use quorate_proto::etcdserverpb::{
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, AuthenticateRequest, LeaseGrantRequest, LeaseKeepAliveRequest,
    LeaseLeasesRequest, PutRequest, SnapshotRequest, WatchResponse, auth_client::AuthClient,
    kv_client::KvClient, lease_client::LeaseClient, maintenance_client::MaintenanceClient,
    watch_client::WatchClient,
};
use quorate_proto::v3electionpb::LeaderRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use quorate_proto::v3lockpb::{LockRequest, UnlockRequest};
use quorate_testkit::grpc::{self, by, log_in};
use quorate_testkit::http;
use serde_json::json;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use tokio_stream::StreamExt as _;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::http2::{connect, send_cut};
use quorate_embedded::{Member, block_on};

pub(super) const SECRET: &str = "known to all members";
/// bcrypt's hash of "pw" in base64. Its cost takes about 50 ms in a debug build.
const COSTLY: &str =
    "JDJiJDA4JGFiY2RlZmdoaWprbG1ub3BxcnN0dXVXZGRZNWdWbXhBSzFFRHROWlF5ai4ucTRtbURUTDJX";

fn cheap(tokens: TokenKind) -> LoginConfig {
    LoginConfig { tokens, bcrypt_cost: 4, ..Config::default().member.logins }
}

fn put(key: &str, lease: i64) -> PutRequest {
    PutRequest { lease, ..grpc::put(key, "") }
}

/// Full access to `a` up to `b`.
fn permission() -> Permission {
    Permission { perm_type: 2, key: "a".into(), range_end: "b".into() }
}

/// Grants the role r access to `a` up to `b`.
async fn grant(auth: &mut AuthClient<Channel>, token: &str) {
    let grant = AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: Some(permission()) };
    let granted = auth.role_grant_permission(by(token, grant)).await;
    granted.expect("granted");
}

async fn grant_role(auth: &mut AuthClient<Channel>, token: &str, user: &str, role: &str) {
    let (user, role) = (user.to_owned(), role.to_owned());
    let grant = AuthUserGrantRoleRequest { user, role };
    let granted = auth.user_grant_role(by(token, grant)).await;
    granted.expect("granted");
}

/// Adds root, and al with full access to `a` up to `b`, then enables authentication.
pub(super) async fn enable(auth: &mut AuthClient<Channel>) {
    grpc::enable_auth(auth, "al", "r", permission()).await;
}

/// Signed tokens, with a secret in this directory.
pub(super) fn signed(directory: &TempDir) -> LoginConfig {
    let secret = directory.path().join("secret");
    std::fs::write(&secret, SECRET).expect("a file");
    cheap(TokenKind::Jwt(JwtKeys {
        method: "HS256".parse().expect("a method"),
        public: None,
        private: Some(secret),
        ttl: Duration::from_secs(600),
    }))
}

fn refused<T: std::fmt::Debug>(response: Result<T, Status>) -> (Code, String) {
    let status = response.expect_err("refused");
    (status.code(), status.message().to_owned())
}

fn denied() -> (Code, String) {
    let text = "etcdserver: permission denied";
    (Code::PermissionDenied, text.to_owned())
}

fn unnamed() -> (Code, String) {
    let text = "etcdserver: user name is empty";
    (Code::InvalidArgument, text.to_owned())
}

#[test]
fn every_kind_of_call_checks_permissions() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple)).await;
        let channel = member.channel().await;
        let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel.clone()));
        let mut leases = LeaseClient::new(channel.clone());
        let mut maintenance = MaintenanceClient::new(channel.clone());
        // Opened before users exist; checked when a watch is created.
        let (early, requests) = tokio::sync::mpsc::channel(1);
        let requests = tokio_stream::wrappers::ReceiverStream::new(requests);
        let watching = WatchClient::new(channel.clone()).watch(requests).await;
        let mut watching = watching.expect("a stream").into_inner();

        enable(&mut auth).await;
        let (root, al) = (log_in(&mut auth, "root").await, log_in(&mut auth, "al").await);
        assert_eq!(refused(kv.put(by("", put("a", 0))).await), unnamed());
        assert_eq!(refused(kv.range(by("", grpc::range("a"))).await), unnamed());
        assert_eq!(refused(kv.put(by(&al, put("x", 0))).await), denied());
        assert_eq!(refused(kv.range(by(&al, grpc::range("x"))).await), denied());
        assert_eq!(refused(kv.range_stream(by(&al, grpc::range("x"))).await), denied());
        kv.put(by(&al, put("a", 0))).await.expect("his own");
        kv.range(by(&al, grpc::range("a"))).await.expect("his own");
        let snapshot = maintenance.snapshot(by(&al, SnapshotRequest {})).await;
        assert_eq!(refused(snapshot), denied());
        let (code, text) = refused(kv.range(by("nobody's", grpc::range("a"))).await);
        assert_eq!((code, &*text), (Code::Unauthenticated, "etcdserver: invalid auth token"));

        let grant = |id| LeaseGrantRequest { id, ttl: 600 };
        leases.lease_grant(by(&al, grant(7))).await.expect("any user may");
        let list = |token: &str| by(token, LeaseLeasesRequest {});
        leases.lease_leases(list(&al)).await.expect("it has no key");
        kv.put(by(&root, put("x", 7))).await.expect("root may");
        assert_eq!(refused(kv.put(by(&al, put("a", 7))).await), denied());
        assert_eq!(refused(leases.lease_leases(list("")).await), unnamed());
        assert_eq!(refused(leases.lease_leases(list(&al)).await), denied());
        let all = leases.lease_leases(list(&root)).await.expect("root may");
        assert_eq!(all.into_inner().leases.len(), 1);
        let mut keep = async |token: &str| {
            let requests = tokio_stream::once(LeaseKeepAliveRequest { id: 7 });
            let responses = leases.lease_keep_alive(by(token, requests)).await?;
            responses.into_inner().next().await.expect("an answer")
        };
        assert_eq!(refused(keep("").await), unnamed());
        assert_eq!(refused(keep(&al).await), denied());
        assert_eq!(keep(&root).await.expect("root may").ttl, 600);

        early.send(grpc::watch(grpc::watcher("a"))).await.expect("it is read");
        let response = watching.next().await.expect("an answer").expect("a response");
        let reason = "rpc error: code = InvalidArgument desc = etcdserver: user name is empty";
        assert_eq!((response.canceled, &*response.cancel_reason), (true, reason));
        member.stop().await;
    });
}

/// Each costs as much as the right one, which this member has not cached.
#[test]
fn a_login_does_not_wait_for_a_flood_of_wrong_passwords() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple)).await;
        let mut auth = AuthClient::new(member.channel().await);
        enable(&mut auth).await;
        let root = log_in(&mut auth, "root").await;
        let change = AuthUserChangePasswordRequest {
            name: "al".to_owned(),
            hashed_password: COSTLY.to_owned(),
            ..AuthUserChangePasswordRequest::default()
        };
        let changed = auth.user_change_password(by(&root, change)).await;
        changed.expect("changed");

        let flood = (0..200).map(|n| {
            let mut auth = auth.clone();
            let (name, password) = ("al".to_owned(), format!("wrong {n}"));
            let wrong = AuthenticateRequest { name, password };
            tokio::spawn(async move { auth.authenticate(wrong).await })
        });
        let (_, _, flood) = select_all(flood).await;
        log_in(&mut auth, "al").await;
        let finished = flood.iter().filter(|login| login.is_finished()).count();
        assert!(finished < 100, "{finished} of the flood were answered first");
        flood.iter().for_each(JoinHandle::abort);
        member.stop().await;
    });
}

/// WATCH-1.
#[test]
fn watch_ends_when_its_permission_is_revoked() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple)).await;
        let channel = member.channel().await;
        let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel.clone()));
        let mut watches = WatchClient::new(channel);
        let mut begin = async |token: &str, keys: &[&str]| {
            let requests: Vec<_> = keys.iter().map(|key| grpc::watch(grpc::watcher(key))).collect();
            let requests = by(token, tokio_stream::iter(requests));
            let mut stream = watches.watch(requests).await.expect("a stream").into_inner();
            for _ in keys {
                let created = stream.next().await.expect("open").expect("a response");
                assert!(created.created && !created.canceled, "{created:?}");
            }
            stream
        };
        let denied = |watch_id| {
            let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
            (watch_id, true, reason.to_owned(), 0)
        };
        let next = async |stream: &mut Streaming<WatchResponse>| {
            let next = stream.next().await.expect("open").expect("a response");
            let events = next.events.len();
            (next.watch_id, next.canceled, next.cancel_reason, events)
        };
        let mut unnamed = begin("", &["a"]).await;
        enable(&mut auth).await;
        assert_eq!(next(&mut unnamed).await, denied(0), "users are enabled");

        let root = log_in(&mut auth, "root").await;
        let name = || "al".to_owned();
        for ends in ["permission", "role", "password", "user"] {
            grant(&mut auth, &root).await;
            grant_role(&mut auth, &root, "al", "r").await;
            let al = log_in(&mut auth, "al").await;
            let mut watching = begin(&al, &["a"]).await;
            let mut all = begin(&root, &["a"]).await;
            kv.put(by(&root, put("a", 0))).await.expect("root may");
            assert_eq!(next(&mut watching).await, (0, false, String::new(), 1));
            match ends {
                "permission" => {
                    let revoke = AuthRoleRevokePermissionRequest {
                        role: "r".to_owned(),
                        key: "a".into(),
                        range_end: "b".into(),
                    };
                    let revoked = auth.role_revoke_permission(by(&root, revoke)).await;
                    revoked.expect("revoked");
                }
                "role" => {
                    let (name, role) = (name(), "r".to_owned());
                    let revoke = AuthUserRevokeRoleRequest { name, role };
                    let revoked = auth.user_revoke_role(by(&root, revoke)).await;
                    revoked.expect("revoked");
                }
                "password" => {
                    let change = grpc::new_password("al", "pw");
                    let changed = auth.user_change_password(by(&root, change)).await;
                    changed.expect("changed");
                }
                _ => {
                    let delete = AuthUserDeleteRequest { name: name() };
                    let deleted = auth.user_delete(by(&root, delete)).await;
                    deleted.expect("deleted");
                }
            }
            kv.put(by(&root, put("a", 0))).await.expect("root may");
            assert_eq!(next(&mut watching).await, denied(0), "{ends}");
            for _ in 0..2 {
                assert_eq!(next(&mut all).await, (0, false, String::new(), 1));
            }
        }
        member.stop().await;
    });
}

#[test]
fn a_lock_is_taken_with_the_rights_of_its_caller() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple)).await;
        let channel = member.channel().await;
        let mut auth = AuthClient::new(channel.clone());
        let mut locks = LockClient::new(channel);
        enable(&mut auth).await;
        let al = log_in(&mut auth, "al").await;
        let lock = |name: &'static str| LockRequest { name: name.into(), lease: 0 };
        // etcd's services return refusals without their codes.
        let without_code = |(_, text)| (Code::Unknown, text);
        let unknown = refused(locks.lock(lock("a")).await);
        assert_eq!(unknown, without_code(unnamed()));
        let foreign = refused(locks.lock(by(&al, lock("x"))).await);
        assert_eq!(foreign, without_code(denied()));
        let grant = locks.lock(by(&al, lock("a"))).await.expect("his own");
        let key = grant.into_inner().key;
        let unlock = || UnlockRequest { key: key.clone() };
        assert_eq!(refused(locks.unlock(unlock()).await), unknown);
        locks.unlock(by(&al, unlock())).await.expect("his own");
        member.stop().await;
    });
}

#[test]
fn a_signed_token_ends_with_the_password_and_not_before() {
    block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let logins = signed(&directory);
        let member = Member::start_with(|config| config.member.logins = logins).await;
        let channel = member.channel().await;
        let (mut auth, mut kv) = (AuthClient::new(channel.clone()), KvClient::new(channel));
        enable(&mut auth).await;
        let (root, al) = (log_in(&mut auth, "root").await, log_in(&mut auth, "al").await);
        kv.put(by(&al, put("a", 0))).await.expect("his own");
        let other = AuthUserAddRequest {
            name: "cert".to_owned(),
            options: Some(UserAddOptions { no_password: true }),
            ..AuthUserAddRequest::default()
        };
        auth.user_add(by(&root, other)).await.expect("a user");
        kv.put(by(&al, put("a", 0))).await.expect("another user is no matter of his");
        let change = grpc::new_password("al", "new");
        auth.user_change_password(by(&root, change)).await.expect("changed");
        let old = (Code::InvalidArgument, "etcdserver: revision of auth store is old".to_owned());
        assert_eq!(refused(kv.put(by(&al, put("a", 0))).await), old);
        assert_eq!(refused(kv.range(by(&al, grpc::range("a"))).await), old);
        member.stop().await;
    });
}

/// Complete and partial requests are handled separately, and both must check the token.
#[test]
fn token_is_checked_however_the_request_is_framed() {
    block_on(async {
        let directory = tempfile::tempdir().expect("a directory");
        let logins = signed(&directory);
        let member = Member::start_with(|config| config.member.logins = logins).await;
        let mut auth = AuthClient::new(member.channel().await);
        enable(&mut auth).await;
        let right = log_in(&mut auth, "al").await;
        let long_ago = json!({ "username": "al", "revision": u64::MAX, "exp": 1 });
        let key = EncodingKey::from_secret(SECRET.as_bytes()).expect("a key");
        let expired = jsonwebtoken::encode(&Header::default(), &long_ago, &key);
        let expired = expired.expect("a token");
        let message = grpc::encode(&put("a", 0));
        let (mut sender, _ended) = connect(&member).await;
        for (token, code) in [
            (Some(&*right), Code::Ok),
            (Some(&right[1..]), Code::Unauthenticated),
            (Some(&*expired), Code::Unauthenticated),
            (None, Code::InvalidArgument),
        ] {
            for is_one_frame in [true, false] {
                let (response, mut body) =
                    grpc::start(&mut sender, "/etcdserverpb.KV/Put", token.unwrap_or_default());
                if is_one_frame {
                    body.send_data(message.clone(), true).expect("open");
                } else {
                    send_cut(body, message.clone(), 5).await;
                }
                let (status, _) = grpc::status(response).await.expect("an answer");
                assert_eq!(status, code as i32, "{token:?} {is_one_frame}");
            }
        }
        member.stop().await;
    });
}

/// The crate etcd-client logs in again only if the call fails, and not if its stream does.
#[test]
fn a_refused_stream_has_its_status_in_the_first_header_block() {
    block_on(async {
        let member =
            Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple)).await;
        let channel = member.channel().await;
        grpc::grant(&channel, 7, 600).await;
        let mut kv = KvClient::new(channel.clone());
        kv.put(put("x", 7)).await.expect("a put");
        let mut auth = AuthClient::new(channel.clone());
        enable(&mut auth).await;
        let al = log_in(&mut auth, "al").await;
        let (mut sender, _ended) = connect(&member).await;
        let renewal = grpc::encode(&LeaseKeepAliveRequest { id: 7 });
        let election = grpc::encode(&LeaderRequest { name: "x".into() });
        for (path, message) in [
            ("/etcdserverpb.Lease/LeaseKeepAlive", renewal),
            ("/etcdserverpb.KV/RangeStream", grpc::encode(&grpc::range("x"))),
            ("/etcdserverpb.Maintenance/Snapshot", grpc::encode(&())),
            ("/v3electionpb.Election/Observe", election),
        ] {
            for (token, code) in [("expired", Code::Unauthenticated), (&al, Code::PermissionDenied)]
            {
                let (response, body) = grpc::start(&mut sender, path, token);
                send_cut(body, message.clone(), 0).await;
                let status = Status::from_header_map(response.await.expect("open").headers());
                let is_recipe = path.ends_with("Observe");
                let expected = if is_recipe { Code::Unknown } else { code };
                assert_eq!(status.map(|status| status.code()), Some(expected), "{path}");
            }
        }
        // A watch is refused in a response, and its stream stays open.
        let requests = by("expired", tokio_stream::iter([grpc::watch(grpc::watcher("x"))]));
        let opened = WatchClient::new(channel).watch(requests).await;
        let response = opened.expect("a stream").into_inner().message().await;
        let reason = response.expect("open").expect("a response").cancel_reason;
        assert!(reason.ends_with("invalid auth token"), "{reason}");
        member.stop().await;
    });
}

/// The console decides by these reasons.
#[test]
fn the_gateway_sends_the_reason_of_an_error_as_a_header() {
    block_on(async {
        let member = Member::start_with(|config| config.member.logins = cheap(TokenKind::Simple));
        let member = member.await;
        enable(&mut AuthClient::new(member.channel().await)).await;
        let expired = "Authorization: expired.1\r\n";
        let key = r#"{"key": "aw=="}"#;
        for (headers, line, request, reason) in [
            ("", "POST /v3/kv/range", key, "NO_USER"),
            (expired, "POST /v3/kv/range", key, "INVALID_TOKEN"),
            // A stream, and a service that drops the code.
            (expired, "POST /v3/maintenance/snapshot", "{}", "INVALID_TOKEN"),
            (expired, "POST /v3/lock/unlock", key, "INVALID_TOKEN"),
        ] {
            let response = http::fetch(member.client.address, line, headers, request).await;
            assert_eq!(response.header("quorate-reason"), Some(reason), "{line}: {response}");
        }
        member.stop().await;
    });
}
