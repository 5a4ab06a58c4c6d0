//! One request, and the part of its response that was not sent yet.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use axum_core::body::Body;
use bytes::Bytes;
use http::Response;
use hyper::body::Body as _;
use quorate_http2::{Connection, Reason};
use tokio::time::Instant;

use super::body::BodySender;
use super::convert;
use super::deadlines::TimeoutError;
use super::wakers::CallWaker;
use crate::memory::{ALLOWANCE_BYTES, CallMemory, Client};
use crate::{Counters, panics};

/// Maximum number of pieces of one response that are sent before other calls are polled.
const PIECES: usize = 16;

/// `:status 200`, `content-type: application/grpc`; then `grpc-status: 0`.
const GRPC_HEAD: &[u8] = b"\x88\x0f\x10\x10application/grpc";
const GRPC_OK: &[u8] = b"\x00\x0bgrpc-status\x010";

/// Response extension: if there is more data after a piece of the body was taken, the body has
/// already woken its task. So the connection need not poll the body again at once, which for a
/// watch costs as much as an event.
#[derive(Clone, Copy, Debug)]
pub struct WakesItself;

/// Response extension: the body has small pieces, and continues even while the client does not read
/// other responses. Watches and lease keepalives use this, because they must not wait behind a
/// large response.
#[derive(Clone, Copy, Debug)]
pub struct Continuous;

/// A request whose response is not complete.
pub(super) struct Call<'a> {
    work: Work<'a>,
    is_grpc: bool,
    pub(super) waker: Arc<CallWaker>,
    /// Receives the rest of the request's body.
    pub(super) body: Option<BodySender>,
    pub(super) size: CallSize,
    pub(super) deadline: Option<Instant>,
}

enum Work<'a> {
    Handling(ResponseFuture<'a>),
    /// Boxed to keep unary calls small.
    Sending(Box<Sending<'a>>),
}

/// The rest of a response.
pub(super) struct Sending<'a> {
    body: Body,
    memory: CallMemory<'a>,
    /// See [`WakesItself`].
    wakes_itself: bool,
    /// See [`Continuous`].
    is_continuous: bool,
    /// Whether the body was polled. Its first piece may exist already, so it does not wait for
    /// room: here, nothing would count its memory.
    has_begun: bool,
}

/// The approximate memory that a call keeps.
#[derive(Clone, Copy)]
pub(super) struct CallSize {
    pub(super) bytes: u64,
    /// It is unary, or renews leases. Other streams must not use up the allowance of such calls.
    pub(super) is_urgent: bool,
}

impl CallSize {
    pub(super) fn urgent_bytes(self) -> u64 {
        if self.is_urgent { self.bytes } else { 0 }
    }
}

/// The handler's work until the head of the response is known.
pub(super) type ResponseFuture<'a> = Pin<Box<dyn Future<Output = Encoded<'a>> + Send + 'a>>;

/// The beginning of a response.
pub(super) enum Encoded<'a> {
    /// A gRPC message in its frame, which is the whole response. It was handed over already.
    Message(Bytes),
    /// Any other response.
    Head {
        block: Vec<u8>,
        /// Even without a body, it keeps the call's memory until the call is removed: the block
        /// of an error may quote a long request.
        sending: Box<Sending<'a>>,
        has_body: bool,
    },
}

impl<'a> Encoded<'a> {
    /// The response to HEAD has no body.
    pub(super) fn new(
        response: Response<Body>,
        memory: CallMemory<'a>,
        is_grpc: bool,
        is_head: bool,
    ) -> Self {
        let (parts, body) = response.into_parts();
        let block = convert::head(&parts, body.size_hint().exact(), is_grpc);
        let has_body = !is_head && !body.is_end_stream();
        let sending = Sending {
            body,
            memory,
            wakes_itself: parts.extensions.get::<WakesItself>().is_some(),
            is_continuous: parts.extensions.get::<Continuous>().is_some(),
            has_begun: false,
        };
        Self::Head { block, sending: Box::new(sending), has_body }
    }

    /// The work of a call that has failed without a handler.
    pub(super) fn ready(
        response: Response<Body>,
        client: &'a Client,
        is_grpc: bool,
    ) -> ResponseFuture<'a> {
        Box::pin(std::future::ready(Self::new(response, CallMemory::new(client), is_grpc, false)))
    }
}

impl<'a> Call<'a> {
    pub(super) fn new(
        handling: ResponseFuture<'a>,
        is_grpc: bool,
        waker: Arc<CallWaker>,
        body: Option<BodySender>,
        size: CallSize,
    ) -> Self {
        Self { work: Work::Handling(handling), is_grpc, waker, body, size, deadline: None }
    }

    /// See [`Continuous`].
    pub(super) fn is_continuous(&self) -> bool {
        matches!(&self.work, Work::Sending(sending) if sending.is_continuous)
    }

    /// Ends the response with the status DeadlineExceeded.
    pub(super) fn send_expiry(&self, http2: &mut Connection, stream: u32) {
        match self.work {
            Work::Handling(_) => http2.head(stream, &TimeoutError::Expired.head(), true),
            Work::Sending(_) => http2.abort(stream, TimeoutError::Expired.trailers()),
        }
    }

    /// Continues the response. Ready when all of it was passed to `http2`.
    pub(super) fn poll(
        &mut self,
        http2: &mut Connection,
        stream: u32,
        counters: &Counters,
        client: &'a Client,
    ) -> Poll<()> {
        let panic = match panics::catch(counters, || self.poll_work(http2, stream)) {
            Ok(polled) => return polled,
            Err(panic) => panic,
        };
        let failed = Encoded::ready(panics::response(self.is_grpc), client, self.is_grpc);
        let work = std::mem::replace(&mut self.work, Work::Handling(failed));
        let has_begun = matches!(work, Work::Sending(_));
        panics::drop_unwinding(work, panic);
        // The status was already sent, so resetting the stream is the only way to signal failure.
        if has_begun {
            http2.reset(stream, Reason::Internal);
            return Poll::Ready(());
        }
        self.poll_work(http2, stream)
    }

    fn poll_work(&mut self, http2: &mut Connection, stream: u32) -> Poll<()> {
        self.waker.reset();
        let waker = Waker::from(self.waker.clone());
        let mut context = Context::from_waker(&waker);
        let mut polled = Poll::Pending;
        if let Work::Handling(handling) = &mut self.work {
            match handling.as_mut().poll(&mut context) {
                Poll::Pending => {}
                Poll::Ready(Encoded::Message(message)) => {
                    http2.respond(stream, GRPC_HEAD, message, Bytes::from_static(GRPC_OK));
                    return Poll::Ready(());
                }
                Poll::Ready(Encoded::Head { block, sending, has_body }) => {
                    http2.head(stream, &block, !has_body);
                    // A watch may never end, so it must not hold the oldest call's exemption
                    // (CALLS-2).
                    if has_body && sending.is_continuous {
                        http2.set_uncounted(stream);
                    }
                    self.work = Work::Sending(sending);
                    if !has_body {
                        return Poll::Ready(());
                    }
                }
            }
        }
        if let Work::Sending(sending) = &mut self.work {
            polled = sending.poll(http2, stream, &mut context);
        }
        // Reopen the flow-control window only by what the handler has consumed.
        if let Some(body) = &self.body {
            http2.release(stream, body.take_read());
        }
        polled
    }
}

/// Whether a shared piece would count against the pool if it had no reservation of its own. A short
/// one that the client takes at once does not, and so needs no lock of the pool.
fn needs_reservation(http2: &Connection, stream: u32, piece: &[u8]) -> bool {
    if piece.len() as u64 >= ALLOWANCE_BYTES {
        return true;
    }
    let unsent_bytes = (http2.short_bytes() + piece.len()) as u64;
    2 * unsent_bytes >= ALLOWANCE_BYTES && !http2.fits_windows(stream, piece.len())
}

impl Sending<'_> {
    /// Sends pieces while there is room. Ready after the last one.
    fn poll(&mut self, http2: &mut Connection, stream: u32, context: &mut Context<'_>) -> Poll<()> {
        for _ in 0..PIECES {
            if std::mem::replace(&mut self.has_begun, true) && !http2.has_room(stream) {
                // No waker is needed: the connection polls this call again when the stream has
                // room.
                return Poll::Pending;
            }
            let frame = match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => frame,
                Some(Err(error)) => {
                    tracing::debug!(%error, "a response was cut off");
                    http2.reset(stream, Reason::Internal);
                    return Poll::Ready(());
                }
                None => {
                    http2.end(stream, None);
                    return Poll::Ready(());
                }
            };
            let ended = match frame.into_data() {
                Ok(data) => {
                    let ended = self.body.is_end_stream();
                    if self.memory.is_piece_shared() && needs_reservation(http2, stream, &data) {
                        http2.reserved_data(stream, self.memory.hand_over_reserved(data), ended);
                    } else {
                        http2.data(stream, self.memory.hand_over(data), ended);
                    }
                    ended
                }
                Err(frame) => {
                    let trailers = frame.into_trailers().unwrap_or_default();
                    http2.end(stream, Some(convert::fields(&trailers).into()));
                    true
                }
            };
            if ended {
                return Poll::Ready(());
            } else if self.wakes_itself {
                return Poll::Pending;
            }
        }
        // The body may have more, but other calls get a turn first.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}
