//! Reads the JSON messages in the body of a request.
//!
//! Buffered text is reserved (ARRIVING-1), and the sender of a long message must be
//! logged in before it is read.

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::{Stream, stream};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Frame};
use prost_reflect::MessageDescriptor;
use quorate_auth::Caller;
use quorate_net::body::{BodyError, MAX_ANONYMOUS_BYTES, next_frame};
use quorate_net::memory::{CallMemory, Reservation};
use quorate_proto::method::Method;
use tonic::Status;

use super::decode;
use super::scan::{Next, Reader};
use crate::grpc::limits::check_received;
use crate::grpc::{Api, framed, input_purpose, status};

/// Maximum length of a request's JSON, as a multiple of the maximum message size. Base64 alone adds
/// a third.
pub(super) const JSON_FACTOR: usize = 4;

/// The messages in the body of a request.
pub(super) struct Requests {
    api: Api,
    memory: CallMemory<'static>,
    method: Method,
    caller: Caller,
    body: Body,
    reader: Reader,
    has_ended: bool,
    admission: Admission,
    input: &'static MessageDescriptor,
}

/// Whether the caller may send long messages.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Admission {
    /// No message has been long so far.
    Unchecked,
    Admitted,
    Refused,
}

impl Requests {
    pub(super) fn new(
        api: Api,
        memory: &CallMemory<'_>,
        method: Method,
        input: &'static MessageDescriptor,
        caller: Caller,
        body: Body,
    ) -> Self {
        Self {
            api,
            memory: memory.share(),
            method,
            caller,
            body,
            reader: Reader::new(memory.client(), input_purpose(method)),
            has_ended: false,
            admission: Admission::Unchecked,
            input,
        }
    }

    /// Returns the only message, framed for gRPC. As in etcd, text after the first value is
    /// ignored, but a request that did not arrive completely is not executed.
    pub(super) async fn single(&mut self) -> Result<Bytes, Status> {
        // With a Content-Length, an unauthorized sender is rejected before any of the body is read.
        let announced = self.body.size_hint().lower();
        self.admit(usize::try_from(announced).unwrap_or(usize::MAX)).await?;
        let message = loop {
            // An empty body is the empty message.
            match self.next().await? {
                Next::Value(message) => break message,
                Next::End => break framed(&()),
                Next::More => {}
            }
            let frame = next_frame(&mut self.body).await;
            self.push(frame).await?;
        };
        // Read to the end, to find out whether the body was cut off.
        while let Some(frame) = next_frame(&mut self.body).await {
            frame.map_err(broken)?;
        }
        Ok(message)
    }

    /// Returns the rest of the body if its sender was refused, so that it can be discarded.
    pub(super) fn into_unwanted_body(self) -> Body {
        match self.admission {
            Admission::Refused => self.body,
            Admission::Unchecked | Admission::Admitted => Body::empty(),
        }
    }

    /// Returns the messages as they arrive. An invalid one ends the call with an error, after the
    /// replies to earlier ones.
    pub(super) fn into_stream(self) -> impl Stream<Item = Result<Bytes, Status>> + Send {
        stream::try_unfold(self, |mut requests| async move {
            loop {
                match requests.next().await? {
                    Next::Value(message) => return Ok(Some((message, requests))),
                    Next::End => return Ok(None),
                    Next::More => {}
                }
                // Between messages, the client may pause for ever.
                let frame = if requests.reader.len() == 0 {
                    let frame = requests.body.frame().await;
                    frame.map(|frame| frame.map_err(BodyError::new))
                } else {
                    next_frame(&mut requests.body).await
                };
                requests.push(frame).await?;
            }
        })
    }

    /// Returns the next message, framed for gRPC, if it has arrived.
    async fn next(&mut self) -> Result<Next, Status> {
        let next = self.reader.next(&self.memory, self.has_ended);
        let text = match next.map_err(Status::invalid_argument)? {
            Next::Value(text) => text,
            other => return Ok(other),
        };
        let limit = self.api.max_request_bytes(self.method);
        if text.len() <= MAX_ANONYMOUS_BYTES {
            return Ok(Next::Value(decode::message(&text, self.input, limit)?.into()));
        }
        let bytes = decode::memory_bytes(text.len(), limit);
        let mut reservation = self.memory.reserve_apart(bytes).await.map_err(status::no_memory)?;
        let message = decode::message(&text, self.input, limit)?;
        reservation.shrink(message.capacity() as u64);
        Ok(Next::Value(Reservation::attach(reservation, message.into())))
    }

    /// Adds a frame of the body, or records that the body has ended.
    async fn push(&mut self, frame: Option<Result<Frame<Bytes>, BodyError>>) -> Result<(), Status> {
        let Some(frame) = frame else {
            self.has_ended = true;
            return Ok(());
        };
        let piece = frame.map_err(broken)?.into_data().unwrap_or_default();
        let len = self.reader.len() + piece.len();
        let limit = self.api.max_request_bytes(self.method);
        check_received(len, limit.saturating_mul(JSON_FACTOR))?;
        let announced = self.body.size_hint().upper().and_then(|rest| usize::try_from(rest).ok());
        let expected_len = announced.map_or(usize::MAX, |rest| len.saturating_add(rest));
        self.reader.push(&piece, expected_len).map_err(status::no_memory)?;
        // A chunked body announces no length, so the check is repeated as it grows.
        self.admit(len).await
    }

    /// Checks the caller when the first message turns out to be long.
    async fn admit(&mut self, bytes: usize) -> Result<(), Status> {
        if bytes <= MAX_ANONYMOUS_BYTES || self.admission == Admission::Admitted {
            return Ok(());
        }
        let admitted = self.api.admit_long(self.method, &self.caller).await;
        self.admission = if admitted.is_ok() { Admission::Admitted } else { Admission::Refused };
        admitted
    }
}

fn broken(error: BodyError) -> Status {
    match error {
        BodyError::NoMemory(refusal) => status::no_memory(refusal),
        BodyError::TimedOut | BodyError::Broken(_) => Status::cancelled(error.to_string()),
    }
}
