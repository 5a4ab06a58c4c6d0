//! Requests of the v3 API over gRPC: through tonic, or as arbitrary bytes.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use http::Request;
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::request_op::Request as Op;
use quorate_proto::etcdserverpb::watch_client::WatchClient;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio_stream::StreamExt as _;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};
use tonic::{Status, Streaming};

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

/// A put without options.
pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

/// A read of one key.
pub fn range(key: impl Into<Bytes>) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

/// A delete of one key.
pub fn delete(key: impl Into<Bytes>) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }
}

/// A transaction without conditions.
pub fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    let ops = ops.into_iter().map(|op| RequestOp { request: Some(op) });
    TxnRequest { success: ops.collect(), ..TxnRequest::default() }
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

/// Creates a watch.
pub fn watch(create: WatchCreateRequest) -> WatchRequest {
    WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

/// A compaction that is answered once the space is free.
pub fn compaction(revision: i64) -> CompactionRequest {
    CompactionRequest { revision, physical: true }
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
