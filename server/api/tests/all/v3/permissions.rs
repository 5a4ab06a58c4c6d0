//! Calls every method with authentication enabled, and compares the result with its [`Policy`].

use axum::body::Body;
use axum::http::Request;
use bytes::Bytes;
use h2::client::SendRequest;
use prost::Message;
use prost_reflect::DynamicMessage;
use quorate_api::grpc::{Permission, Policy};
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, WatchResponse};
use quorate_proto::method::{Method, StreamMethod};
use quorate_testkit::{base64, grpc};
use serde_json::{Value, json};
use tokio_stream::StreamExt as _;
use tonic::Status;

use super::http2::connect;
use super::users::enable;
use quorate_embedded::{Member, block_on, respond};

const ANONYMOUS: &str = "user name is empty";
const DENIED: &str = "permission denied";
/// The lease of the key `x`.
const LEASE: i64 = 7;

/// A valid request in JSON that names the key `x` or its lease. The user al has no rights for them.
fn request(method: Method) -> Value {
    let key = base64("x");
    let leader = json!({"name": key, "key": key, "rev": 2, "lease": LEASE});
    match method.name() {
        "Range" | "RangeStream" | "Put" | "DeleteRange" => json!({"key": key}),
        "RangeAt" => json!({"range": {"key": key}, "at": {"revision": 1}}),
        "Txn" => json!({"success": [{"request_put": {"key": key}}]}),
        "Recover" => json!({"namespace": "x"}),
        "BulkWrite" => json!({"delete_prefix": key}),
        "Undo" => json!({"key": key, "to_revision": 1}),
        "Names" | "Usage" | "Writes" => json!({"prefix": key}),
        "LeaseRevoke" | "LeaseKeepAlive" | "LeaseTimeToLive" => json!({"ID": LEASE}),
        "Lock" | "Campaign" => json!({"name": key, "lease": LEASE}),
        "Leader" | "Observe" => json!({"name": key}),
        "Unlock" => json!({"key": key}),
        "Proclaim" | "Resign" => json!({"leader": leader}),
        "Authenticate" => json!({"name": "al", "password": "pw"}),
        "Logout" => json!({"token": "unknown"}),
        "UserGet" => json!({"name": "al"}),
        "RoleGet" => json!({"role": "r"}),
        _ if method == Method::Stream(StreamMethod::Watch) => {
            json!({"create_request": {"key": key}})
        }
        _ => json!({}),
    }
}

/// Calls a method over gRPC. Returns the text of its refusal, which is empty after a success.
async fn call_grpc(connection: &mut SendRequest<Bytes>, method: Method, token: &str) -> String {
    let input = grpc::descriptor(method.service(), method.name()).input();
    let message = DynamicMessage::deserialize(input, request(method));
    let path = format!("/{}/{}", method.service(), method.name());
    let (response, mut body) = grpc::start(connection, &path, token);
    let message = grpc::encode(&message.expect("a valid request"));
    body.send_data(message, true).expect("open");
    let (head, mut body) = response.await.expect("a response").into_parts();
    let status = match body.data().await.map(|data| data.expect("not reset")) {
        Some(data) if method == Method::Stream(StreamMethod::Watch) => {
            return WatchResponse::decode(&data[5..]).expect("a watch response").cancel_reason;
        }
        Some(data) if !data.is_empty() => return String::new(),
        _ => body.trailers().await.expect("not reset").unwrap_or(head.headers),
    };
    let status = Status::from_header_map(&status).expect("a status");
    status.message().to_owned()
}

/// Like [`call_grpc`], through the gateway.
async fn call_gateway(member: &Member, path: &str, method: Method, token: &str) -> String {
    let mut head = Request::post(format!("/v3/{path}"));
    if !token.is_empty() {
        head = head.header("authorization", token);
    }
    let request = head.body(Body::from(request(method).to_string()));
    let response = respond(&member.node, request.expect("a request")).await;
    let first = response.into_body().into_data_stream().next().await;
    let first: Value =
        serde_json::from_slice(&first.expect("a body").expect("not reset")).expect("JSON");
    let pointers = ["/message", "/error/message", "/result/cancel_reason"];
    let text = pointers.iter().find_map(|at| first.pointer(at)?.as_str());
    text.unwrap_or_default().to_owned()
}

/// Starts a member with authentication, and the key `x` with a lease. Returns the token of al.
async fn start() -> (Member, String) {
    let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
    let channel = member.channel().await;
    grpc::grant(&channel, LEASE, 600).await;
    let put = PutRequest { lease: LEASE, ..grpc::put("x", "") };
    KvClient::new(channel.clone()).put(put).await.expect("a key");
    let mut auth = AuthClient::new(channel);
    enable(&mut auth).await;
    let token = grpc::log_in(&mut auth, "al").await;
    (member, token)
}

/// POLICY-1, ENTRY-1.
#[test]
fn every_method_enforces_its_declared_permission() {
    block_on(async {
        let (member, token) = start().await;
        let (mut connection, _ended) = connect(&member).await;
        let mut mismatches = Vec::new();
        for method in Method::ALL {
            let policy = Policy::of(method);
            // The refusals of an anonymous client, and of a user without the rights.
            let refusals = match policy.permission {
                Permission::Public | Permission::Login => [None, None],
                Permission::User => [Some(ANONYMOUS), None],
                Permission::Keys | Permission::Root => [Some(ANONYMOUS), Some(DENIED)],
            };
            for (token, expected) in ["", &token].into_iter().zip(refusals) {
                let mut texts = vec![call_grpc(&mut connection, method, token).await];
                for path in policy.paths {
                    texts.push(call_gateway(&member, path, method, token).await);
                }
                let matches =
                    |text: &String| expected.map_or(text.is_empty(), |e| text.contains(e));
                if !texts.iter().all(matches) {
                    mismatches.push(format!("{method:?}: {expected:?}, but {texts:?}"));
                }
            }
        }
        assert!(mismatches.is_empty(), "{mismatches:#?}");
        drop(connection);
        member.stop().await;
    });
}

#[test]
fn permission_for_a_snapshot_is_checked_when_its_request_has_arrived() {
    block_on(async {
        let member = Member::start_with(|config| config.member.logins.bcrypt_cost = 4).await;
        let (mut connection, _ended) = connect(&member).await;
        let (response, mut body) =
            grpc::start(&mut connection, "/etcdserverpb.Maintenance/Snapshot", "");
        // Once a later call on the connection has ended, the server has begun this one.
        let status = Method::find("/etcdserverpb.Maintenance/Status").expect("a method");
        assert_eq!(call_grpc(&mut connection, status, "").await, "");
        enable(&mut AuthClient::new(member.channel().await)).await;
        body.send_data(grpc::encode(&()), true).expect("open");
        let response = response.await.expect("a response");
        let status = Status::from_header_map(response.headers()).expect("a refusal");
        assert!(status.message().contains(ANONYMOUS), "{status}");
        drop((connection, body, response));
        member.stop().await;
    });
}

/// The table of docs/spec/v3-api.md §2.10. Every other method requires root or rights for keys.
#[test]
fn only_the_specified_methods_are_open_to_all_clients_or_all_users() {
    let names = |permission| {
        let methods = Method::ALL.into_iter();
        let methods = methods.filter(|method| Policy::of(*method).permission == permission);
        methods.map(Method::name).collect::<Vec<_>>().join(" ")
    };
    assert_eq!(names(Permission::Login), "Authenticate");
    assert_eq!(names(Permission::Public), "AuthStatus Check List Watch");
    assert_eq!(
        names(Permission::User),
        "LeaseGrant LeaseTimeToLive MemberList Alarm Status UserGet RoleGet Leases Locks Logout \
         Decode Revisions"
    );
}
