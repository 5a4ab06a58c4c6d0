//! A server connection; this file handles what the client sends.
//!
//! [`Connection::read`] decodes bytes into events. Responses that the protocol itself requires are
//! added to the output immediately. `sending` handles responses to requests.
//!
//! HTTP2-1: the client's flow-control windows never exceed [`ConnectionLimits`]. Received data
//! counts for its stream until it is released, but never for the connection: otherwise requests
//! that wait could keep the others from arriving.
//!
//! HTTP2-2: after a [`Fault`] nothing more is read, and the last frame sent contains the reason.

mod blocks;
mod sending;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use quorate_planted::test_assert;

use crate::PREFACE;
use crate::frame::{self, HEAD_BYTES, Head, MAX_31_BITS, MAX_PAYLOAD, Reason};
use crate::hpack;
use crate::output::Output;
use crate::request::Request;
use crate::stream::Stream;
use blocks::Blocks;
use sending::Sending;

/// Limits for a client.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// Maximum number of concurrent requests. Further ones are refused and may be retried.
    pub streams: u32,
    /// Flow-control window of one request, in bytes.
    pub stream_window: u32,
    /// Flow-control window of the connection, in bytes; at least 65,535, HTTP/2's initial window.
    pub connection_window: u32,
    /// Maximum size of a request's headers, by HTTP/2's definition. Larger ones are answered
    /// with 431.
    pub header_bytes: u32,
    /// Data of at least this length does not count in [`Connection::short_bytes`].
    pub long_data_bytes: usize,
}

/// A client's action.
#[derive(Clone, Debug)]
pub enum Event<'a> {
    /// A new request.
    Request {
        /// The stream of the request.
        stream: u32,
        /// The request without its body.
        request: Arc<Request>,
        /// Whether the request has no body.
        ended: bool,
    },
    /// A part of a request's body. Call [`Connection::release`] after processing it.
    Data {
        /// The stream of the request.
        stream: u32,
        /// The data; may be empty.
        data: &'a [u8],
        /// Whether this is the end of the body.
        ended: bool,
    },
    /// A request ended before it was answered: the client cancelled it, or it was malformed.
    Reset {
        /// The stream of the request.
        stream: u32,
    },
}

/// A connection error.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Fault {
    /// The error code sent to the client.
    pub reason: Reason,
    /// What the client did wrong.
    pub detail: &'static str,
}

impl Fault {
    const fn new(reason: Reason, detail: &'static str) -> Self {
        Self { reason, detail }
    }
}

/// The result of a frame: an event for the caller, nothing, or the end of the connection.
type FrameResult<'a> = Result<Option<Event<'a>>, Fault>;

const LONG_PADDING: Fault = protocol("the padding is longer than the payload");

impl std::fmt::Display for Fault {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(to, "{} ({:?})", self.detail, self.reason)
    }
}

impl std::error::Error for Fault {}

/// A connection with one client. Pass received bytes to [`Self::read`], and send [`Self::output`].
#[derive(Debug)]
pub struct Connection {
    limits: ConnectionLimits,
    stage: Stage,
    blocks: Blocks,
    pub(crate) streams: BTreeMap<u32, Stream>,
    /// The highest stream that the client has opened.
    last: u32,
    /// Streams that this side closed before the end of the request: frames may still arrive for
    /// them.
    closed_early: VecDeque<u32>,
    /// Received bytes by which the connection's window has not grown again yet.
    received: u32,
    /// Requests that ended in the turn in which they arrived, minus the answered ones.
    resets: u32,
    /// Number of calls of `Connection::send`.
    pub(crate) turn: u64,
    pub(crate) sending: Sending,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    Preface,
    /// Waits for the client's SETTINGS frame, which must come first.
    Settings,
    Open,
    /// GOAWAY and a PING were sent. Until the PING is answered, new requests are still accepted.
    Stopping,
    /// The client has answered the PING: new requests are refused.
    Stopped,
    Failed(Fault),
}

/// HTTP/2's initial window of a connection.
const INITIAL_WINDOW: u32 = 65_535;
/// Limit for `Connection::resets`, against clients that open and cancel requests in a loop.
const MAX_RESETS: u32 = 1_000;
/// Maximum length of `Connection::closed_early`.
const MAX_CLOSED_EARLY: usize = 128;
/// Payload of the PING that is sent when this side stops.
const PING: [u8; 8] = *b"stopping";

impl Connection {
    /// A new connection. Its first output is this side's SETTINGS frame.
    pub fn new(limits: ConnectionLimits) -> Self {
        let mut connection = Self {
            limits,
            stage: Stage::Preface,
            blocks: Blocks::default(),
            streams: BTreeMap::new(),
            last: 0,
            closed_early: VecDeque::new(),
            received: 0,
            resets: 0,
            turn: 0,
            sending: Sending::default(),
        };
        let mut settings = Vec::new();
        // MAX_CONCURRENT_STREAMS, INITIAL_WINDOW_SIZE and MAX_HEADER_LIST_SIZE.
        for (name, value) in
            [(3_u16, limits.streams), (4, limits.stream_window), (6, limits.header_bytes)]
        {
            settings.extend_from_slice(&name.to_be_bytes());
            settings.extend_from_slice(&value.to_be_bytes());
        }
        connection.put(frame::SETTINGS, 0, 0, &settings);
        connection.put_window(0, limits.connection_window.saturating_sub(INITIAL_WINDOW));
        connection
    }

    /// Decodes the next event and removes its bytes from `input`. `None` if more bytes are needed.
    ///
    /// # Errors
    /// [`Fault`] if the connection must be closed, after the rest of the output was sent.
    pub fn read<'a>(&mut self, input: &mut &'a [u8]) -> Result<Option<Event<'a>>, Fault> {
        loop {
            let event = match self.stage {
                Stage::Failed(fault) => return Err(fault),
                Stage::Preface => match input.split_at_checked(PREFACE.len()) {
                    None => return Ok(None),
                    Some((preface, rest)) if preface == PREFACE => {
                        self.stage = Stage::Settings;
                        *input = rest;
                        continue;
                    }
                    Some(_) => Err(protocol("missing HTTP/2 preface")),
                },
                _ => match next(input) {
                    Ok(None) => return Ok(None),
                    Ok(Some((head, payload))) => self.handle_frame(head, payload),
                    Err(fault) => Err(fault),
                },
            };
            match event {
                Ok(None) => {}
                Ok(event) => return Ok(event),
                Err(fault) => {
                    self.stage = Stage::Failed(fault);
                    self.put_goaway(self.last, fault.reason, fault.detail);
                    // HTTP2-2: no request is answered any more.
                    self.streams.clear();
                    self.sending.being_read.clear();
                    self.sending.waiting = 0;
                    self.sending.short_bytes = 0;
                    self.sending.reserved_bytes = 0;
                    return Err(fault);
                }
            }
        }
    }

    /// Whether the client's SETTINGS frame has been received.
    pub fn is_open(&self) -> bool {
        !matches!(self.stage, Stage::Preface | Stage::Settings)
    }

    /// Whether a header block has begun, and its last frame has not been received.
    pub fn is_in_header_block(&self) -> bool {
        self.blocks.unfinished_on().is_some()
    }

    /// Reports that `bytes` bytes of a request's body were processed, so that the client may send
    /// as many more.
    pub fn release(&mut self, stream: u32, bytes: usize) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX).min(state.unreleased);
        state.unreleased -= bytes;
        state.released += bytes;
        test_assert!(
            state.receivable + state.unreleased + state.released == self.limits.stream_window,
            "HTTP2-1: a stream's window grows only by the bytes that were released"
        );
        if !state.is_half_closed && state.released >= self.limits.stream_window / 2 {
            let released = std::mem::take(&mut state.released);
            state.receivable += released;
            self.put_window(stream, released);
        }
    }

    /// Starts a graceful shutdown: tells the client to send no more requests. Those in progress are
    /// answered.
    pub fn stop(&mut self) {
        if self.stage == Stage::Preface {
            self.stage = Stage::Stopped;
        } else if let Stage::Settings | Stage::Open = self.stage {
            // Requests in flight are accepted until the client answers the PING.
            self.stage = Stage::Stopping;
            self.put_goaway(MAX_31_BITS, Reason::NoError, "");
            self.put(frame::PING, 0, 0, &PING);
        }
    }

    /// Whether a shutdown is complete. The connection can be closed once the output is sent.
    pub fn is_done(&self) -> bool {
        self.stage == Stage::Stopped && self.streams.is_empty()
    }

    /// The error that ended the connection, if any.
    pub fn fault(&self) -> Option<Fault> {
        match self.stage {
            Stage::Failed(fault) => Some(fault),
            _ => None,
        }
    }

    /// The bytes to send.
    pub fn output(&mut self) -> &mut Output {
        &mut self.sending.output
    }

    fn handle_frame<'a>(&mut self, head: Head, payload: &'a [u8]) -> FrameResult<'a> {
        if self.stage == Stage::Settings {
            if head.kind != frame::SETTINGS || head.has(frame::ACK) {
                return Err(protocol("the first frame is not SETTINGS"));
            }
            self.stage = Stage::Open;
        }
        // An unfinished header block admits only its CONTINUATION, and no other stream has one.
        let is_continuation = head.kind == frame::CONTINUATION;
        let is_in_sequence = match self.blocks.unfinished_on() {
            Some(stream) => is_continuation && head.stream == stream,
            None => !is_continuation,
        };
        if !is_in_sequence {
            return Err(protocol("a header block was not continued"));
        }
        let on_stream = head.stream != 0;
        match head.kind {
            frame::DATA if on_stream => self.handle_data(head, payload),
            frame::HEADERS if on_stream => self.handle_headers(head, payload),
            frame::CONTINUATION => self.handle_continuation(head, payload),
            frame::PRIORITY if on_stream => check_priority(head, payload).map(|()| None),
            frame::RST_STREAM if on_stream => self.handle_reset(head, payload),
            frame::SETTINGS if !on_stream => self.handle_settings(head, payload).map(|()| None),
            frame::PING if !on_stream => self.handle_ping(head, payload).map(|()| None),
            frame::GOAWAY if !on_stream => Ok(None),
            frame::WINDOW_UPDATE => self.handle_window(head, payload),
            frame::DATA..=frame::CONTINUATION => Err(protocol("a frame on an invalid stream")),
            // HTTP/2 requires unknown kinds to be ignored.
            _ => Ok(None),
        }
    }

    fn handle_data<'a>(&mut self, head: Head, payload: &'a [u8]) -> FrameResult<'a> {
        let id = head.stream;
        let len = payload.len() as u32;
        let data = frame::unpadded(head, payload).ok_or(LONG_PADDING)?;
        self.check_opened(id)?;
        self.received += len;
        if self.received >= self.limits.connection_window / 2 {
            let received = std::mem::take(&mut self.received);
            self.put_window(0, received);
        }
        let Some(stream) = self.streams.get_mut(&id) else {
            if !self.closed_early.contains(&id) {
                self.put_reset(id, Reason::StreamClosed);
            }
            return Ok(None);
        };
        let ended = head.has(frame::END_STREAM);
        let missing = match stream.missing {
            Some(missing) => missing.checked_sub(data.len() as u64),
            None => Some(0),
        };
        let violation = if stream.is_half_closed {
            Some(Reason::StreamClosed)
        } else if len > stream.receivable {
            Some(Reason::FlowControl)
        } else if missing.is_none_or(|missing| ended && missing > 0) {
            Some(Reason::Protocol)
        } else {
            None
        };
        stream.unreleased += len;
        if let Some(reason) = violation {
            return self.refuse(id, reason);
        }
        stream.missing = stream.missing.and(missing);
        stream.receivable -= len;
        stream.is_half_closed = ended;
        let padding = payload.len() - data.len();
        if padding > 0 {
            self.release(id, padding);
        }
        Ok(Some(Event::Data { stream: id, data, ended }))
    }

    fn handle_reset<'a>(&mut self, head: Head, payload: &[u8]) -> FrameResult<'a> {
        if payload.len() != 4 {
            return Err(wrong_size("RST_STREAM must be 4 bytes"));
        }
        self.check_opened(head.stream)?;
        let Some(stream) = self.remove(head.stream) else {
            return Ok(None);
        };
        self.count_reset(&stream)?;
        Ok(Some(Event::Reset { stream: head.stream }))
    }

    fn handle_settings(&mut self, head: Head, payload: &[u8]) -> Result<(), Fault> {
        let (settings, rest) = payload.as_chunks::<6>();
        if !rest.is_empty() || head.has(frame::ACK) && !payload.is_empty() {
            return Err(wrong_size("SETTINGS with an invalid length"));
        }
        if head.has(frame::ACK) {
            return Ok(());
        }
        for &[a, b, value @ ..] in settings {
            let value = u32::from_be_bytes(value);
            match u16::from_be_bytes([a, b]) {
                1 if (value as usize) < hpack::TABLE_BYTES => self.sending.owes_table_size = true,
                2 if value > 1 => return Err(protocol("invalid ENABLE_PUSH value")),
                4 if value > MAX_31_BITS => {
                    return Err(flow_control("INITIAL_WINDOW_SIZE is too large"));
                }
                4 => self.set_initial_window(value)?,
                5 if !(MAX_PAYLOAD as u32..1 << 24).contains(&value) => {
                    return Err(protocol("MAX_FRAME_SIZE is out of range"));
                }
                // Limits that this side never reaches.
                _ => {}
            }
        }
        self.put(frame::SETTINGS, frame::ACK, 0, &[]);
        Ok(())
    }

    fn handle_ping(&mut self, head: Head, payload: &[u8]) -> Result<(), Fault> {
        if payload.len() != PING.len() {
            return Err(wrong_size("PING must be 8 bytes"));
        }
        if !head.has(frame::ACK) {
            self.put(frame::PING, frame::ACK, 0, payload);
        } else if self.stage == Stage::Stopping && payload == PING {
            self.stage = Stage::Stopped;
            self.put_goaway(self.last, Reason::NoError, "");
        }
        Ok(())
    }

    fn handle_window<'a>(&mut self, head: Head, payload: &[u8]) -> FrameResult<'a> {
        let bytes = payload.try_into().map_err(|_| wrong_size("WINDOW_UPDATE must be 4 bytes"))?;
        let more = u32::from_be_bytes(bytes) & MAX_31_BITS;
        if head.stream == 0 {
            return self.widen(more).map(|()| None);
        }
        self.check_opened(head.stream)?;
        match self.widen_stream(head.stream, more) {
            Ok(()) => Ok(None),
            Err(reason) => self.refuse(head.stream, reason),
        }
    }

    /// Fails if the client has not opened this stream.
    fn check_opened(&self, stream: u32) -> Result<(), Fault> {
        if stream > self.last {
            return Err(protocol("a frame on an idle stream"));
        }
        Ok(())
    }

    /// Closes a stream because of a client's error.
    fn refuse<'a>(&mut self, id: u32, reason: Reason) -> FrameResult<'a> {
        let stream = self.remove(id).expect("the caller has found it");
        self.put_reset(id, reason);
        self.closed_early(id, stream.is_half_closed);
        self.count_reset(&stream)?;
        Ok(Some(Event::Reset { stream: id }))
    }

    /// Counts a request that ended in the turn in which it arrived, which costs only the server.
    /// Cancelling a request after waiting for its response is normal.
    fn count_reset(&mut self, stream: &Stream) -> Result<(), Fault> {
        self.resets += u32::from(stream.opened == self.turn);
        if self.resets > MAX_RESETS {
            return Err(limit_exceeded("too many requests canceled in a short time"));
        }
        Ok(())
    }

    /// Counts a response that is starting.
    pub(crate) fn count_response(&mut self) {
        self.resets = self.resets.saturating_sub(1);
    }

    /// Removes a stream.
    pub(crate) fn remove(&mut self, id: u32) -> Option<Stream> {
        let stream = self.streams.remove(&id)?;
        self.sending.windows.remove(id, &stream);
        if stream.is_counted {
            self.sending.waiting -= stream.body.len();
        }
        self.sending.short_bytes -= stream.short_bytes;
        if stream.is_reserved {
            self.sending.reserved_bytes -= stream.short_bytes;
        }
        if stream.is_being_read {
            self.sending.being_read.remove(&id);
        }
        Some(stream)
    }

    /// Remembers a stream that this side closed, if the client may still send frames on it.
    pub(crate) fn closed_early(&mut self, id: u32, is_half_closed: bool) {
        if !is_half_closed {
            self.closed_early.truncate(MAX_CLOSED_EARLY - 1);
            self.closed_early.push_front(id);
        }
    }
}

/// Takes the next frame from the input; `None` if it is incomplete.
fn next<'a>(input: &mut &'a [u8]) -> Result<Option<(Head, &'a [u8])>, Fault> {
    let Some((head, rest)) = input.split_first_chunk::<HEAD_BYTES>() else {
        return Ok(None);
    };
    let head = Head::read(head);
    if head.len > MAX_PAYLOAD {
        return Err(wrong_size("the frame is too long"));
    }
    let Some((payload, rest)) = rest.split_at_checked(head.len) else {
        return Ok(None);
    };
    *input = rest;
    Ok(Some((head, payload)))
}

/// Priorities are checked but have no effect.
fn check_priority(head: Head, payload: &[u8]) -> Result<(), Fault> {
    if payload.len() != 5 {
        return Err(wrong_size("PRIORITY must be 5 bytes"));
    }
    check_dependency(head.stream, payload)
}

fn check_dependency(stream: u32, priority: &[u8]) -> Result<(), Fault> {
    let on = priority.first_chunk().map(|on| u32::from_be_bytes(*on));
    if on.is_some_and(|on| on & MAX_31_BITS == stream) {
        return Err(protocol("a stream depends on itself"));
    }
    Ok(())
}

const fn protocol(detail: &'static str) -> Fault {
    Fault::new(Reason::Protocol, detail)
}

fn flow_control(detail: &'static str) -> Fault {
    Fault::new(Reason::FlowControl, detail)
}

fn wrong_size(detail: &'static str) -> Fault {
    Fault::new(Reason::FrameSize, detail)
}

fn limit_exceeded(detail: &'static str) -> Fault {
    Fault::new(Reason::Calm, detail)
}
