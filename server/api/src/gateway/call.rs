//! One gRPC call within this process: its frames, status and deadline.

use axum_core::body::Body;
use bytes::{Buf, Bytes};
use http::{HeaderMap, Request};
use http_body_util::BodyExt;
use quorate_net::memory::CallMemory;
use quorate_proto::method::Method;
use tokio::time::{Instant, timeout_at};
use tonic::{Code, Status};

use crate::grpc::{Api, PREFIX_BYTES};

/// The replies to a call, in order.
pub(super) struct Replies {
    body: Body,
    /// The rest of the last frame. A frame never ends within the prefix of a message.
    received: Bytes,
    /// Whether the prefix of a unary call's reply was removed.
    has_begun: bool,
    deadline: Option<Instant>,
}

impl Replies {
    /// Starts a call; the body has its framed messages.
    ///
    /// # Errors
    /// The status of a call that failed before its first reply.
    pub(super) async fn open(
        api: &Api,
        memory: &CallMemory<'_>,
        method: Method,
        request: Request<Body>,
        deadline: Option<Instant>,
    ) -> Result<Self, Status> {
        let response = with_deadline(deadline, api.serve(memory, method, request)).await?;
        // A call that fails before its first reply has its status in the headers, not in trailers.
        check_status(response.headers())?;
        Ok(Self { body: response.into_body(), received: Bytes::new(), has_begun: false, deadline })
    }

    /// The next reply; `None` after the last one of a call that succeeded.
    pub(super) async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        let received = with_deadline(self.deadline, self.receive()).await;
        received.unwrap_or_else(Err).transpose()
    }

    async fn receive(&mut self) -> Result<Option<Bytes>, Status> {
        if !self.fill().await? {
            return Ok(None);
        }
        // Skip the compression flag: our own replies are never compressed.
        self.received.advance(1);
        let len = self.received.get_u32() as usize;
        if len <= self.received.len() {
            return Ok(Some(self.take(len)));
        }
        let mut message = Vec::with_capacity(len);
        while message.len() < len {
            if !self.fill().await? {
                return Ok(None);
            }
            message.extend_from_slice(&self.take(self.received.len().min(len - message.len())));
        }
        Ok(Some(message.into()))
    }

    /// Reads frames until there are bytes to take. Returns false at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.received.is_empty() {
            if !self.receive_frame().await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads the next frame of the body. Returns whether there was one.
    async fn receive_frame(&mut self) -> Result<bool, Status> {
        let Some(frame) = self.body.frame().await else {
            return Ok(false);
        };
        let frame = frame.map_err(|error| Status::internal(error.to_string()))?;
        match frame.into_data() {
            Ok(data) => self.received = data,
            Err(frame) => check_status(&frame.into_trailers().unwrap_or_default())?,
        }
        Ok(true)
    }

    /// The next part of the single reply to a unary call, without its prefix; `None` after the last
    /// one, if the call succeeded. A long reply has several parts, each with complete fields.
    pub(super) async fn part(&mut self) -> Result<Option<Bytes>, Status> {
        if !with_deadline(self.deadline, self.fill()).await?? {
            return Ok(None);
        }
        if !self.has_begun {
            self.has_begun = true;
            self.received.advance(PREFIX_BYTES);
        }
        Ok(Some(std::mem::take(&mut self.received)))
    }

    fn take(&mut self, len: usize) -> Bytes {
        if len == self.received.len() {
            // Do not keep the buffer while waiting for the next message.
            return std::mem::take(&mut self.received);
        }
        self.received.split_to(len)
    }
}

async fn with_deadline<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    let expired = || Status::deadline_exceeded("context deadline exceeded");
    match deadline {
        None => Ok(work.await),
        // Do not start work after its deadline.
        Some(deadline) if deadline <= Instant::now() => Err(expired()),
        Some(deadline) => timeout_at(deadline, work).await.map_err(|_| expired()),
    }
}

/// Returns the error in headers or trailers, if there is one.
fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        _ => Ok(()),
    }
}
