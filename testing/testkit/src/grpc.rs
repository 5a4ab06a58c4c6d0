//! The gRPC client of the tests: through tonic, or as arbitrary bytes over HTTP/2.

mod requests;

use std::sync::LazyLock;
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::Request;
use prost::Message;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use quorate_proto::authpb::Permission;
use quorate_proto::etcdserverpb::auth_client::AuthClient;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest,
    AuthUserGrantRoleRequest, AuthenticateRequest, LeaseGrantRequest, WatchCreateRequest,
    WatchResponse,
};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::StreamExt as _;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

pub use requests::*;

/// Timeout of [`call`].
const LIMIT: Duration = Duration::from_secs(30);
/// Large enough that flow control does not slow down a long response.
const WINDOW_BYTES: u32 = 16 << 20;

/// Creates a runtime with two threads.
pub fn runtime() -> Result<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(2).enable_all().build()?)
}

/// A channel that connects on first use, and reconnects by itself.
pub fn channel(port: u16) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?;
    Ok(endpoint.connect_timeout(Duration::from_secs(2)).connect_lazy())
}

/// A client for keys, on its own connection.
pub fn kv(port: u16) -> Result<KvClient<Channel>> {
    Ok(KvClient::new(channel(port)?).max_decoding_message_size(usize::MAX))
}

/// Opens a watch, with the metadata `hasleader` if `needs_leader`.
pub async fn open_watch(
    port: u16,
    create: WatchCreateRequest,
    needs_leader: bool,
) -> Result<Streaming<WatchResponse>> {
    // Keep the request stream open: its end could end the watch.
    let requests = tokio_stream::iter([watch(create)]).chain(tokio_stream::pending());
    let mut requests = tonic::Request::new(requests);
    if needs_leader {
        let yes = MetadataValue::from_static("true");
        requests.metadata_mut().insert("hasleader", yes);
    }
    let mut client = WatchClient::new(channel(port)?).max_decoding_message_size(usize::MAX);
    Ok(client.watch(requests).await?.into_inner())
}

/// Grants a lease, or panics.
pub async fn grant(channel: &Channel, id: i64, ttl: i64) {
    let mut leases = LeaseClient::new(channel.clone());
    leases.lease_grant(LeaseGrantRequest { id, ttl }).await.expect("a lease");
}

/// Adds root, and a user whose role has this permission; then enables authentication, or panics.
/// Both have the password `pw`.
pub async fn enable_auth(
    auth: &mut AuthClient<Channel>,
    user: &str,
    role: &str,
    permission: Permission,
) {
    auth.role_add(AuthRoleAddRequest { name: role.into() }).await.expect("a role");
    let grant = AuthRoleGrantPermissionRequest { name: role.into(), perm: Some(permission) };
    auth.role_grant_permission(grant).await.expect("a permission");
    for (user, role) in [("root", "root"), (user, role)] {
        auth.user_add(new_user(user, "pw")).await.expect("a user");
        let grant = AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
        auth.user_grant_role(grant).await.expect("a grant");
    }
    auth.auth_enable(AuthEnableRequest {}).await.expect("authentication");
}

/// Returns a token for a user of [`enable_auth`], or panics.
pub async fn log_in(auth: &mut AuthClient<Channel>, name: &str) -> String {
    let request = AuthenticateRequest { name: name.into(), password: "pw".into() };
    auth.authenticate(request).await.expect("a login").into_inner().token
}

/// Describes a method. The service's name may include its package.
pub fn descriptor(service: &str, method: &str) -> MethodDescriptor {
    static POOL: LazyLock<DescriptorPool> =
        LazyLock::new(|| DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors"));
    let found = POOL.services().find(|each| [each.name(), each.full_name()].contains(&service));
    let found = found.and_then(|found| found.methods().find(|each| each.name() == method));
    found.expect("a known method")
}

/// Opens an HTTP/2 connection.
pub async fn connect(port: u16) -> Result<SendRequest<Bytes>> {
    let stream = TcpStream::connect(("127.0.0.1", port)).await?;
    let mut builder = h2::client::Builder::new();
    builder.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (sender, connection) = builder.handshake(stream).await?;
    tokio::spawn(connection);
    Ok(sender.ready().await?)
}

/// The head of a call, such as `/etcdserverpb.KV/Put`.
pub fn request(path: &str) -> http::request::Builder {
    Request::post(format!("http://127.0.0.1{path}")).header("content-type", "application/grpc")
}

/// Prepends the gRPC frame header.
pub fn framed(message: &[u8]) -> Vec<u8> {
    let length = u32::try_from(message.len()).expect("short").to_be_bytes();
    [&[0], &length[..], message].concat()
}

/// Encodes a message with its frame header.
pub fn encode(message: &impl Message) -> Bytes {
    framed(&message.encode_to_vec()).into()
}

/// Removes the first message from the received bytes of a body, if it is complete.
pub fn take_message(received: &mut BytesMut) -> Option<Bytes> {
    let end = 5 + u32::from_be_bytes(*received.get(1..)?.first_chunk()?) as usize;
    (received.len() >= end).then(|| received.split_to(end).freeze().slice(5..))
}

/// Encodes a frame of HTTP/2.
pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Sends the head of a call, with a token unless that is empty. The host is not a local one, which
/// a gRPC call does not need.
pub fn start(
    sender: &mut SendRequest<Bytes>,
    path: &str,
    token: &str,
) -> (ResponseFuture, SendStream<Bytes>) {
    let mut head = request("/").uri(format!("http://member{path}"));
    if !token.is_empty() {
        head = head.header("token", token);
    }
    sender.send_request(head.body(()).expect("a request"), false).expect("an open connection")
}

/// Reads a body to its end. Panics if its stream is reset.
pub async fn read_body(mut body: RecvStream) -> Vec<u8> {
    let mut all = Vec::new();
    while let Some(piece) = body.data().await {
        let piece = piece.expect("no reset");
        body.flow_control().release_capacity(piece.len()).expect("it was received");
        all.extend_from_slice(&piece);
    }
    all
}

/// Makes a call with an arbitrary body. Returns the gRPC status and its message.
pub async fn call(
    port: u16,
    path: &str,
    body: &[u8],
    metadata: &[(&str, &[u8])],
) -> Result<(i32, String)> {
    let mut request = request(path);
    for (name, value) in metadata {
        request = request.header(*name, *value);
    }
    let mut sender = connect(port).await?;
    let (response, mut stream) = sender.send_request(request.body(())?, false)?;
    // Fails if the server responds early.
    let _ = stream.send_data(Bytes::copy_from_slice(body), true);
    tokio::time::timeout(LIMIT, status(response)).await?
}

/// Reads a response to its end, and returns the gRPC status and its message.
pub async fn status(response: ResponseFuture) -> Result<(i32, String)> {
    let (head, mut body) = response.await?.into_parts();
    while let Some(data) = body.data().await {
        body.flow_control().release_capacity(data?.len())?;
    }
    let trailers = body.trailers().await?.unwrap_or(head.headers);
    let status = Status::from_header_map(&trailers).context("no grpc-status")?;
    Ok((status.code().into(), status.message().to_owned()))
}
