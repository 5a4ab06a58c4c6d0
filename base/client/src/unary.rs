//! A unary gRPC call without the types of its messages.
//!
//! tonic's client is generic over the messages. Each crate would otherwise compile it again for
//! each method that it calls.

use std::any::Any;

use bytes::{Buf as _, BufMut as _, Bytes};
use prost::Message as _;
use quorate_proto::Unary;
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::{Request, Response, Status};

use crate::login::Connection;

/// The decoded [`Unary::Response`] of a request.
pub(crate) type AnyResponse = Box<dyn Any + Send + Sync>;

/// An encoded request, and the decoder of its response.
#[derive(Clone)]
pub(crate) struct UnaryCall {
    path: &'static str,
    request: Bytes,
    codec: AnyCodec,
}

impl UnaryCall {
    pub(crate) fn new<R: Unary>(request: &R) -> Self {
        let codec = AnyCodec { decode: decode::<R> };
        Self { path: R::PATH, request: request.encode_to_vec().into(), codec }
    }

    /// Sends the request once. `limit` is the maximum length of the response, in bytes.
    pub(crate) async fn send(
        self,
        connection: Connection,
        limit: usize,
    ) -> Result<Response<AnyResponse>, Status> {
        let mut grpc = Grpc::new(connection).max_decoding_message_size(limit);
        let not_ready =
            |error| Status::unavailable(format!("the connection is not ready: {error}"));
        grpc.ready().await.map_err(not_ready)?;
        let path = PathAndQuery::from_static(self.path);
        grpc.unary(Request::new(self.request), path, self.codec).await
    }
}

fn decode<R: Unary>(bytes: Bytes) -> Result<AnyResponse, Status> {
    match R::Response::decode(bytes) {
        Ok(response) => Ok(Box::new(response)),
        // The same status as that of tonic's generated clients.
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

#[derive(Clone, Copy)]
struct AnyCodec {
    decode: fn(Bytes) -> Result<AnyResponse, Status>,
}

impl Codec for AnyCodec {
    type Encode = Bytes;
    type Decode = AnyResponse;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for AnyCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, request: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&request);
        Ok(())
    }
}

impl Decoder for AnyCodec {
    type Item = AnyResponse;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<AnyResponse>, Status> {
        (self.decode)(buffer.copy_to_bytes(buffer.remaining())).map(Some)
    }
}
