//! An HTTP/2 connection without I/O, for unary gRPC calls and streams.
//!
//! Responses are not stored: for most unary calls, only the status and the message's length matter.
//! Answers settings and pings, and respects the server's flow-control window.
//!
//! Source: RFC 9113; gRPC over HTTP/2.

use std::collections::VecDeque;

use quorate_http2::PREFACE;
use quorate_http2::frame::{
    self, ACK, CONTINUATION, DATA, END_HEADERS, END_STREAM, GOAWAY, HEAD_BYTES, HEADERS, Head,
    MAX_31_BITS, PING, RST_STREAM, SETTINGS, WINDOW_UPDATE, WITH_PRIORITY,
};

use crate::event::{Event, ResponseError};
use crate::hpack::{self, Table};

/// HTTP/2's initial window of a connection.
const FIRST_WINDOW: u32 = 65_535;
/// After receiving this many bytes, the client enlarges the window by the same amount.
const GRANT_BYTES: u32 = 1 << 28;
/// The highest stream id used. Afterwards the connection must be replaced.
const LAST_ID: u32 = if cfg!(test) { 41 } else { MAX_31_BITS - 1 };

/// A call that waits for the server's flow-control window.
struct DelayedCall {
    call: Call,
    body: Vec<u8>,
}

pub(crate) struct Call {
    pub(crate) slot: usize,
    pub(crate) path: String,
    /// Shorter responses fail; includes the five-byte prefix of the gRPC message.
    pub(crate) min_response_bytes: usize,
    pub(crate) kind: CallKind,
}

/// Whether the messages of a call are reported, and whether the client ends it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum CallKind {
    /// A unary call of which only the status matters.
    Unread,
    /// A unary call whose message is reported.
    Unary,
    /// A stream that the client leaves open. Its messages are reported.
    Stream,
}

struct Stream {
    id: u32,
    call: Call,
    received: usize,
    failure: Option<String>,
    has_status: bool,
    message: Vec<u8>,
}

pub(crate) struct Http2 {
    table: Table,
    next_id: u32,
    window: i64,
    delayed: VecDeque<DelayedCall>,
    streams: Vec<Stream>,
    incoming: Vec<u8>,
    /// An incomplete header block, with its first frame.
    block: Option<(Head, Vec<u8>)>,
    ungranted: u32,
    /// Known header blocks without an error, and whether they contain a gRPC status.
    good: Vec<(Vec<u8>, bool)>,
}

impl Http2 {
    /// Creates a connection and writes the client's preface.
    pub(crate) fn new(token: &str, out: &mut Vec<u8>) -> Self {
        let mut table = Table::default();
        token.clone_into(&mut table.token);
        out.extend(PREFACE);
        let mut settings = Vec::new();
        // HEADER_TABLE_SIZE, ENABLE_PUSH, INITIAL_WINDOW_SIZE.
        for (name, value) in [(1_u16, 0), (2, 0), (4, MAX_31_BITS)] {
            settings.extend(name.to_be_bytes());
            settings.extend(value.to_be_bytes());
        }
        frame::put(out, SETTINGS, 0, 0, &settings);
        let more = MAX_31_BITS - FIRST_WINDOW;
        frame::put(out, WINDOW_UPDATE, 0, 0, &more.to_be_bytes());
        Self {
            table,
            next_id: 1,
            window: FIRST_WINDOW.into(),
            delayed: VecDeque::new(),
            streams: Vec::new(),
            incoming: Vec::new(),
            block: None,
            ungranted: 0,
            good: Vec::new(),
        }
    }

    /// Whether all stream ids are used.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.next_id > LAST_ID
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.streams.is_empty() && self.delayed.is_empty()
    }

    /// Starts a call; `body` is its message with the gRPC prefix.
    pub(crate) fn request(&mut self, call: Call, body: &[u8], out: &mut Vec<u8>) {
        if self.delayed.is_empty() && self.window >= body.len() as i64 {
            self.send(call, body, out);
        } else {
            self.delayed.push_back(DelayedCall { call, body: body.to_vec() });
        }
    }

    fn send(&mut self, call: Call, body: &[u8], out: &mut Vec<u8>) {
        self.window -= body.len() as i64;
        let id = self.next_id;
        self.next_id += 2;
        let start = out.len();
        frame::put(out, HEADERS, END_HEADERS, id, &[]);
        self.table.write_request(&call.path, out);
        let length = u8::try_from(out.len() - start - HEAD_BYTES).expect("short paths");
        out[start + 2] = length;
        let flags = if call.kind == CallKind::Stream { 0 } else { END_STREAM };
        frame::put(out, DATA, flags, id, body);
        self.streams.push(Stream {
            id,
            call,
            received: 0,
            failure: None,
            has_status: false,
            message: Vec::new(),
        });
    }

    /// Processes bytes from the server.
    ///
    /// # Errors
    /// If the connection is unusable.
    pub(crate) fn receive(
        &mut self,
        bytes: &[u8],
        out: &mut Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Result<(), ResponseError> {
        if self.incoming.is_empty() {
            let rest = self.frames(bytes, out, events)?;
            self.incoming.extend(rest);
        } else {
            let mut incoming = std::mem::take(&mut self.incoming);
            incoming.extend(bytes);
            let rest = self.frames(&incoming, out, events)?.len();
            incoming.drain(..incoming.len() - rest);
            self.incoming = incoming;
        }
        Ok(())
    }

    /// Processes all complete frames and returns the remaining bytes.
    fn frames<'a>(
        &mut self,
        mut bytes: &'a [u8],
        out: &mut Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Result<&'a [u8], ResponseError> {
        while let Some((head, payload, rest)) = read_frame(bytes) {
            self.frame(head, payload, out, events)?;
            bytes = rest;
        }
        Ok(bytes)
    }

    fn frame(
        &mut self,
        head: Head,
        payload: &[u8],
        out: &mut Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Result<(), ResponseError> {
        match head.kind {
            DATA => self.data(head, payload, out, events)?,
            HEADERS => {
                let priority = if head.has(WITH_PRIORITY) { 5 } else { 0 };
                let block = frame::unpadded(head, payload).and_then(|block| block.get(priority..));
                let block = block.ok_or(ResponseError::Invalid("a short frame"))?;
                if head.has(END_HEADERS) {
                    self.headers(head, block, events)?;
                } else {
                    self.block = Some((head, block.to_vec()));
                }
            }
            CONTINUATION => {
                let (first, mut block) =
                    self.block.take().ok_or(ResponseError::Invalid("a CONTINUATION of nothing"))?;
                block.extend(payload);
                if head.has(END_HEADERS) {
                    self.headers(first, &block, events)?;
                } else {
                    self.block = Some((first, block));
                }
            }
            RST_STREAM => {
                if let Some(at) = self.position(head.stream) {
                    let stream = self.streams.swap_remove(at);
                    let result =
                        Err(ResponseError::Refused(format!("the stream was reset: {payload:?}")));
                    events.push(Event::Done { slot: stream.call.slot, result });
                }
            }
            SETTINGS if !head.has(ACK) => frame::put(out, SETTINGS, ACK, 0, &[]),
            PING if !head.has(ACK) => frame::put(out, PING, ACK, 0, payload),
            GOAWAY => {
                let text = String::from_utf8_lossy(payload.get(8..).unwrap_or_default());
                return Err(ResponseError::Refused(format!("GOAWAY: {text}")));
            }
            WINDOW_UPDATE if head.stream == 0 => {
                let more =
                    payload.try_into().map_err(|_| ResponseError::Invalid("a short frame"))?;
                self.window += i64::from(u32::from_be_bytes(more));
                self.release(out);
            }
            _ => {}
        }
        Ok(())
    }

    fn release(&mut self, out: &mut Vec<u8>) {
        while let Some(delayed) = self.delayed.pop_front() {
            if self.window < delayed.body.len() as i64 {
                self.delayed.push_front(delayed);
                return;
            }
            self.send(delayed.call, &delayed.body, out);
        }
    }

    fn data(
        &mut self,
        head: Head,
        payload: &[u8],
        out: &mut Vec<u8>,
        events: &mut Vec<Event>,
    ) -> Result<(), ResponseError> {
        self.ungranted += u32::try_from(payload.len()).expect("24 bits");
        if self.ungranted >= GRANT_BYTES {
            frame::put(out, WINDOW_UPDATE, 0, 0, &self.ungranted.to_be_bytes());
            self.ungranted = 0;
        }
        let Some(at) = self.position(head.stream) else {
            return Ok(());
        };
        let stream = &mut self.streams[at];
        let bytes =
            frame::unpadded(head, payload).ok_or(ResponseError::Invalid("a short frame"))?;
        let grants = stream.received / GRANT_BYTES as usize;
        stream.received += bytes.len();
        // A watch outlasts the window of its stream, too.
        if stream.received / GRANT_BYTES as usize > grants {
            frame::put(out, WINDOW_UPDATE, 0, head.stream, &GRANT_BYTES.to_be_bytes());
        }
        if stream.call.kind != CallKind::Unread {
            stream.message.extend(bytes);
            take_messages(stream, events)?;
        }
        if head.has(END_STREAM) {
            let stream = self.streams.swap_remove(at);
            events.push(stream.done());
        }
        Ok(())
    }

    fn headers(
        &mut self,
        head: Head,
        block: &[u8],
        events: &mut Vec<Event>,
    ) -> Result<(), ResponseError> {
        let known = self.good.iter().find(|(good, _)| good == block);
        let (has_status, failure) = match known {
            Some((_, has_status)) => (*has_status, None),
            None => {
                let status =
                    hpack::read(block).ok_or(ResponseError::Invalid("malformed headers"))?;
                let (has_status, failure) = (status.grpc.is_some(), failure(status));
                if failure.is_none() && self.good.len() < 8 {
                    self.good.push((block.to_vec(), has_status));
                }
                (has_status, failure)
            }
        };
        let Some(at) = self.position(head.stream) else {
            return Ok(());
        };
        let stream = &mut self.streams[at];
        stream.has_status |= has_status;
        stream.failure = stream.failure.take().or(failure);
        if head.has(END_STREAM) {
            let stream = self.streams.swap_remove(at);
            events.push(stream.done());
        }
        Ok(())
    }

    fn position(&self, id: u32) -> Option<usize> {
        self.streams.iter().position(|stream| stream.id == id)
    }
}

impl Stream {
    fn done(self) -> Event {
        let result = match self.failure {
            Some(text) => Err(ResponseError::Refused(text)),
            None if !self.has_status => Err(ResponseError::Invalid("an answer without a status")),
            None if self.received < self.call.min_response_bytes => {
                Err(ResponseError::TooShort(self.received))
            }
            None => Ok(()),
        };
        Event::Done { slot: self.call.slot, result }
    }
}

/// The error in a response's headers, if any.
fn failure(status: hpack::Status) -> Option<String> {
    let message = status.message.unwrap_or_default();
    match (status.http.as_deref(), status.grpc.as_deref()) {
        (None | Some("200"), None | Some("0")) => None,
        (_, Some(status)) => Some(format!("gRPC status {status}: {message}")),
        (status, None) => Some(format!("HTTP status {}", status.unwrap_or_default())),
    }
}

/// Reports all complete messages of a stream.
fn take_messages(stream: &mut Stream, events: &mut Vec<Event>) -> Result<(), ResponseError> {
    let mut at = 0;
    while let Some(head) = stream.message.get(at..at + 5) {
        if head[0] != 0 {
            return Err(ResponseError::Invalid("a compressed message"));
        }
        let length = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        let Some(message) = stream.message.get(at + 5..at + 5 + length) else {
            break;
        };
        events.push(Event::Message { slot: stream.call.slot, message: message.to_vec() });
        at += 5 + length;
    }
    stream.message.drain(..at);
    Ok(())
}

/// The first complete frame, and the bytes after it.
pub(crate) fn read_frame(bytes: &[u8]) -> Option<(Head, &[u8], &[u8])> {
    let (head, rest) = bytes.split_first_chunk()?;
    let head = Head::read(head);
    let (payload, rest) = rest.split_at_checked(head.len)?;
    Some((head, payload, rest))
}

#[cfg(test)]
#[path = "http2_tests.rs"]
mod tests;
