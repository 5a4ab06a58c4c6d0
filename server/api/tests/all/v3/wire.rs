//! Calls methods by name, with messages from text or JSON, so that scripts can send any valid
//! message.

use std::pin::Pin;
use std::sync::LazyLock;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::http::{self, Response};
use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use quorate_api::grpc::Api;
use quorate_net::memory::CallMemory;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../../base/proto/proto");
    let names = ["rpc.proto", "lock.proto", "election.proto", "health.proto"];
    let files = protox::compile(names, [folder]).expect("they compile");
    DescriptorPool::from_file_descriptor_set(files).expect("they are whole")
});

/// The method named `Service/Method`.
pub(crate) fn method(name: &str) -> MethodDescriptor {
    let (service, method) = name.split_once('/').expect("Service/Method");
    let found = POOL.services().find(|each| each.name() == service).expect("a known service");
    found.methods().find(|each| each.name() == method).expect("a known method")
}

/// The methods of all services that the server has.
pub(crate) fn service_methods() -> Vec<MethodDescriptor> {
    let pool = DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("descriptors");
    let methods = pool.services().map(|service| service.methods().collect::<Vec<_>>());
    methods.flatten().collect()
}

fn path(method: &MethodDescriptor) -> PathAndQuery {
    let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
    path.parse().expect("a path")
}

/// A client for encoded messages.
pub(crate) struct Wire(pub(crate) Channel);

impl Wire {
    /// Calls a unary method, with extra metadata.
    pub(crate) async fn unary(
        &self,
        method: &MethodDescriptor,
        message: &DynamicMessage,
        metadata: &[(&'static str, Vec<u8>)],
    ) -> Result<DynamicMessage, Status> {
        let mut request = Request::new(Bytes::from(message.encode_to_vec()));
        for (name, value) in metadata {
            let value = MetadataValue::try_from(&value[..]).expect("metadata");
            request.metadata_mut().insert(*name, value);
        }
        let mut client = self.ready().await;
        let response = client.unary(request, path(method), Raw).await?.into_inner();
        Ok(decode(method, response))
    }

    /// Opens a stream with its first request: the response headers may wait for that.
    pub(crate) async fn open(&self, method: &MethodDescriptor, first: &DynamicMessage) -> Stream {
        let (requests, receiver) = tokio::sync::mpsc::channel(8);
        let sent = requests.send(Bytes::from(first.encode_to_vec())).await;
        sent.expect("the receiver exists");
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(receiver);
        let mut client = self.ready().await;
        let response = client.streaming(Request::new(outgoing), path(method), Raw).await;
        let responses = response.map(tonic::Response::into_inner);
        Stream { method: method.clone(), requests, responses }
    }

    /// Calls a unary method, and lets the caller read the response later.
    pub(crate) async fn unary_in_pieces(
        &self,
        method: &MethodDescriptor,
        message: Bytes,
    ) -> Result<Streaming<Bytes>, Status> {
        let mut client = self.ready().await;
        let request = Request::new(message);
        let response = client.server_streaming(request, path(method), Raw).await?;
        Ok(response.into_inner())
    }

    async fn ready(&self) -> Grpc<Channel> {
        let mut client = Grpc::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        client.ready().await.expect("the server is there");
        client
    }
}

/// An open bidirectional call.
pub(crate) struct Stream {
    pub(crate) method: MethodDescriptor,
    requests: tokio::sync::mpsc::Sender<Bytes>,
    responses: Result<Streaming<Bytes>, Status>,
}

impl Stream {
    /// Sends a message, unless the stream is closed.
    pub(crate) async fn send(&self, message: &DynamicMessage) {
        let _ = self.requests.send(Bytes::from(message.encode_to_vec())).await;
    }

    /// The next response; `None` at the end.
    pub(crate) async fn next(&mut self) -> Result<Option<DynamicMessage>, Status> {
        let responses = self.responses.as_mut().map_err(|status| status.clone())?;
        Ok(responses.message().await?.map(|bytes| decode(&self.method, bytes)))
    }
}

fn decode(method: &MethodDescriptor, bytes: Bytes) -> DynamicMessage {
    let message = DynamicMessage::decode(method.output(), bytes).expect("an answer of its type");
    assert_eq!(message.unknown_fields().count(), 0, "no unknown fields");
    message
}

/// Encoded messages.
#[derive(Clone, Copy)]
struct Raw;

impl Codec for Raw {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put(item);
        Ok(())
    }
}

impl Decoder for Raw {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}

/// Serves a client in the same process, without a connection.
#[derive(Clone)]
pub(super) struct Direct(pub(super) Api);

impl<B> tower::Service<http::Request<B>> for Direct
where
    B: axum::body::HttpBody<Data = Bytes> + Send + 'static,
    B::Error: Into<axum::BoxError>,
{
    type Response = Response<Body>;
    type Error = !;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, !>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), !>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        let (api, request) = (self.0.clone(), request.map(Body::new));
        Box::pin(async move { Ok(api.respond(&CallMemory::for_member(), request).await) })
    }
}
