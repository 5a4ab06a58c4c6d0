//! Encodes the responses of a Watch stream as gRPC messages, and joins them into chunks.
//!
//! The first stream that needs a long event reserves memory to encode it. The others send the same
//! buffer, which counts once for all of them. A shorter event needs no reservation, unless its
//! connection cannot send it. A stream of the gateway writes a text of its own, and so reserves
//! memory for each event.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_auth::{Caller, Identities};
use quorate_net::memory::{self, ALLOWANCE_BYTES, CallMemory, Client, Purpose, Reservation, Room};
use quorate_node::IdentifyError;
use quorate_node::metrics::{Call, Metrics};
use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use quorate_store::auth::Refusal;
use quorate_store::{Auth, Requester, Revision, ValueError};
use quorate_stream::{Content, CreateError, Event, EventSource, Hubs, Output, Response};
use tonic::Status;

use crate::grpc::event::{EventCache, EventLayout};
use crate::grpc::limits::{MAX_SENT_BYTES, too_long};
use crate::grpc::{encode, status, unary};

/// An event of at least this many bytes is not copied: streams share its buffer.
const SHARED_BYTES: usize = 4 << 10;
/// Nor is any event of a message of this many bytes, which would then be in memory twice. They are
/// joined to pieces of this size when they are sent.
const PIECE_BYTES: usize = ALLOWANCE_BYTES as usize;
/// The memory of an event in two lists that have just doubled, beside its bytes.
const EVENT_BYTES: u64 = 256;

/// An idle stream keeps room for this many chunks.
const KEPT_CHUNKS: usize = 8;

/// The output of one step of a stream.
pub(super) struct Encoder<'a> {
    pub(super) identities: &'a Identities,
    pub(super) caller: &'a Caller,
    pub(super) cache: &'a EventCache,
    pub(super) hubs: &'a Hubs,
    /// The revision in it is a placeholder.
    pub(super) header: ResponseHeader,
    pub(super) out: &'a mut Outgoing,
}

/// Messages that are ready to send.
pub(super) struct Outgoing {
    /// Sent before `buffer`.
    chunks: VecDeque<Chunk>,
    buffer: BytesMut,
    bytes: usize,
    /// What was added since the last [`Self::count`].
    added: Counts,
    /// Why a message cannot be sent. Nothing is added after it.
    failure: Option<Status>,
    /// The memory of the events, from their encoding until they are taken.
    pub(super) room: Room,
    watchers: Reservation,
    client: Client,
    /// Whether the gateway converts the messages to JSON.
    is_converted: bool,
}

/// Bytes that are sent as one piece.
pub(super) struct Chunk {
    pub(super) bytes: Bytes,
    /// Whether other streams may send the same buffer.
    pub(super) is_shared: bool,
    /// The part of [`Outgoing::room`] that it frees.
    room_bytes: u64,
}

impl Chunk {
    /// A chunk that only this stream sends.
    fn new(bytes: Bytes) -> Self {
        Self { room_bytes: bytes.len() as u64, bytes, is_shared: false }
    }
}

/// Output for the metrics.
#[derive(Default)]
struct Counts {
    messages: u64,
    bytes: usize,
    events: usize,
}

impl Encoder<'_> {
    /// Returns the message of a response without its events, and the events.
    fn split<'a>(&self, response: Response<'a>) -> (WatchResponse, &'a [Event]) {
        let mut head = WatchResponse {
            header: Some(encode::at(self.header, response.revision)),
            watch_id: response.watch_id,
            ..WatchResponse::default()
        };
        match response.content {
            Content::Events { events, is_fragment } => {
                head.fragment = is_fragment;
                return (head, events);
            }
            Content::Progress => {}
            Content::Created => head.created = true,
            // etcd reports a rejected watch as both created and canceled, and keeps the stream
            // open.
            Content::Refused(error) => {
                head.created = true;
                head.canceled = true;
                head.cancel_reason = reason(error);
            }
            Content::Canceled | Content::TooLarge { .. } => head.canceled = true,
            Content::Denied => {
                head.canceled = true;
                head.cancel_reason = status::go_error_text(&status::auth(Refusal::Denied));
            }
            Content::Compacted(at) => {
                head.canceled = true;
                head.compact_revision = at;
            }
        }
        (head, &[])
    }
}

impl Output for Encoder<'_> {
    fn identify(&self, auth: &Auth) -> Option<Requester> {
        self.identities.of(self.caller, auth)
    }

    fn reserve_watchers(&mut self, bytes: usize) -> Result<(), memory::Refusal> {
        // In steps, so that most watchers take no lock.
        let bytes = bytes as u64 / ALLOWANCE_BYTES * ALLOWANCE_BYTES;
        self.out.watchers.try_resize(bytes)
    }

    fn memory_bytes(&self, source: EventSource<'_>) -> u64 {
        self.out.memory_bytes(EventLayout::of(source).len())
    }

    fn reserve(&mut self, bytes: u64) -> Result<(), memory::Refusal> {
        self.out.room.cover(bytes)
    }

    fn encode(&mut self, source: EventSource<'_>, batch_bytes: u64) -> Result<Event, ValueError> {
        let mut memory_bytes = 0;
        let mut shared = None;
        let bytes = self.cache.event(source, self.hubs.pause_count(), |len, cached| {
            memory_bytes = self.out.memory_bytes(len);
            if memory_bytes > ALLOWANCE_BYTES
                && let Some(event) = cached
                && let Some(event) = self.out.try_share(event, batch_bytes + memory_bytes)
            {
                shared = Some(event);
                memory_bytes = EVENT_BYTES;
            }
            self.out.room.cover(batch_bytes + memory_bytes).map_err(ValueError::NoMemory)
        })?;
        Ok(Event { bytes: shared.unwrap_or(bytes), memory_bytes })
    }

    fn response_bytes(&self, response: Response<'_>) -> usize {
        let (head, events) = self.split(response);
        head.encoded_len() + bytes(events)
    }

    fn send(&mut self, response: Response<'_>) {
        if let Content::TooLarge { revision, refusal } = response.content {
            self.out.failure.get_or_insert(too_large(revision, refusal));
        }
        let (head, events) = self.split(response);
        self.out.add(&head, events);
    }

    fn buffered_bytes(&self) -> usize {
        self.out.bytes
    }
}

impl Outgoing {
    pub(super) fn new(memory: &CallMemory<'_>) -> Self {
        Self {
            chunks: VecDeque::new(),
            buffer: BytesMut::new(),
            bytes: 0,
            added: Counts::default(),
            failure: None,
            room: Room::new(memory.client()),
            watchers: memory.client().reservation(Purpose::Resident),
            client: memory.client().clone(),
            is_converted: memory.is_converted(),
        }
    }

    /// The memory that an event of `len` bytes takes until it is sent.
    #[inline]
    fn memory_bytes(&self, len: usize) -> u64 {
        let bytes = len as u64;
        if self.is_converted {
            // The gateway joins the chunks of a message, and then writes its text.
            return EVENT_BYTES + 2 * bytes + memory::json_bytes(bytes);
        }
        // The allocator rounds up.
        EVENT_BYTES + bytes + bytes / 8
    }

    /// Returns a cached event with a shared reservation. After `None`, it needs `room_bytes`.
    #[cold]
    fn try_share(&self, event: &Bytes, room_bytes: u64) -> Option<Bytes> {
        // A stream that has waited for the room must not take the memory a second time.
        if self.is_converted || room_bytes <= self.room.bytes() {
            return None;
        }
        self.client.try_share(event).ok()
    }

    /// The chunk for an event that is not copied.
    fn chunk(&self, event: &Event) -> Chunk {
        let len = event.bytes.len();
        Chunk {
            bytes: event.bytes.clone(),
            is_shared: len >= SHARED_BYTES && !self.is_converted,
            room_bytes: event.memory_bytes.min(len as u64),
        }
    }

    /// Gives back the memory of the chunk that was `taken`. The stream keeps events of
    /// `event_bytes` for its next step.
    pub(super) fn release(
        &mut self,
        memory: &CallMemory<'_>,
        taken: Option<&Chunk>,
        event_bytes: u64,
    ) {
        let taken_bytes = taken.map_or(0, |chunk| chunk.room_bytes);
        let bytes = self.room.bytes();
        if self.is_empty() {
            if self.is_converted && taken_bytes > 0 {
                // The call keeps it until the text is written.
                memory.charge(bytes.saturating_sub(event_bytes));
            }
            self.room.reservation().shrink(event_bytes);
        } else if !self.is_converted {
            self.room.reservation().shrink(bytes.saturating_sub(taken_bytes).max(event_bytes));
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns the error of a message that cannot be sent.
    pub(super) fn check(&self) -> Result<(), Status> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Takes the next bytes to send.
    pub(super) fn take(&mut self) -> Option<Chunk> {
        if self.chunks.is_empty() {
            self.cut();
        }
        let mut chunk = self.chunks.pop_front()?;
        let is_short = |chunk: &Chunk| chunk.bytes.len() < SHARED_BYTES;
        if is_short(&chunk) && self.chunks.front().is_some_and(is_short) {
            let mut piece = Vec::with_capacity(self.bytes.min(PIECE_BYTES + SHARED_BYTES));
            piece.extend_from_slice(&chunk.bytes);
            while piece.len() < PIECE_BYTES
                && let Some(next) = self.chunks.pop_front_if(|next| is_short(next))
            {
                piece.extend_from_slice(&next.bytes);
            }
            chunk = Chunk::new(piece.into());
        }
        if self.chunks.is_empty() {
            self.chunks.shrink_to(KEPT_CHUNKS);
        }
        self.bytes -= chunk.bytes.len();
        Some(chunk)
    }

    /// Adds the new messages to the metrics.
    pub(super) fn count(&mut self, call: &Call<Arc<Metrics>>) {
        let Counts { messages, bytes, events } = std::mem::take(&mut self.added);
        call.sent(messages, bytes);
        call.metrics.events_sent.add(events as u64);
    }

    /// Adds a message: `head`, followed by `events`.
    fn add(&mut self, head: &WatchResponse, events: &[Event]) {
        let head_len = head.encoded_len();
        let len = head_len + bytes(events);
        if len > MAX_SENT_BYTES {
            self.failure.get_or_insert(too_long(len));
        }
        // Drop everything after such a message too, or the client would see a gap.
        if self.failure.is_some() {
            return;
        }
        // Earlier messages are sent first, while the memory of this one stays reserved.
        let is_long = len >= PIECE_BYTES;
        if is_long {
            self.cut();
        }
        self.added.messages += 1;
        self.added.bytes += len;
        self.added.events += events.len();
        self.bytes += unary::PREFIX_BYTES + len;
        let copied_bytes = if is_long { 0 } else { copied_len(events) };
        self.buffer.reserve(unary::PREFIX_BYTES + head_len + copied_bytes);
        unary::put_prefix(&mut self.buffer, len);
        head.encode_raw(&mut self.buffer);
        // Each event is already an encoded field, and protobuf fields can simply be concatenated.
        if is_long {
            self.cut();
            self.chunks.reserve(events.len());
            for event in events {
                self.chunks.push_back(self.chunk(event));
            }
            return;
        }
        for (position, event) in events.iter().enumerate() {
            if event.bytes.len() < SHARED_BYTES {
                self.buffer.put_slice(&event.bytes);
            } else {
                // Flush the buffer first, to keep the bytes in order.
                self.cut();
                self.chunks.push_back(self.chunk(event));
                self.buffer.reserve(copied_len(&events[position + 1..]));
            }
        }
    }

    /// Moves the buffer to the chunks.
    fn cut(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        if !buffer.is_empty() {
            self.chunks.push_back(Chunk::new(buffer.freeze()));
        }
    }
}

/// etcd's `cancel_reason` for a watcher that was not created.
fn reason(error: &CreateError) -> String {
    match error {
        CreateError::NegativeRevision => status::COMPACTED.into(),
        CreateError::InvalidToken => {
            status::go_error_text(&status::unauthenticated(IdentifyError::Token))
        }
        CreateError::Forbidden(refusal) => status::go_error_text(&status::refused(refusal.clone())),
        CreateError::EmptyRange => "mvcc: watcher range is empty".into(),
        CreateError::DuplicateId => "mvcc: duplicate watch ID provided on the WatchStream".into(),
        CreateError::NoMemory(refusal) => status::go_error_text(&status::no_memory(*refusal)),
    }
}

fn too_large(revision: Revision, refusal: memory::Refusal) -> Status {
    Status::resource_exhausted(format!(
        "etcdserver: the events of revision {revision} do not fit into one response: watch with \
         `fragment`, or list the keys again and watch from a later revision ({refusal})"
    ))
}

/// The length of the events before the first shared one, which cuts the buffer.
fn copied_len(events: &[Event]) -> usize {
    events.iter().map(|event| event.bytes.len()).take_while(|len| *len < SHARED_BYTES).sum()
}

fn bytes(events: &[Event]) -> usize {
    events.iter().map(|event| event.bytes.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb;

    /// A put whose encoded field has `len` bytes.
    fn event(number: i64, len: usize) -> (mvccpb::Event, Event) {
        let mut put = mvccpb::Event {
            kv: Some(mvccpb::KeyValue { mod_revision: number, ..mvccpb::KeyValue::default() }),
            ..mvccpb::Event::default()
        };
        let wrap = |put: &mvccpb::Event| {
            let events = vec![put.clone()];
            let response = WatchResponse { events, ..WatchResponse::default() };
            Bytes::from(response.encode_to_vec())
        };
        while wrap(&put).len() < len {
            let missing = len - wrap(&put).len();
            let kv = put.kv.as_mut().expect("a put");
            kv.value = vec![b'v'; kv.value.len() + missing.div_ceil(2)].into();
        }
        let bytes = wrap(&put);
        (put, Event { bytes, memory_bytes: 0 })
    }

    /// Returns the responses sent, and the number of chunks.
    fn sent(out: &mut Outgoing) -> (Vec<WatchResponse>, usize) {
        let chunks: Vec<Bytes> = std::iter::from_fn(|| Some(out.take()?.bytes)).collect();
        assert!(out.bytes == 0 && out.take().is_none());
        assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
        let mut rest = Bytes::from(chunks.concat());
        let mut responses = Vec::new();
        while !rest.is_empty() {
            let len = unary::announced(&rest, usize::MAX).expect("it is not compressed");
            let message = rest.split_to(unary::PREFIX_BYTES + len);
            let message = message.slice(unary::PREFIX_BYTES..);
            responses.push(WatchResponse::decode(message).expect("a response"));
        }
        (responses, chunks.len())
    }

    fn header() -> ResponseHeader {
        ResponseHeader { cluster_id: u64::MAX, member_id: 300, revision: 7, raft_term: 2 }
    }

    #[test]
    fn generated_code_decodes_the_messages() {
        let (puts, events): (Vec<_>, Vec<_>) = [20, SHARED_BYTES, 100_000, 30]
            .iter()
            .zip(1..)
            .map(|(len, number)| event(number, *len))
            .unzip();
        let mut out = Outgoing::new(&CallMemory::for_member());
        let created = WatchResponse {
            header: Some(header()),
            watch_id: -1,
            created: true,
            ..WatchResponse::default()
        };
        out.add(&created, &[]);
        let head =
            WatchResponse { header: Some(header()), watch_id: 5, ..WatchResponse::default() };
        out.add(&head, &events[..1]);
        out.add(&head, &events);
        let len = out.bytes;
        let (responses, chunks) = sent(&mut out);
        let framed = |response: &WatchResponse| unary::framed(response).len();
        assert_eq!(len, responses.iter().map(framed).sum::<usize>());
        let expected = |puts: &[mvccpb::Event]| WatchResponse {
            header: Some(header()),
            watch_id: 5,
            events: puts.to_vec(),
            ..WatchResponse::default()
        };
        assert_eq!(responses, [created, expected(&puts[..1]), expected(&puts)]);
        assert_eq!(chunks, 4, "two small ones, and two that are shared");
    }
}
