//! One HTTP/2 connection, served by one task that reads, polls the calls, and writes.
//!
//! If [`Handler::call`] supports the method of a request, and the message arrives together with the
//! request's head, the handler receives and returns raw bytes. Every other request is converted to
//! the types of the crate `http`, and the body of its response is polled for the next piece when
//! there is room for it.
//!
//! Each poll of the connection polls only the calls that were woken. A call is cancelled when its
//! stream is reset or its deadline passes, and all calls are cancelled when the connection ends.
//!
//! CALLS-1: while the client does not read responses, no more requests are accepted, and at most
//!     one piece of each response is buffered. While too many bytes wait (`buffered`), other calls
//!     wait as well, except watches and lease keepalives.
//! CALLS-2: long reads that the client does not read never fill the buffer. They stop earlier, so
//!     that other calls, and long reads that the client does read, continue. Those stop early as
//!     well, because the client may stop reading at any time.

mod body;
mod buffered;
mod call;
mod convert;
mod deadlines;
mod wakers;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use axum_core::body::Body;
use bytes::{Bytes, BytesMut};
use http::{Method, Response, StatusCode};
use quorate_http2::{Connection, ConnectionLimits, Event, Reason, Request};
use quorate_planted::test_assert;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

use crate::limits::Role;
use crate::memory::{
    ALLOWANCE_BYTES, CallMemory, Client, ConnectionCharge, ConnectionUsage, Purpose,
};
use crate::open::Counted;
use crate::port::{CallResponse, Handler, Port};
use crate::tls::{ClientCertificate, Stream};
use crate::{guard, panics};
use body::BodySender;
use buffered::{LONG_READ_BYTES, Reserve};
use call::{Call, CallSize, Encoded, ResponseFuture};
pub use call::{Continuous, WakesItself};
use deadlines::Deadlines;
pub use deadlines::parse_grpc_timeout;
use wakers::{CallWaker, Wakers};

/// Flow-control windows for requests, in bytes.
const STREAM_WINDOW: u32 = 1 << 20;
const CONNECTION_WINDOW: u32 = 4 << 20;
/// Maximum size of a request's headers, in bytes as defined by HTTP/2. Requests with larger headers
/// get status 431.
const MAX_HEADER_BYTES: u32 = 64 << 10;
/// The approximate memory of a call whose message has arrived with its head, and of any other call,
/// such as a watch, in bytes.
const UNARY_BYTES: u64 = 2 << 10;
const STREAM_BYTES: u64 = 4 << 10;
/// The memory of a header beside its name and value, in bytes.
const FIELD_BYTES: usize = 100;
/// Maximum number of calls that wait until the client reads responses. Further calls are refused,
/// and are safe to retry.
const MAX_DELAYED: usize = 4_096;
const READ_BYTES: usize = 64 << 10;
/// Maximum number of reads before the task yields to other tasks.
const READS: usize = 4;
/// Maximum number of writes before it does.
const WRITES: usize = 16;
/// Maximum number of requests whose messages are expected in the same read.
const MAX_EXPECTED: usize = 32;
/// Maximum number of slices in one write.
const SLICES: usize = 64;

/// A connection and the calls on it.
pub(crate) struct Serving<'a, H: Handler> {
    http2: Connection,
    stream: Counted<Stream>,
    /// Whether the stream must be flushed: TLS may still buffer written bytes.
    unflushed: bool,
    /// The first bytes of an incomplete frame.
    partial: Vec<u8>,
    /// Whether the last poll has ended because there was no more input.
    awaits_input: bool,
    /// See [`Self::progress`].
    progress: u64,
    /// Requests whose messages are expected in the same read.
    expected: Vec<(u32, H::Method, Head)>,
    calls: BTreeMap<u32, Call<'a>>,
    /// Calls that wait until the client reads responses.
    delayed: BTreeSet<u32>,
    /// Long reads that wait for the same (CALLS-2).
    paused: BTreeSet<u32>,
    /// Their wakers, except the calls' own: resuming a call polls it anyway.
    paused_wakers: BTreeMap<u32, Vec<Waker>>,
    reserve: Reserve,
    /// The memory of all calls, and that of the urgent ones.
    call_bytes: u64,
    urgent_bytes: u64,
    charge: ConnectionCharge,
    wakers: Wakers,
    /// Calls that are to be polled.
    woken: Vec<u32>,
    port: &'a Port<H>,
    client: &'a Client,
    certificate: Option<ClientCertificate>,
    deadlines: Deadlines,
    /// Ready when the server stops.
    shutdown: Option<Shutdown>,
    /// The waker of stream 0, which no call has. `deadlines` and `shutdown` use it.
    waker: Arc<CallWaker>,
}

/// A request whose call has not started yet.
struct Head {
    request: Arc<Request>,
    is_grpc: bool,
    timeout: Option<Duration>,
}

type Shutdown = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Buffers that a connection needs only while it is polled, shared by all connections of a thread.
#[derive(Default)]
struct Buffers {
    input: Vec<u8>,
    output: Vec<u8>,
}

thread_local! {
    static BUFFERS: Cell<Buffers> = const { Cell::new(Buffers { input: Vec::new(), output: Vec::new() }) };
}

impl<'a, H: Handler> Serving<'a, H> {
    /// `first` contains the bytes that were already read from the connection. Once `shutdown` is
    /// ready, no more requests are accepted, and the connection ends when all open requests are
    /// answered.
    pub(crate) fn new(
        stream: Counted<Stream>,
        first: BytesMut,
        port: &'a Port<H>,
        client: &'a Client,
        certificate: Option<ClientCertificate>,
        shutdown: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let mut wakers = Wakers::default();
        let waker = wakers.get(0);
        let limits = ConnectionLimits {
            streams: port.max_streams,
            stream_window: STREAM_WINDOW,
            connection_window: CONNECTION_WINDOW,
            header_bytes: MAX_HEADER_BYTES,
            long_data_bytes: ALLOWANCE_BYTES as usize,
        };
        Self {
            http2: Connection::new(limits),
            stream,
            unflushed: false,
            partial: first.to_vec(),
            awaits_input: false,
            progress: 0,
            expected: Vec::new(),
            calls: BTreeMap::new(),
            delayed: BTreeSet::new(),
            paused: BTreeSet::new(),
            paused_wakers: BTreeMap::new(),
            reserve: Reserve::default(),
            call_bytes: 0,
            urgent_bytes: 0,
            charge: ConnectionCharge::new(client),
            deadlines: Deadlines::new(waker.clone().into()),
            shutdown: Some(Box::pin(shutdown)),
            waker,
            wakers,
            woken: vec![0],
            port,
            client,
            certificate,
        }
    }

    /// Whether the connection waits for the rest of the preface, of a frame or of a header block,
    /// or for its client to read a fatal error.
    pub(crate) fn is_stuck(&self) -> bool {
        let is_incomplete = !self.partial.is_empty() || self.http2.is_in_header_block();
        !self.http2.is_open() || self.http2.fault().is_some() || self.awaits_input && is_incomplete
    }

    /// Grows when the client completes a frame, except within a header block.
    pub(crate) fn progress(&self) -> u64 {
        self.progress
    }

    /// Whether a request is open, and no response waits for the client.
    pub(crate) fn is_working(&self) -> bool {
        !self.calls.is_empty() && self.http2.buffered() == 0
    }

    /// The stream of a connection that has ended, to be closed.
    pub(crate) fn into_stream(self) -> Counted<Stream> {
        self.stream
    }

    /// Reads, polls the calls and writes as far as possible. Ready when the connection has ended.
    pub(crate) fn poll(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Borrow the thread's buffers for this poll, so that idle connections need none.
        let mut buffers = BUFFERS.take();
        self.http2.output().lend(&mut buffers.output);
        let ended = self.turn(context, &mut buffers.input);
        self.http2.output().give_back(&mut buffers.output);
        BUFFERS.set(buffers);
        self.update_charge();
        if self.calls.is_empty() && self.http2.buffered() == 0 {
            self.stream.open.stage.response_sent();
        }
        ended
    }

    fn update_charge(&mut self) {
        self.charge.update(ConnectionUsage {
            call_bytes: self.call_bytes,
            unsent_bytes: self.http2.short_bytes() as u64,
            reserved_bytes: self.http2.reserved_bytes() as u64,
            sent_bytes: self.stream.open.sent_bytes.get(),
        });
    }

    /// Whether calls must wait until the client has read responses.
    fn is_full(&self) -> bool {
        self.exceeds(self.reserve.max_bytes())
            || self.http2.buffered() > 0 && self.stream.open.pool.is_overdrawn()
    }

    /// Whether the client has left at least `max_bytes` unread.
    fn exceeds(&self, max_bytes: usize) -> bool {
        let bytes = self.http2.buffered();
        // The oldest call is exempt from the limit of long reads, so it must not use the reserve.
        let exempt_bytes = || self.http2.oldest_counted().map_or(0, |(_, bytes)| bytes);
        bytes >= max_bytes && bytes - exempt_bytes() >= max_bytes
    }

    fn turn(&mut self, context: &mut Context<'_>, input: &mut Vec<u8>) -> Poll<io::Result<()>> {
        self.awaits_input = false;
        // Protocol detection has consumed the preface, and the client may send nothing more until
        // it gets our settings.
        if !self.http2.is_open() {
            let preface = std::mem::take(&mut self.partial);
            self.process_input(&preface);
        }
        for _ in 0..READS {
            self.poll_woken(context);
            let written = self.write(context)?;
            // Flush before closing, so that the client receives the GOAWAY frame.
            if let Some(fault) = self.http2.fault() {
                ready!(written);
                return Poll::Ready(Err(io::Error::other(fault)));
            }
            if self.http2.is_done() {
                ready!(written);
                return Poll::Ready(Ok(()));
            }
            // Stop reading until the output drains: frames such as PING would keep adding to it.
            if self.http2.is_congested() {
                ready!(written);
            }
            // Prepend the incomplete frame from the last read, so that the parser sees one slice.
            let partial = self.partial.len();
            input.resize(READ_BYTES, 0);
            input[..partial].copy_from_slice(&self.partial);
            let mut buffer = ReadBuf::new(input);
            buffer.set_filled(partial);
            let read = Pin::new(&mut self.stream).poll_read(context, &mut buffer);
            self.awaits_input = read.is_pending();
            ready!(read)?;
            if buffer.filled().len() == partial {
                return Poll::Ready(Ok(()));
            }
            self.process_input(buffer.filled());
        }
        // The socket may have more input and has no waker registered, so reschedule explicitly.
        context.waker().wake_by_ref();
        Poll::Pending
    }

    /// Resumes calls that waited for the client to read responses.
    fn resume(&mut self) {
        // Ordinary calls go first, because a long read could fill the buffer again.
        while !self.is_full()
            && let Some(stream) = self.delayed.pop_first()
        {
            self.poll_call(stream);
        }
        while !self.is_full()
            && let Some(stream) = self.next_long_read()
        {
            self.paused.remove(&stream);
            self.paused_wakers.remove(&stream).into_iter().flatten().for_each(Waker::wake);
            self.poll_call(stream);
        }
    }

    /// Writes the output, and polls the responses that can continue because there is room again.
    fn write(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        for writes in 0.. {
            self.resume();
            if !self.http2.send() {
                break;
            }
            // A stream may always have a next piece, and a fast client always room for it.
            if writes == WRITES {
                context.waker().wake_by_ref();
                return Poll::Pending;
            }
            let stream = Pin::new(&mut self.stream);
            // Writing a single slice is cheaper than a vectored write.
            let written = if let Some(slice) = self.http2.output().single() {
                stream.poll_write(context, slice)
            } else {
                let mut slices = [IoSlice::new(&[]); SLICES];
                let count = self.http2.output().slices(&mut slices);
                stream.poll_write_vectored(context, &slices[..count])
            };
            let written = ready!(written)?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.http2.output().advance(written);
            self.unflushed = true;
            while let Some(stream) = self.http2.next_with_room() {
                self.poll_call(stream);
            }
        }
        if self.unflushed {
            ready!(Pin::new(&mut self.stream).poll_flush(context))?;
            self.unflushed = false;
        }
        Poll::Ready(Ok(()))
    }

    /// Processes input, and keeps an incomplete frame.
    fn process_input(&mut self, mut input: &[u8]) {
        let length = input.len();
        // `turn` ends the connection after a protocol error, once the client has been informed.
        while let Ok(Some(event)) = self.http2.read(&mut input) {
            // One read can open streams that take far more memory than is left.
            if self.stream.open.is_aborted() {
                input = &[];
                break;
            }
            self.progress += 1;
            match event {
                Event::Request { stream, request, ended } => self.request(stream, request, ended),
                Event::Data { stream, data, ended } => self.receive(stream, data, ended),
                Event::Reset { stream } => {
                    self.expected.retain(|(expected, ..)| *expected != stream);
                    self.end(stream);
                }
            }
        }
        // Frames that produce no event, such as PING, also count as progress.
        if input.len() < length && self.http2.is_open() && !self.http2.is_in_header_block() {
            self.progress += 1;
        }
        self.partial.clear();
        self.partial.extend_from_slice(input);
        // The messages of these requests did not arrive in this read.
        for (stream, _, head) in std::mem::take(&mut self.expected) {
            self.begin(stream, &head, false);
        }
    }

    /// Handles the head of a request. Requests from web pages always go to [`Handler::respond`],
    /// which checks their origin.
    fn request(&mut self, stream: u32, request: Arc<Request>, ended: bool) {
        self.stream.open.stage.request_received();
        let is_grpc = is_grpc(&request);
        let timeout = if is_grpc { deadlines::timeout(&request) } else { Ok(None) };
        let head = match timeout {
            Ok(timeout) => Head { request, is_grpc, timeout },
            Err(error) => return self.http2.head(stream, &error.head(), true),
        };
        if !ended
            && self.port.role == Role::Client
            && self.expected.len() < MAX_EXPECTED
            && is_grpc
            && head.request.get(b"origin").is_none()
            && let Some(method) = H::method(head.request.path())
        {
            self.expected.push((stream, method, head));
        } else {
            self.begin(stream, &head, ended);
        }
    }

    fn receive(&mut self, stream: u32, data: &[u8], ended: bool) {
        let mut expected = self.expected.iter();
        // Search from the back: DATA usually comes right after its HEADERS frame.
        if let Some(at) = expected.rposition(|(expected, ..)| *expected == stream) {
            let (_, method, head) = self.expected.swap_remove(at);
            if ended {
                return self.call(stream, method, &head, data);
            }
            // The request continues in another frame, so fall back to the streaming path.
            self.begin(stream, &head, false);
        }
        if let Some(call) = self.calls.get(&stream)
            && let Some(body) = &call.body
        {
            body.send(data, ended);
        }
    }

    /// Starts a call whose message has arrived completely.
    fn call(&mut self, stream: u32, method: H::Method, head: &Head, message: &[u8]) {
        // `message` points into the thread's shared read buffer, which the call will outlive.
        let message = Bytes::copy_from_slice(message);
        // A write keeps its request and its proposal.
        let size = CallSize { bytes: UNARY_BYTES + 2 * message.len() as u64, is_urgent: true };
        let handler = &*self.port.handler;
        let client = self.client;
        let certificate = self.certificate.as_ref();
        let call = || -> ResponseFuture<'a> {
            let admitted = match handler.admit(method, &head.request, certificate) {
                Ok(admitted) => admitted,
                Err(refusal) => return Encoded::ready(*refusal, client, true),
            };
            Box::pin(async move {
                let memory = CallMemory::with_backpressure(client);
                let response = handler.call(&memory, method, admitted, message).await;
                match response {
                    CallResponse::Message(message) => Encoded::Message(memory.hand_over(message)),
                    CallResponse::Http(response) => Encoded::new(response, memory, true, false),
                }
            })
        };
        let handling = panics::catch(&self.port.counters, call)
            .unwrap_or_else(|_| Encoded::ready(panics::response(true), client, true));
        self.start(stream, handling, head, None, size);
    }

    /// Starts any other request.
    fn begin(&mut self, stream: u32, head: &Head, ended: bool) {
        let path = head.request.path();
        let purpose = H::input_purpose(path);
        let is_urgent = purpose == Purpose::Renewal || H::method(path).is_some();
        let (sender, body) = if ended {
            (None, Body::empty())
        } else {
            let (sender, body) = body::channel(self.client, purpose);
            (Some(sender), Body::new(body))
        };
        let handler = &*self.port.handler;
        let client = self.client;
        let is_grpc = head.is_grpc;
        let mut request = convert::request(&head.request, body);
        if let Some(request) = &mut request {
            if let Some(certificate) = &self.certificate {
                request.extensions_mut().insert(certificate.clone());
            }
            self.stream.open.add_extensions(request.extensions_mut());
        }
        // A few compressed bytes can expand to a long head, and the call may not be polled yet.
        let fields = head.request.fields();
        let fields = fields.map(|(name, value)| FIELD_BYTES + name.len() + value.len());
        let bytes = STREAM_BYTES + (path.len() + fields.sum::<usize>()) as u64;
        guard::note_growth(&self.port.counters, bytes);
        let handling = async move {
            let memory = CallMemory::with_backpressure(client);
            let Some(request) = request else {
                let mut bad = Response::new(Body::empty());
                *bad.status_mut() = StatusCode::BAD_REQUEST;
                return Encoded::new(bad, memory, false, false);
            };
            let is_head = request.method() == Method::HEAD;
            let response = handler.respond(&memory, request).await;
            Encoded::new(response, memory, is_grpc, is_head)
        };
        self.start(stream, Box::pin(handling), head, sender, CallSize { bytes, is_urgent });
    }

    fn start(
        &mut self,
        stream: u32,
        handling: ResponseFuture<'a>,
        head: &Head,
        body: Option<BodySender>,
        size: CallSize,
    ) {
        test_assert!(!self.calls.contains_key(&stream), "a stream has only one call");
        let is_backlogged = self.is_full() || self.http2.buffered() >= LONG_READ_BYTES;
        let has_too_many = is_backlogged && self.delayed.len() + self.paused.len() >= MAX_DELAYED;
        let is_exempt = size.is_urgent && self.urgent_bytes < ALLOWANCE_BYTES;
        let has_memory = self.charge.admits_calls(self.call_bytes + size.bytes) || is_exempt;
        if has_too_many || !has_memory {
            // REFUSED_STREAM tells the client that nothing was processed, so it can safely retry.
            return self.http2.reset(stream, Reason::Refused);
        }
        let call = Call::new(handling, head.is_grpc, self.wakers.get(stream), body, size);
        self.calls.insert(stream, call);
        self.call_bytes += size.bytes;
        self.urgent_bytes += size.urgent_bytes();
        // Poll immediately: many reads complete without ever waiting.
        self.poll_call(stream);
        // Only a call that waits reads the clock.
        if let Some(timeout) = head.timeout
            && let Some(call) = self.calls.get_mut(&stream)
        {
            let deadline = Instant::now() + timeout;
            call.deadline = Some(deadline);
            self.deadlines.wake_by(deadline);
        }
    }

    /// Polls the calls that were woken.
    fn poll_woken(&mut self, context: &Context<'_>) {
        let mut woken = std::mem::take(&mut self.woken);
        self.wakers.take_woken(context, &mut woken);
        for stream in woken.drain(..) {
            match stream {
                0 => {
                    self.waker.reset();
                    self.poll_shutdown();
                    self.end_expired_calls();
                }
                stream => self.poll_call(stream),
            }
        }
        // Keep the allocation for the next poll.
        self.woken = woken;
    }

    fn poll_shutdown(&mut self) {
        if let Some(shutdown) = &mut self.shutdown {
            let waker = Waker::from(self.waker.clone());
            let mut context = Context::from_waker(&waker);
            if shutdown.as_mut().poll(&mut context).is_ready() {
                self.shutdown = None;
                self.http2.stop();
            }
        }
    }

    /// Ends the calls whose deadlines have passed (DEADLINE-1).
    fn end_expired_calls(&mut self) {
        let unsorted = self.calls.range(self.deadlines.first_unsorted()..);
        let unsorted = unsorted.map(|(stream, call)| (*stream, call.deadline));
        for stream in self.deadlines.expire(unsorted) {
            if let Some(call) = self.calls.get(&stream) {
                call.send_expiry(&mut self.http2, stream);
            }
            self.end(stream);
        }
    }

    fn poll_call(&mut self, stream: u32) {
        let is_full = self.is_full();
        let may_read_long = self.may_read_long(stream);
        let had_reader_room = !self.exceeds(self.reserve.max_reader_bytes());
        let Some(call) = self.calls.get_mut(&stream) else {
            // A late wake-up for a call that has already ended.
            return;
        };
        if is_full && !call.is_continuous() {
            self.delayed.insert(stream);
            return;
        }
        let http2 = &mut self.http2;
        let counters = &self.port.counters;
        let had_room = http2.buffered() < LONG_READ_BYTES;
        let polled = if may_read_long || call.is_continuous() {
            call.poll(http2, stream, counters, self.client)
        } else {
            let gate = &self.stream.open.gate;
            let (polled, wakers) =
                gate.close_during(|| call.poll(http2, stream, counters, self.client));
            if !wakers.is_empty() {
                self.paused.insert(stream);
                let call_waker = Waker::from(call.waker.clone());
                for waker in wakers.into_iter().filter(|waker| !waker.will_wake(&call_waker)) {
                    self.paused_wakers.entry(stream).or_default().push(waker);
                }
            }
            polled
        };
        // If this poll crossed a threshold, the reserve starts after its output (see `Reserve`).
        if had_room {
            self.reserve.first_start = http2.buffered();
        }
        if had_reader_room {
            self.reserve.second_start = http2.buffered();
        }
        if polled.is_ready() {
            self.end(stream);
        }
    }

    /// Removes a call.
    fn end(&mut self, stream: u32) {
        if let Some(call) = self.calls.remove(&stream) {
            self.call_bytes -= call.size.bytes;
            self.urgent_bytes -= call.size.urgent_bytes();
            if let Some(deadline) = call.deadline {
                self.deadlines.remove(stream, deadline);
            }
            self.wakers.put_back(call.waker);
            self.delayed.remove(&stream);
            if self.paused.remove(&stream) {
                self.paused_wakers.remove(&stream);
            }
        }
    }

    /// Whether a call may produce the next piece of a long read (CALLS-2).
    fn may_read_long(&self, stream: u32) -> bool {
        if self.http2.buffered() < LONG_READ_BYTES {
            return true;
        }
        // A client may read its responses in order, so the oldest call never waits for later ones.
        if self.http2.oldest_counted().is_some_and(|(oldest, _)| oldest == stream) {
            return true;
        }
        !self.exceeds(self.reserve.max_reader_bytes()) && self.http2.is_being_read(stream)
    }

    /// Returns the first paused long read that may continue.
    fn next_long_read(&self) -> Option<u32> {
        let first = *self.paused.first()?;
        if self.may_read_long(first) {
            return Some(first);
        }
        if self.exceeds(self.reserve.max_reader_bytes()) {
            return None;
        }
        // This runs before each write, and thousands may be paused, so do not test each of them.
        self.http2.first_being_read(&self.paused)
    }
}

fn is_grpc(request: &Request) -> bool {
    let kind = request.get(b"content-type");
    request.method() == b"POST" && kind.is_some_and(|kind| kind.starts_with(b"application/grpc"))
}
