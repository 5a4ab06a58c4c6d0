//! gRPC's message framing, and unary calls.
//!
//! Does not use tonic, which takes up to 1 µs more for each call (docs/decisions/003-runtime.md). A
//! request is decoded from the received bytes, and a response is written once, to a buffer of its
//! size.

use std::future::ready;

use axum_core::body::Body;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Body as HttpBody;
use prost::Message;
use tonic::Status;

use super::{limits, status};
use quorate_net::body::{InputBuffer, MAX_ANONYMOUS_BYTES, next_frame};
use quorate_net::memory::{CallMemory, Purpose};

/// Length of a message's prefix: one byte for the compression flag, four for the length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The flag of a compressed message.
const COMPRESSED: u8 = 1;

/// Receives the body of a request, which contains one message of at most `limit` bytes. Calls
/// `admit_long` as soon as the message is known to exceed [`MAX_ANONYMOUS_BYTES`].
///
/// # Errors
/// Go's gRPC errors for a message that is too large or has an invalid prefix; that of `admit_long`.
pub(super) async fn receive<'a>(
    memory: &CallMemory<'_>,
    mut body: Body,
    limit: usize,
    admit_long: impl FnOnce() -> BoxFuture<'a, Result<(), Status>>,
) -> Result<Bytes, Status> {
    let mut received = next(&mut body).await?.unwrap_or_default();
    // HTTP/2 frames can split a message anywhere, even inside its prefix.
    while received.len() < PREFIX_BYTES {
        let Some(piece) = next(&mut body).await? else {
            // `message` reports the truncated body.
            return Ok(received);
        };
        received = [received, piece].concat().into();
    }
    let len = announced(&received, limit)?;
    // The first piece is nearly always the whole request.
    if len <= MAX_ANONYMOUS_BYTES && body.is_end_stream() {
        return Ok(received);
    }
    let announced = PREFIX_BYTES + len;
    let mut buffer = InputBuffer::new(memory.client(), Purpose::Input);
    // Reserve these bytes first, because they stay buffered while `admit_long` waits.
    buffer.push(&received, announced).map_err(status::no_memory)?;
    drop(received);
    if len > MAX_ANONYMOUS_BYTES {
        admit_long().await?;
    }
    // Keep reading at exactly the announced length, to see either the end of the body or extra
    // bytes, which `message` rejects.
    while buffer.len() <= announced
        && let Some(piece) = next(&mut body).await?
    {
        buffer.push(&piece, announced).map_err(status::no_memory)?;
    }
    Ok(buffer.take(memory, buffer.len()))
}

/// Returns the message in a received body. It may be [compressed](is_compressed).
///
/// # Errors
/// See [`receive`]; also if the body is not exactly one message.
pub(super) fn message(mut received: Bytes, limit: usize) -> Result<Bytes, Status> {
    if received.len() < PREFIX_BYTES {
        return Err(Status::internal("the request contains no message"));
    }
    let len = announced(&received, limit)?;
    let message = received.split_off(PREFIX_BYTES);
    if message.len() != len {
        return Err(Status::internal("the request must contain exactly one message"));
    }
    Ok(message)
}

/// Decodes a message without its prefix.
///
/// # Errors
/// Go's gRPC error.
pub fn decode<Q: Message + Default>(message: Bytes) -> Result<Q, Status> {
    Q::decode(message).map_err(|error| limits::undecodable(&error))
}

async fn next(body: &mut Body) -> Result<Option<Bytes>, Status> {
    match next_frame(body).await {
        Some(Ok(frame)) => Ok(Some(frame.into_data().unwrap_or_default())),
        Some(Err(broken)) => Err(status::broken(&broken)),
        None => Ok(None),
    }
}

/// The length that the prefix at the start of `received` announces.
///
/// # Errors
/// If the compression flag is invalid, or the message is longer than `limit`.
pub(super) fn announced(received: &[u8], limit: usize) -> Result<usize, Status> {
    let flag = received[0];
    if flag > COMPRESSED {
        return Err(Status::internal(format!("grpc: received unexpected payload format {flag}")));
    }
    let len = (&received[1..]).get_u32() as usize;
    limits::check_received(len, limit).map(|()| len)
}

/// Whether the message at the start of `received` is compressed.
pub(super) fn is_compressed(received: &[u8]) -> bool {
    received.first() == Some(&COMPRESSED)
}

/// Returns a buffer that contains a message's prefix, and has room for its `len` bytes.
pub(super) fn prefixed(len: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(PREFIX_BYTES + len);
    put_prefix(&mut buffer, len);
    buffer
}

/// Writes the prefix of a message of `len` bytes.
pub(super) fn put_prefix(to: &mut impl BufMut, len: usize) {
    to.put_u8(0);
    // The length field of gRPC has 32 bits.
    to.put_u32(u32::try_from(len).expect("an answer is smaller than 4 GiB"));
}

/// Encodes a message with its prefix.
pub fn framed(message: &impl Message) -> Bytes {
    let mut buffer = prefixed(message.encoded_len());
    message.encode(&mut buffer).expect("the buffer has room for it");
    buffer.freeze()
}

/// Returns the response that consists of one message with its prefix, and the trailers of success.
pub(super) fn respond(message: Bytes) -> Response<Body> {
    let trailers = ready(Some(Ok::<_, !>(success())));
    grpc(Body::new(Full::new(message).with_trailers(trailers)))
}

/// Returns a gRPC response whose body ends with trailers.
pub(super) fn grpc(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    let kind = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    response
}

/// Returns the trailers of a successful call.
pub(super) fn success() -> HeaderMap {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
    trailers
}

/// Returns the trailers that end a call with `status`.
pub(super) fn trailers(status: &Status) -> HeaderMap {
    let mut trailers = HeaderMap::new();
    if status.add_header(&mut trailers).is_err() {
        // A header cannot hold the status's text.
        trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("13"));
    }
    trailers
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::RangeRequest;

    fn read_pieces(pieces: &[&[u8]], limit: usize) -> Result<RangeRequest, Status> {
        let pieces: Vec<Result<Bytes, std::io::Error>> =
            pieces.iter().map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let body = Body::from_stream(tokio_stream::iter(pieces));
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let memory = CallMemory::for_member();
        let received =
            runtime.block_on(receive(&memory, body, limit, || Box::pin(ready(Ok(())))))?;
        decode(message(received, limit)?)
    }

    fn request() -> RangeRequest {
        RangeRequest { key: "key".into(), limit: 7, ..RangeRequest::default() }
    }

    #[test]
    fn a_message_is_read_however_it_is_cut() {
        let bytes = framed(&request());
        for cut in 0..=bytes.len() {
            let (head, tail) = bytes.split_at(cut);
            assert_eq!(read_pieces(&[head, tail], 100).expect("whole"), request(), "{cut}");
        }
        let single: Vec<&[u8]> = bytes.chunks(1).collect();
        assert_eq!(read_pieces(&single, 100).expect("whole"), request());
    }

    #[test]
    fn body_must_be_exactly_one_message() {
        let bytes = framed(&request());
        let cases: [(&[&[u8]], tonic::Code); 6] = [
            (&[], tonic::Code::Internal),
            (&[&bytes[..3]], tonic::Code::Internal),
            (&[&bytes[..bytes.len() - 1]], tonic::Code::Internal),
            (&[&bytes, b"x"], tonic::Code::Internal),
            (&[&[0, 0, 0, 0, 1, 0xff]], tonic::Code::Internal),
            (&[&[2, 0, 0, 0, 0]], tonic::Code::Internal),
        ];
        for (pieces, code) in cases {
            assert_eq!(read_pieces(pieces, 100).expect_err("refused").code(), code, "{pieces:?}");
        }
        let status = read_pieces(&[&bytes], 3).expect_err("too large");
        assert_eq!(status.code(), tonic::Code::ResourceExhausted);
        assert_eq!(status.message(), "grpc: received message larger than max (7 vs. 3)");
    }
}
