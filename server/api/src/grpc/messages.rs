//! Calls that send or receive a stream of messages.
//!
//! Requests are not read ahead: further ones wait in HTTP/2's flow-control window, which throttles
//! a client that sends faster than they are handled.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use http::Response;
use http_body_util::StreamBody;
use hyper::body::{Body as HttpBody, Frame};
use prost::Message;
use tokio::time::{Sleep, sleep};
use tonic::{Code, Status};

use super::descriptors::input;
use super::encoding::Encoding;
use super::unary::{self, PREFIX_BYTES};
use super::{status, wire};
use quorate_net::body::{BodyError, InputBuffer, MAX_ANONYMOUS_BYTES, PAUSE_TIMEOUT};
use quorate_net::memory::{CallMemory, Purpose};
use quorate_node::metrics::{Call, Metrics};
use quorate_proto::method::{Method, StreamMethod};

/// The framed responses of a call.
pub(super) type Responses = Pin<Box<dyn Stream<Item = Result<Bytes, Status>> + Send>>;

/// Frames responses.
pub(super) fn framed<A: Message + 'static>(
    responses: impl Stream<Item = Result<A, Status>> + Send + 'static,
) -> Responses {
    Box::pin(responses.map(|response| response.map(|response| unary::framed(&response))))
}

/// Waits for the first response, so that an error before it is sent in the call's only header
/// block, as in etcd. Some clients log in again only if they find the error there.
///
/// # Errors
/// That error, or the status of `interrupt`.
pub(super) async fn await_first(
    mut responses: Responses,
    interrupt: impl Future<Output = Status>,
) -> Result<Responses, Status> {
    let first = tokio::select! {
        biased;
        status = interrupt => return Err(status),
        first = responses.next() => first.transpose()?,
    };
    Ok(match first {
        // Put the first response back. A stream that has already ended must not be polled again.
        Some(first) => Box::pin(stream::iter([Ok(first)]).chain(responses)),
        None => Box::pin(stream::empty()),
    })
}

/// Returns the HTTP response for a stream. It ends with the status of the call, or of `interrupt`.
pub(super) fn respond(
    call: Call<Arc<Metrics>>,
    interrupt: impl Future<Output = Status> + Send + 'static,
    responses: Responses,
) -> Response<Body> {
    let state = Some((call, Box::pin(interrupt), responses));
    let frames = stream::unfold(state, |state| async {
        let (call, mut interrupt, mut responses) = state?;
        // Poll `interrupt` first, or a stream that always has a response ready would never end.
        let next = tokio::select! {
            biased;
            status = &mut interrupt => Some(Err(status)),
            next = responses.next() => next,
        };
        let status = match next {
            Some(Ok(message)) => {
                call.sent(1, message.len() - PREFIX_BYTES);
                let frame = Frame::data(message);
                return Some((Ok::<_, !>(frame), Some((call, interrupt, responses))));
            }
            Some(Err(status)) => status,
            None => Status::new(Code::Ok, ""),
        };
        call.end(status.code());
        Some((Ok(Frame::trailers(unary::trailers(&status))), None))
    });
    unary::grpc(Body::new(StreamBody::new(frames)))
}

/// Refuses a long message unless its sender is logged in.
pub(super) type AdmitLong = Box<dyn Fn(&mut Context<'_>) -> Result<(), Status> + Send + Sync>;

/// What the memory for the requests of a method counts as.
pub(crate) fn input_purpose(method: Method) -> Purpose {
    if method == Method::Stream(StreamMethod::LeaseKeepAlive) {
        return Purpose::Renewal;
    }
    Purpose::Input
}

/// The body of a streaming call's request.
pub(super) struct RequestBody {
    pub(super) body: Body,
    pub(super) encoding: Encoding,
}

/// The requests of a streaming call.
pub(super) struct Messages<Q> {
    memory: CallMemory<'static>,
    body: Body,
    encoding: Encoding,
    /// The next message, while it is being decompressed.
    decompressing: Option<BoxFuture<'static, Result<Bytes, Status>>>,
    /// At most one message and one HTTP/2 frame.
    received: InputBuffer,
    /// Maximum message size, in bytes.
    limit: usize,
    /// Runs while the client pauses within a message. Between messages, it may pause for ever.
    pause: Option<Pin<Box<Sleep>>>,
    admit_long: AdmitLong,
    metrics: Arc<Metrics>,
    method: Method,
    request_type: PhantomData<fn() -> Q>,
}

impl<Q: Message + Default> Messages<Q> {
    pub(super) fn new(
        memory: &CallMemory<'_>,
        RequestBody { body, encoding }: RequestBody,
        limit: usize,
        call: &Call<Arc<Metrics>>,
        admit_long: AdmitLong,
    ) -> Self {
        Self {
            memory: memory.share(),
            body,
            encoding,
            decompressing: None,
            received: InputBuffer::new(memory.client(), input_purpose(call.method)),
            limit,
            pause: None,
            admit_long,
            metrics: call.metrics.clone(),
            method: call.method,
            request_type: PhantomData,
        }
    }

    /// Returns the next message, or `None` once the client has closed its side.
    ///
    /// # Errors
    /// See [`unary::message`]. No message follows an error.
    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Q, Status>>> {
        loop {
            // One frame can hold several messages, so drain the buffer before reading more.
            if let Some(message) = ready!(self.poll_buffered(context))? {
                return Poll::Ready(Some(self.decode(message)));
            }
            let Poll::Ready(frame) = Pin::new(&mut self.body).poll_frame(context) else {
                return self.poll_pause(context).map(|status| Some(Err(status)));
            };
            // Any progress restarts the timeout.
            self.pause = None;
            match frame {
                Some(Ok(frame)) => {
                    let data = frame.into_data().unwrap_or_default();
                    if let Err(refusal) = self.received.push(&data, PREFIX_BYTES + self.limit) {
                        return Poll::Ready(Some(Err(status::no_memory(refusal))));
                    }
                }
                Some(Err(error)) => {
                    // The gateway reports errors in its client's JSON as a status.
                    let status = Status::try_from_error(error.into())
                        .unwrap_or_else(|error| status::broken(&BodyError::new(error)));
                    return Poll::Ready(Some(Err(status)));
                }
                None if self.received.is_empty() => return Poll::Ready(None),
                None => {
                    self.received.clear();
                    let truncated =
                        Status::internal("the request ended in the middle of a message");
                    return Poll::Ready(Some(Err(truncated)));
                }
            }
        }
    }

    /// Ready with the call's status if the rest of a message is overdue.
    fn poll_pause(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        if self.received.is_empty() {
            return Poll::Pending;
        }
        let pause = self.pause.get_or_insert_with(|| Box::pin(sleep(PAUSE_TIMEOUT)));
        ready!(pause.as_mut().poll(context));
        self.received.clear();
        Poll::Ready(status::broken(&BodyError::TimedOut))
    }

    /// Returns the next message, decompressed, if it was received completely.
    fn poll_buffered(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let mut decompressing = match self.decompressing.take() {
            Some(decompressing) => decompressing,
            None => {
                let is_compressed = unary::is_compressed(&self.received);
                match self.take(context)? {
                    Some(message) if is_compressed => self.decompress(context, message),
                    message => return Poll::Ready(Ok(message)),
                }
            }
        };
        let polled = decompressing.as_mut().poll(context);
        if polled.is_pending() {
            self.decompressing = Some(decompressing);
        }
        polled.map_ok(Some)
    }

    fn decompress(
        &self,
        context: &mut Context<'_>,
        message: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, Status>> {
        let Self { encoding, limit, method, .. } = *self;
        let memory = self.memory.share();
        let admit_long = std::future::ready((self.admit_long)(context));
        Box::pin(async move {
            encoding.decompress(&memory, input_purpose(method), message, limit, admit_long).await
        })
    }

    /// Takes a message if it was received completely.
    fn take(&mut self, context: &mut Context<'_>) -> Result<Option<Bytes>, Status> {
        if self.received.len() < PREFIX_BYTES {
            return Ok(None);
        }
        // The prefix is enough to reject a message, before the rest of it is buffered.
        let len = unary::announced(&self.received, self.limit)?;
        if len > MAX_ANONYMOUS_BYTES {
            (self.admit_long)(context)?;
        }
        let framed_len = PREFIX_BYTES + len;
        if self.received.len() < framed_len {
            return Ok(None);
        }
        Ok(Some(self.received.take(&self.memory, framed_len).slice(PREFIX_BYTES..)))
    }

    fn decode(&self, message: Bytes) -> Result<Q, Status> {
        self.metrics.received(self.method, message.len());
        if message.len() <= MAX_ANONYMOUS_BYTES {
            return unary::decode(message);
        }
        // The stream keeps only a part of the decoded request, and counts that itself.
        let mut elements = self.memory.client().reservation(Purpose::Input);
        let bytes = wire::element_bytes(input(self.method), &message, 0);
        elements.try_resize(bytes).map_err(status::no_memory)?;
        unary::decode(message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::etcdserverpb::WatchProgressRequest as Empty;
    use quorate_proto::etcdserverpb::watch_request::RequestUnion;
    use quorate_proto::etcdserverpb::{WatchCancelRequest, WatchRequest};

    fn request(watch_id: i64) -> WatchRequest {
        let request_union = match watch_id {
            0 => Some(RequestUnion::ProgressRequest(Empty {})),
            _ => Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })),
        };
        WatchRequest { request_union }
    }

    fn messages(body: Body) -> Messages<WatchRequest> {
        let method = Method::find("/etcdserverpb.Watch/Watch").expect("a method");
        let call = Call::begin(Arc::default(), method, None);
        let body = RequestBody { body, encoding: Encoding::Unsupported };
        Messages::new(&CallMemory::for_member(), body, 100, &call, Box::new(|_| Ok(())))
    }

    /// Reads all messages up to the first error.
    fn read(pieces: &[&[u8]]) -> (Vec<WatchRequest>, Option<Status>) {
        let pieces: Vec<Result<Bytes, std::io::Error>> =
            pieces.iter().map(|piece| Ok(Bytes::copy_from_slice(piece))).collect();
        let mut messages = messages(Body::from_stream(stream::iter(pieces)));
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut all = Vec::new();
        loop {
            match messages.poll_next(&mut context) {
                Poll::Ready(Some(Ok(message))) => all.push(message),
                Poll::Ready(Some(Err(status))) => return (all, Some(status)),
                Poll::Ready(None) => return (all, None),
                Poll::Pending => unreachable!("all pieces have arrived"),
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_ends_the_call_only_within_a_message() {
        let message = unary::framed(&request(1));
        for (bytes, is_ended) in [(0, false), (1, true), (message.len() - 1, true)] {
            let pieces = [message.clone(), message.slice(..bytes)].map(Ok::<_, !>);
            let body = Body::from_stream(stream::iter(pieces).chain(stream::pending()));
            let mut messages = messages(body);
            let mut messages = stream::poll_fn(|context| messages.poll_next(context));
            assert_eq!(messages.next().await.unwrap().unwrap(), request(1));
            let next = tokio::time::timeout(100 * PAUSE_TIMEOUT, messages.next()).await;
            let code = next.ok().map(|next| next.unwrap().unwrap_err().code());
            assert_eq!(code, is_ended.then_some(Code::Cancelled));
        }
    }

    #[test]
    fn messages_are_read_however_they_are_cut() {
        let sent = [request(1), request(0), request(i64::MIN)];
        let bytes: Vec<u8> = sent.iter().flat_map(unary::framed).collect();
        for piece in 1..=bytes.len() {
            let pieces: Vec<&[u8]> = bytes.chunks(piece).collect();
            let (all, error) = read(&pieces);
            assert_eq!(all, sent, "in pieces of {piece}");
            assert!(error.is_none());
        }
    }

    #[test]
    fn invalid_message_ends_the_call_after_the_valid_ones() {
        let good = unary::framed(&request(1));
        for (bad, code) in [
            (&[0, 0][..], tonic::Code::Internal),
            (&[0, 0, 0, 0, 1, 0xff], tonic::Code::Internal),
            (&[0, 0, 0, 0, 101], tonic::Code::ResourceExhausted),
            (&[1, 0, 0, 0, 0], tonic::Code::Unimplemented),
        ] {
            let (all, error) = read(&[&good, bad]);
            assert_eq!(all, [request(1)]);
            assert_eq!(error.expect("an error").code(), code, "{bad:?}");
        }
    }
}
