//! A member with tenants, and a client that can send any host and header.

use std::time::Duration;

use axum::http::{HeaderMap, Request, request};
use bytes::{Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use prost_reflect::{DynamicMessage, MethodDescriptor, SerializeOptions};
use quorate_api::TenantDomain;
use quorate_daemon::config::{Config, InitialCluster, parse_peer_urls};
use quorate_embedded::Member;
use quorate_node::Node;
use quorate_store::tenant::{Change, Tenant};
use quorate_store::{Operation, Requester};
use quorate_testkit::{base64, bytes, grpc};
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::{Code, Status};

pub(super) const NOT_SERVED: &str = "no tenant is served";
pub(super) const CONTRADICTORY: &str = "select different tenants";
pub(super) const ANONYMOUS: &str = "user name is empty";
/// Fails a test that would hang.
pub(super) const HANG_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts a member with the domain `etcd.test`.
pub(super) async fn start_with(configure: impl FnOnce(&mut Config)) -> Member {
    let member = Member::start_with(|config| {
        config.tenant_domain = TenantDomain::parse("etcd.test");
        config.member.logins.bcrypt_cost = 4;
        configure(config);
        let urls = parse_peer_urls(&format!("{}=http://localhost:2380", config.member.name));
        config.initial_cluster = InitialCluster::Static(urls.expect("a URL"));
    });
    member.await
}

/// The same with the open tenants `a` and `b`, whose ids are 0xa and 0xb.
pub(super) async fn start() -> Member {
    let member = start_with(|_| ()).await;
    create(&member.node, 0xa, "a", true).await;
    create(&member.node, 0xb, "b", true).await;
    member
}

pub(super) async fn change(node: &Node, change: Change) {
    let proposer = node.proposer();
    let outcome = proposer.propose(&Requester::Member, Operation::Tenant(change));
    let outcome = outcome.await.expect("a leader");
    outcome.result.expect("a valid change");
}

pub(super) async fn create(node: &Node, id: u64, name: &str, is_open: bool) {
    let tenant = Tenant { is_open, ..Tenant::new(id, name) };
    change(node, Change::Create(tenant)).await;
}

pub(super) async fn set(node: &Node, id: u64, is_open: Option<bool>, is_suspended: Option<bool>) {
    let limits = Vec::new();
    let set = Change::Set { id, is_open, is_suspended, limits };
    change(node, set).await;
}

/// Asserts that a call was refused with this text.
#[track_caller]
pub(super) fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, text: &str) {
    let status = result.expect_err("a refusal");
    assert!(status.message().contains(text), "{status}");
}

/// An HTTP/2 connection, and the host and headers of its requests. Clones share the connection.
#[derive(Clone)]
pub(super) struct Client {
    sender: SendRequest<Bytes>,
    host: String,
    headers: Vec<(&'static str, String)>,
}

/// The responses to a call.
pub(super) struct Responses {
    method: MethodDescriptor,
    headers: HeaderMap,
    body: RecvStream,
    received: BytesMut,
}

impl Client {
    /// Opens a connection without TLS.
    pub(super) async fn connect(member: &Member, host: &str) -> Self {
        Self::with_end(member, host).await.0
    }

    /// The same. The task ends with the connection.
    pub(super) async fn with_end(member: &Member, host: &str) -> (Self, JoinHandle<()>) {
        let socket = TcpStream::connect(member.client.address).await;
        Self::over(socket.expect("it listens"), host).await
    }

    pub(super) async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        host: &str,
    ) -> (Self, JoinHandle<()>) {
        let (sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
        let client = Self { sender, host: host.to_owned(), headers: Vec::new() };
        (client, tokio::spawn(async { drop(connection.await) }))
    }

    /// The same connection with another host.
    pub(super) fn at(&self, host: &str) -> Self {
        let host = host.to_owned();
        Self { host, ..self.clone() }
    }

    /// The same connection with one more header.
    pub(super) fn with(&self, name: &'static str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.push((name, value.to_owned()));
        client
    }

    /// The same connection for the operator's calls in a tenant.
    pub(super) fn in_tenant(&self, name: &str) -> Self {
        self.with("quorate-tenant", name)
    }

    fn request(&self, method: &str, path: &str) -> request::Builder {
        let request = Request::builder().method(method);
        let request = request.uri(format!("http://{}{path}", self.host));
        let headers = self.headers.iter();
        headers.fold(request, |request, (name, value)| request.header(*name, value))
    }

    /// Sends a request that is not gRPC, and returns its status, headers and body.
    pub(super) async fn http(
        &self,
        method: &str,
        path: &str,
        body: &str,
    ) -> (u16, HeaderMap, String) {
        let request = self.request(method, path).body(()).expect("a request");
        let sent = self.sender.clone().send_request(request, false);
        let (response, mut sending) = sent.expect("open");
        let body = Bytes::copy_from_slice(body.as_bytes());
        sending.send_data(body, true).expect("open");
        let (head, mut body) = response.await.expect("a response").into_parts();
        let mut text = String::new();
        while let Some(Ok(piece)) = body.data().await {
            text += &String::from_utf8_lossy(&piece);
        }
        (head.status.as_u16(), head.headers, text)
    }

    /// Starts a call with one request. `Service/Method` names it.
    pub(super) async fn open(&self, name: &str, message: Value) -> Responses {
        let (service, method) = name.split_once('/').expect("Service/Method");
        let method = grpc::descriptor(service, method);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let request = self.request("POST", &path);
        let request = request.header("content-type", "application/grpc").body(());
        let mut sender = self.sender.clone();
        let sent = sender.send_request(request.expect("a request"), false);
        let (response, mut body) = sent.expect("open");
        let message = DynamicMessage::deserialize(method.input(), message).expect("a request");
        body.send_data(grpc::encode(&message), true).expect("open");
        let response = timeout(HANG_TIMEOUT, response).await.expect("no hang");
        let (head, body) = response.expect("a response").into_parts();
        Responses { method, headers: head.headers, body, received: BytesMut::new() }
    }

    /// Returns the first response to a call.
    pub(super) async fn call(&self, name: &str, message: Value) -> Result<Value, Status> {
        self.open(name, message).await.next().await
    }

    pub(super) async fn ok(&self, name: &str, message: Value) -> Value {
        let response = self.call(name, message).await;
        response.unwrap_or_else(|status| panic!("{name}: {status}"))
    }

    /// Writes the key `k`.
    pub(super) async fn put(&self, value: &str) -> Result<Value, Status> {
        let put = json!({"key": base64("k"), "value": base64(value)});
        self.call("KV/Put", put).await
    }

    /// Reads the key `k`. The text is empty if it does not exist.
    pub(super) async fn get(&self) -> Result<String, Status> {
        let range = self.call("KV/Range", json!({"key": base64("k")})).await?;
        Ok(String::from_utf8(bytes(&range["kvs"][0]["value"])).expect("text"))
    }

    /// Watches the key `k`.
    pub(super) async fn watch(&self) -> Responses {
        let create = json!({"create_request": {"key": base64("k")}});
        let mut responses = self.open("Watch/Watch", create).await;
        let created = responses.next().await.expect("a response");
        assert!(created["canceled"].is_null(), "{created}");
        responses
    }

    /// Adds a user with the role root, and the password `pw`.
    pub(super) async fn add_root(&self, name: &str) {
        let user = json!({"name": name, "password": "pw"});
        self.ok("Auth/UserAdd", user).await;
        let grant = json!({"user": name, "role": "root"});
        self.ok("Auth/UserGrantRole", grant).await;
    }

    /// Adds root, and enables authentication.
    pub(super) async fn enable(&self) {
        self.add_root("root").await;
        self.ok("Auth/AuthEnable", json!({})).await;
    }

    pub(super) async fn token(&self, name: &str) -> String {
        let login = json!({"name": name, "password": "pw"});
        let login = self.ok("Auth/Authenticate", login).await;
        login["token"].as_str().expect("a token").to_owned()
    }

    /// The same connection with the token of a user.
    pub(super) async fn log_in(&self, name: &str) -> Self {
        self.with("token", &self.token(name).await)
    }
}

impl Responses {
    /// The next response, or the status after the last one.
    pub(super) async fn next(&mut self) -> Result<Value, Status> {
        loop {
            if let Some(message) = grpc::take_message(&mut self.received) {
                let message = DynamicMessage::decode(self.method.output(), message);
                let options = SerializeOptions::new().use_proto_field_name(true);
                let json = (message.expect("a message"))
                    .serialize_with_options(serde_json::value::Serializer, &options);
                return Ok(json.expect("JSON"));
            }
            let piece = timeout(HANG_TIMEOUT, self.body.data()).await;
            let Some(Ok(piece)) = piece.expect("no hang") else {
                let trailers = self.body.trailers().await.ok().flatten();
                let status = Status::from_header_map(trailers.as_ref().unwrap_or(&self.headers));
                return Err(status.unwrap_or_else(|| Status::new(Code::Unknown, "reset")));
            };
            let _ = self.body.flow_control().release_capacity(piece.len());
            self.received.extend_from_slice(&piece);
        }
    }
}
