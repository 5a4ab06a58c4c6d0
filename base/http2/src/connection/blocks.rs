//! Header blocks: assembles them from frames, decodes them, and opens or ends streams.

use std::collections::VecDeque;
use std::sync::Arc;

use quorate_planted::test_assert;

use super::{
    Connection, Event, Fault, FrameResult, LONG_PADDING, Stage, check_dependency, limit_exceeded,
    protocol,
};
use crate::frame::{self, Head, Reason};
use crate::headers::Fields;
use crate::hpack::{self, Decoder};
use crate::request::{self, Request};
use crate::stream::Stream;

/// State for decoding a client's header blocks.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    decoder: Decoder,
    cached: VecDeque<CachedBlock>,
    /// A block whose frames have not all arrived.
    unfinished: Option<Unfinished>,
}

/// A recently decoded header block and its request.
#[derive(Debug)]
struct CachedBlock {
    block: Box<[u8]>,
    /// `Decoder::changes` when it was decoded.
    changes: u64,
    request: Arc<Request>,
}

#[derive(Debug)]
struct Unfinished {
    stream: u32,
    ended: bool,
    frames: u32,
    block: Vec<u8>,
}

/// Maximum size of a cached block.
const MAX_CACHED_BYTES: usize = 128;
/// Maximum number of cached blocks.
const MAX_CACHED: usize = 8;
/// Maximum number of frames of a block. Normal clients fill each frame.
const MAX_FRAMES: u32 = 64;

impl Blocks {
    pub(super) fn unfinished_on(&self) -> Option<u32> {
        self.unfinished.as_ref().map(|block| block.stream)
    }

    fn find(&self, block: &[u8]) -> Option<Arc<Request>> {
        let changes = self.decoder.changes();
        let mut cached = self.cached.iter();
        let entry = cached.find(|cached| cached.changes == changes && *cached.block == *block)?;
        Some(entry.request.clone())
    }

    fn remember(&mut self, block: &[u8], request: &Arc<Request>) {
        self.cached.truncate(MAX_CACHED - 1);
        self.cached.push_front(CachedBlock {
            block: block.into(),
            changes: self.decoder.changes(),
            request: request.clone(),
        });
    }
}

impl Connection {
    pub(super) fn handle_headers<'a>(&mut self, head: Head, payload: &'a [u8]) -> FrameResult<'a> {
        let id = head.stream;
        let ended = head.has(frame::END_STREAM);
        let mut block = frame::unpadded(head, payload).ok_or(LONG_PADDING)?;
        if head.has(frame::WITH_PRIORITY) {
            let (priority, rest) = block
                .split_at_checked(5)
                .ok_or(protocol("HEADERS is missing its priority fields"))?;
            check_dependency(id, priority)?;
            block = rest;
        }
        if head.has(frame::END_HEADERS) {
            return self.handle_block(id, ended, block);
        }
        self.blocks.unfinished =
            Some(Unfinished { stream: id, ended, frames: 1, block: block.to_vec() });
        Ok(None)
    }

    pub(super) fn handle_continuation<'a>(
        &mut self,
        head: Head,
        payload: &'a [u8],
    ) -> FrameResult<'a> {
        let mut unfinished = self.blocks.unfinished.take().expect("checked by `handle_frame`");
        unfinished.frames += 1;
        unfinished.block.extend_from_slice(payload);
        let too_long = unfinished.block.len() > 2 * self.limits.header_bytes as usize;
        if too_long || unfinished.frames > MAX_FRAMES {
            return Err(limit_exceeded("a header block is too long"));
        }
        if head.has(frame::END_HEADERS) {
            let Unfinished { stream, ended, .. } = unfinished;
            return self.handle_block(stream, ended, &unfinished.block);
        }
        self.blocks.unfinished = Some(unfinished);
        Ok(None)
    }

    /// Handles a complete header block: a request or trailers.
    fn handle_block<'a>(&mut self, id: u32, ended: bool, block: &[u8]) -> FrameResult<'a> {
        let is_new = id > self.last;
        if is_new && id.is_multiple_of(2) {
            return Err(protocol("a request on an even-numbered stream"));
        }
        if is_new && let Some(request) = self.blocks.find(block) {
            self.last = id;
            return self.open(id, ended, Some(request));
        }
        let mut fields = Fields::default();
        let before = self.blocks.decoder.changes();
        let max_bytes = self.limits.header_bytes as usize;
        let read = self.blocks.decoder.read(block, max_bytes, &mut fields);
        let malformed = Fault::new(Reason::Compression, "a header block cannot be decoded");
        let too_large = read.or(Err(malformed))?;
        if !is_new {
            return self.handle_trailers(id, ended, &fields);
        }
        self.last = id;
        if too_large {
            return self.open_and_refuse(id, ended);
        }
        let request = Request::new(fields).map(Arc::new);
        if let Some(request) = &request
            && self.blocks.decoder.changes() == before
            && block.len() <= MAX_CACHED_BYTES
        {
            self.blocks.remember(block, request);
        }
        self.open(id, ended, request)
    }

    /// Opens a stream for a new request; `None` if the request is malformed.
    fn open<'a>(&mut self, id: u32, ended: bool, request: Option<Arc<Request>>) -> FrameResult<'a> {
        test_assert!(!self.streams.contains_key(&id), "a stream id is used only once");
        let missing = request.as_ref().and_then(|request| request.content_length());
        let refusal =
            if self.stage == Stage::Stopped || self.streams.len() >= self.limits.streams as usize {
                Some(Reason::Refused)
            } else if request.is_none() || ended && missing.is_some_and(|missing| missing > 0) {
                Some(Reason::Protocol)
            } else {
                None
            };
        if let Some(reason) = refusal {
            self.put_reset(id, reason);
            self.closed_early(id, ended);
            return Ok(None);
        }
        self.streams.insert(id, self.stream(ended, missing));
        Ok(request.map(|request| Event::Request { stream: id, request, ended }))
    }

    fn stream(&self, ended: bool, missing: Option<u64>) -> Stream {
        Stream {
            is_half_closed: ended,
            opened: self.turn,
            missing,
            receivable: self.limits.stream_window,
            is_counted: true,
            ..Stream::default()
        }
    }

    /// Responds to a request whose headers are too large.
    fn open_and_refuse<'a>(&mut self, id: u32, ended: bool) -> FrameResult<'a> {
        self.streams.insert(id, self.stream(ended, None));
        let mut block = Vec::new();
        hpack::put_status(&mut block, 431);
        self.head(id, &block, true);
        Ok(None)
    }

    fn handle_trailers<'a>(&mut self, id: u32, ended: bool, fields: &Fields) -> FrameResult<'a> {
        let Some(stream) = self.streams.get_mut(&id) else {
            if self.closed_early.contains(&id) {
                return Ok(None);
            }
            let detail = "HEADERS on a closed stream";
            return Err(Fault::new(Reason::StreamClosed, detail));
        };
        if stream.is_half_closed {
            return self.refuse(id, Reason::StreamClosed);
        }
        let is_complete = stream.missing.is_none_or(|missing| missing == 0);
        if !ended || !is_complete || !request::are_trailers(fields) {
            return self.refuse(id, Reason::Protocol);
        }
        stream.is_half_closed = true;
        Ok(Some(Event::Data { stream: id, data: &[], ended }))
    }
}
