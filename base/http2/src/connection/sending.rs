//! Sends responses, as far as the client's flow-control windows allow.
//!
//! A response is a header block, data, and possibly trailers. A caller that streams data asks for
//! room before each piece, so that at most one piece per stream is buffered.
//!
//! SENDING-1: data is sent only within the client's windows.
//! SENDING-2: streams with data take turns, so that a long response does not delay the others.
//! SENDING-3: the first header block after the acknowledgement of a smaller header table begins
//!     with a size update. Source: RFC 7541 §4.2.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_planted::test_assert;

use crate::frame::{self, MAX_31_BITS, MAX_PAYLOAD, Reason};
use crate::hpack;
use crate::output::Output;
use crate::stream::{BodyEnd, Room};
use crate::windows::Windows;

use super::{Connection, Fault, flow_control, protocol};

/// Maximum size of the output, except for one more frame and frames without data.
const OUTPUT_BYTES: usize = 512 << 10;
/// While the output has at least this size, callers are not asked for more data.
const ROOM_BYTES: usize = 64 << 10;
/// Maximum data that one stream writes before the next one has its turn (SENDING-2).
const TURN_BYTES: usize = 128 << 10;

/// The sending half of a connection.
#[derive(Debug)]
pub(crate) struct Sending {
    pub(crate) output: Output,
    /// The connection's remaining send window, in bytes.
    window: i64,
    /// The send windows of the streams.
    pub(crate) windows: Windows,
    /// Buffered data of all streams that count, in bytes.
    pub(crate) waiting: usize,
    /// The sum of the streams' `short_bytes`, and the part of it that is reserved.
    pub(crate) short_bytes: usize,
    pub(crate) reserved_bytes: usize,
    /// Streams with data that wait for their turn.
    queue: VecDeque<u32>,
    /// Streams whose callers wait until the output has room.
    awaiting_room: VecDeque<u32>,
    /// The streams for which [`Connection::is_being_read`] is true.
    pub(crate) being_read: BTreeSet<u32>,
    /// Whether the next header block must begin with a size update (SENDING-3).
    pub(crate) owes_table_size: bool,
}

impl Default for Sending {
    fn default() -> Self {
        Self {
            output: Output::default(),
            window: 65_535,
            windows: Windows::default(),
            waiting: 0,
            short_bytes: 0,
            reserved_bytes: 0,
            queue: VecDeque::new(),
            awaiting_room: VecDeque::new(),
            being_read: BTreeSet::new(),
            owes_table_size: false,
        }
    }
}

impl Sending {
    /// Adds a header block to the output. Blocks are encoded before their order is known, so the
    /// size update is added only here (SENDING-3).
    fn put_headers(&mut self, stream: u32, block: &[u8], ended: bool) {
        let buffer = &mut self.output.buffer;
        if self.owes_table_size {
            self.owes_table_size = false;
            frame::put_headers(buffer, stream, &[hpack::EMPTY_TABLE, block].concat(), ended);
        } else {
            frame::put_headers(buffer, stream, block, ended);
        }
    }
}

/// Responses. All methods ignore streams that have ended.
impl Connection {
    /// Starts a response with its header block, encoded by [`crate::hpack::put_status`] and
    /// [`crate::hpack::put_field`]. `ended` if nothing follows.
    pub fn head(&mut self, stream: u32, block: &[u8], ended: bool) {
        if !self.streams.contains_key(&stream) {
            return;
        }
        self.count_response();
        self.sending.put_headers(stream, block, ended);
        if ended {
            self.finish(stream);
        }
    }

    /// Continues a response. `ended` if nothing follows.
    pub fn data(&mut self, stream: u32, data: Bytes, ended: bool) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        assert!(state.body.is_empty(), "data is given when there is room");
        if state.is_counted {
            self.sending.waiting += data.len();
        }
        if data.len() < self.limits.long_data_bytes {
            state.short_bytes = data.len();
            self.sending.short_bytes += data.len();
        }
        state.body = data;
        if ended {
            state.end = BodyEnd::End;
        }
        self.write(stream);
    }

    /// Like [`Self::data`], for data that also counts in [`Self::reserved_bytes`].
    pub fn reserved_data(&mut self, stream: u32, data: Bytes, ended: bool) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        state.is_reserved = true;
        if data.len() < self.limits.long_data_bytes {
            self.sending.reserved_bytes += data.len();
        }
        self.data(stream, data, ended);
    }

    /// Ends a response, with or without trailers.
    pub fn end(&mut self, stream: u32, trailers: Option<Bytes>) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        state.end = trailers.map_or(BodyEnd::End, BodyEnd::Trailers);
        self.write(stream);
    }

    /// Sends a complete response.
    pub fn respond(&mut self, stream: u32, head: &[u8], data: Bytes, trailers: Bytes) {
        let Some(state) = self.streams.get_mut(&stream) else {
            return;
        };
        self.sending.waiting += data.len();
        if data.len() < self.limits.long_data_bytes {
            state.short_bytes = data.len();
            self.sending.short_bytes += data.len();
        }
        state.body = data;
        state.end = BodyEnd::Trailers(trailers);
        self.count_response();
        self.sending.put_headers(stream, head, false);
        self.write(stream);
    }

    /// Ends a response early with `trailers`. If data still waits for the client, resets the stream
    /// instead, because the trailers would wait behind that data.
    pub fn abort(&mut self, stream: u32, trailers: Bytes) {
        if self.streams.get(&stream).is_some_and(|state| state.body.is_empty()) {
            self.end(stream, Some(trailers));
        } else {
            self.reset(stream, Reason::Cancel);
        }
    }

    /// Resets a stream.
    pub fn reset(&mut self, stream: u32, reason: Reason) {
        if let Some(state) = self.remove(stream) {
            self.put_reset(stream, reason);
            self.closed_early(stream, state.is_half_closed);
        }
    }

    /// Whether [`Self::data`] may be called for a stream. If not, [`Self::next_with_room`] returns
    /// the stream as soon as it may.
    pub fn has_room(&mut self, stream: u32) -> bool {
        let Some(state) = self.streams.get_mut(&stream) else {
            return false;
        };
        if !state.body.is_empty() {
            if state.room == Room::NotAwaited {
                state.room = Room::Awaited;
            }
            return false;
        }
        if self.sending.output.len() >= ROOM_BYTES {
            if state.room != Room::Listed {
                state.room = Room::Listed;
                self.sending.awaiting_room.push_back(stream);
            }
            return false;
        }
        true
    }

    /// Returns a stream that was refused by [`Self::has_room`] and has room now.
    pub fn next_with_room(&mut self) -> Option<u32> {
        while self.sending.output.len() < ROOM_BYTES {
            let stream = self.sending.awaiting_room.pop_front()?;
            if let Some(state) = self.streams.get_mut(&stream) {
                state.room = Room::NotAwaited;
                return Some(stream);
            }
        }
        None
    }

    /// Moves buffered data to the output, as far as there is room. Call it before writing the
    /// output to the socket. Returns whether there is any output.
    pub fn send(&mut self) -> bool {
        self.turn += 1;
        while self.sending.window > 0
            && self.sending.output.len() < OUTPUT_BYTES
            && let Some(stream) = self.next_to_write()
        {
            if self.streams.contains_key(&stream) {
                self.write(stream);
            }
        }
        !self.sending.output.is_empty()
    }

    /// Returns the stream whose turn it is. It may have ended.
    fn next_to_write(&mut self) -> Option<u32> {
        // One at a time, and only while there is room for its data (WINDOWS-1).
        if let Some(stream) = self.sending.windows.pop_unblocked() {
            return Some(stream);
        }
        let stream = self.sending.queue.pop_front()?;
        if let Some(state) = self.streams.get_mut(&stream) {
            state.queued = false;
        }
        Some(stream)
    }

    /// Excludes this stream from [`Self::buffered`]: its response is produced in small pieces.
    pub fn set_uncounted(&mut self, stream: u32) {
        if let Some(state) = self.streams.get_mut(&stream) {
            assert!(state.body.is_empty(), "a stream is excluded before it has data");
            state.is_counted = false;
        }
    }

    /// Size of all responses that the client has not read yet, in bytes.
    #[inline]
    pub fn buffered(&self) -> usize {
        self.sending.waiting + self.sending.output.len()
    }

    /// Size of the output, and of all short data that waits for it, in bytes. Data keeps its whole
    /// buffer until its last byte is sent.
    #[inline]
    pub fn short_bytes(&self) -> usize {
        self.sending.short_bytes + self.sending.output.len()
    }

    /// The part of [`Self::short_bytes`] whose memory the caller has reserved in another way.
    #[inline]
    pub fn reserved_bytes(&self) -> usize {
        self.sending.reserved_bytes + self.sending.output.reserved_bytes
    }

    /// Whether flow control lets a stream send `len` bytes now.
    pub fn fits_windows(&self, stream: u32, len: usize) -> bool {
        let state = self.streams.get(&stream);
        let window = state.map(|state| self.sending.windows.of(state));
        window.is_some_and(|window| window.min(self.sending.window) >= len as i64)
    }

    /// Whether the client has enlarged this stream's window, which shows that it reads the data.
    pub fn is_being_read(&self, stream: u32) -> bool {
        let state = self.streams.get(&stream);
        state.is_some_and(|state| state.is_being_read)
    }

    /// The oldest of `streams` that is being read. The cost depends on the smaller of the two sets.
    pub fn first_being_read(&self, streams: &BTreeSet<u32>) -> Option<u32> {
        self.sending.being_read.intersection(streams).next().copied()
    }

    /// The oldest stream that counts in [`Self::buffered`], and its buffered bytes.
    pub fn oldest_counted(&self) -> Option<(u32, usize)> {
        let (id, stream) = self.streams.iter().find(|(_, stream)| stream.is_counted)?;
        Some((*id, stream.body.len()))
    }

    /// Whether the output is so large that no more requests should be read.
    pub fn is_congested(&self) -> bool {
        self.sending.output.len() >= OUTPUT_BYTES
    }

    /// Writes up to [`TURN_BYTES`] of a stream's data, and then what follows the data.
    fn write(&mut self, id: u32) {
        let stream = self.streams.get_mut(&id).expect("the caller has found it");
        let sending = &mut self.sending;
        let mut left = TURN_BYTES;
        let mut ended = false;
        while !stream.body.is_empty() {
            let sendable = sending.windows.of(stream);
            if sendable <= 0 {
                sending.windows.block(id, stream);
                return;
            }
            if left == 0 || sending.window <= 0 || sending.output.len() >= OUTPUT_BYTES {
                if !stream.queued {
                    stream.queued = true;
                    sending.queue.push_back(id);
                }
                return;
            }
            let window = usize::try_from(sendable.min(sending.window)).expect("above zero");
            let len = stream.body.len().min(window).min(MAX_PAYLOAD).min(left);
            let data = stream.body.split_to(len);
            if stream.is_counted {
                sending.waiting -= len;
            }
            ended = stream.body.is_empty() && matches!(stream.end, BodyEnd::End);
            let flags = if ended { frame::END_STREAM } else { 0 };
            frame::put_head(&mut sending.output.buffer, frame::DATA, flags, id, len);
            sending.output.add(data, stream.is_reserved);
            sending.windows.add(id, stream, -(len as i64));
            sending.window -= len as i64;
            test_assert!(
                sending.windows.of(stream) >= 0 && sending.window >= 0,
                "SENDING-1: data stays within the windows"
            );
            left -= len;
        }
        if stream.is_reserved {
            stream.is_reserved = false;
            sending.reserved_bytes -= stream.short_bytes;
        }
        sending.short_bytes -= std::mem::take(&mut stream.short_bytes);
        // An empty body would keep the buffer of the last data.
        stream.body = Bytes::new();
        let buffer = &mut sending.output.buffer;
        match &stream.end {
            BodyEnd::Open => {
                if stream.room == Room::Awaited {
                    stream.room = Room::Listed;
                    sending.awaiting_room.push_back(id);
                }
                return;
            }
            BodyEnd::End if ended => {}
            BodyEnd::End => frame::put(buffer, frame::DATA, frame::END_STREAM, id, &[]),
            BodyEnd::Trailers(block) => sending.put_headers(id, block, true),
        }
        self.finish(id);
    }

    /// Closes a stream after its response.
    fn finish(&mut self, id: u32) {
        let stream = self.remove(id).expect("the caller has found it");
        if !stream.is_half_closed {
            // Tells the client not to send the rest of the request.
            self.put_reset(id, Reason::NoError);
            self.closed_early(id, false);
        }
    }

    /// Enlarges the connection's send window.
    pub(crate) fn widen(&mut self, more: u32) -> Result<(), Fault> {
        if more == 0 {
            return Err(protocol("WINDOW_UPDATE of 0"));
        }
        self.sending.window += i64::from(more);
        if self.sending.window > MAX_31_BITS.into() {
            return Err(flow_control("a window is too large"));
        }
        Ok(())
    }

    /// Enlarges a stream's send window.
    pub(crate) fn widen_stream(&mut self, id: u32, more: u32) -> Result<(), Reason> {
        let Some(stream) = self.streams.get_mut(&id) else {
            return Ok(());
        };
        self.sending.windows.add(id, stream, more.into());
        if !stream.is_being_read {
            stream.is_being_read = true;
            self.sending.being_read.insert(id);
        }
        if more == 0 {
            return Err(Reason::Protocol);
        }
        if self.sending.windows.of(stream) > MAX_31_BITS.into() {
            return Err(Reason::FlowControl);
        }
        // If the window is still closed, `write` blocks the stream again.
        if !stream.body.is_empty() && !stream.queued {
            stream.queued = true;
            self.sending.queue.push_back(id);
        }
        Ok(())
    }

    /// Changes the initial send window, and the windows of all open streams by the same amount.
    pub(crate) fn set_initial_window(&mut self, bytes: u32) -> Result<(), Fault> {
        self.sending.windows.initial = bytes.into();
        if self.sending.windows.max() > MAX_31_BITS.into() {
            return Err(flow_control("a window is too large"));
        }
        Ok(())
    }

    pub(crate) fn put(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        frame::put(&mut self.output().buffer, kind, flags, stream, payload);
    }

    pub(crate) fn put_reset(&mut self, stream: u32, reason: Reason) {
        let reason = (reason as u32).to_be_bytes();
        self.put(frame::RST_STREAM, 0, stream, &reason);
    }

    pub(crate) fn put_window(&mut self, stream: u32, more: u32) {
        if more > 0 {
            self.put(frame::WINDOW_UPDATE, 0, stream, &more.to_be_bytes());
        }
    }

    pub(crate) fn put_goaway(&mut self, last: u32, reason: Reason, detail: &str) {
        let last = last.to_be_bytes();
        let reason = (reason as u32).to_be_bytes();
        let payload = [&last[..], &reason, detail.as_bytes()].concat();
        self.put(frame::GOAWAY, 0, 0, &payload);
    }
}
