//! Encodes the responses of a Watch stream as gRPC messages, and joins them into chunks.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_auth::{Caller, Identities};
use quorate_net::MemoryCharge;
use quorate_node::IdentifyError;
use quorate_node::metrics::{Call, Metrics};
use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use quorate_store::auth::Refusal;
use quorate_store::{Auth, Requester, ValueError};
use quorate_stream::{Content, CreateError, Event, EventSource, Output, Response};
use tonic::Status;

use crate::grpc::event::EventCache;
use crate::grpc::limits::{MAX_SENT_BYTES, too_long};
use crate::grpc::{encode, status, unary};

/// An event of at least this many bytes is not copied: streams share its buffer.
const SHARED_BYTES: usize = 4 << 10;

/// The output of one step of a stream.
pub(super) struct Encoder<'a> {
    pub(super) identities: &'a Identities,
    pub(super) caller: &'a Caller,
    pub(super) cache: &'a EventCache,
    /// The revision in it is a placeholder.
    pub(super) header: ResponseHeader,
    pub(super) out: &'a mut Outgoing,
}

/// Messages that are ready to send.
#[derive(Default)]
pub(super) struct Outgoing {
    /// Sent before `buffer`.
    chunks: VecDeque<Bytes>,
    buffer: BytesMut,
    bytes: usize,
    /// What was added since the last [`Self::count`].
    added: Counts,
    /// The length of a message that no client accepts. Nothing is added after it.
    oversized: Option<usize>,
    /// Counts `bytes` and `unsent_bytes` as memory of the connection.
    charge: MemoryCharge,
    /// Events that the stream has encoded, but not added yet.
    unsent_bytes: usize,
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
            Content::Canceled => head.canceled = true,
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

    fn encode(&self, source: EventSource<'_>) -> Result<Event, ValueError> {
        self.cache.event(source)
    }

    fn set_unsent_bytes(&mut self, bytes: usize) {
        self.out.unsent_bytes = bytes;
        self.out.update_charge();
    }

    fn response_bytes(&self, response: Response<'_>) -> usize {
        let (head, events) = self.split(response);
        head.encoded_len() + bytes(events)
    }

    fn send(&mut self, response: Response<'_>) {
        let (head, events) = self.split(response);
        self.out.add(&head, events);
    }

    fn buffered_bytes(&self) -> usize {
        self.out.bytes
    }
}

impl Outgoing {
    pub(super) fn new() -> Self {
        Self { charge: MemoryCharge::current(), ..Self::default() }
    }

    /// Notes that the stream holds no events.
    pub(super) fn note_idle(&mut self) {
        self.unsent_bytes = 0;
        self.update_charge();
    }

    fn update_charge(&mut self) {
        self.charge.set((self.bytes + self.unsent_bytes) as u64);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Returns Go's gRPC error if a message was longer than any client accepts.
    pub(super) fn check(&self) -> Result<(), Status> {
        self.oversized.map_or(Ok(()), |len| Err(too_long(len)))
    }

    /// Takes the next bytes to send.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        if self.chunks.is_empty() {
            self.cut();
        }
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        self.update_charge();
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
        // Drop everything after an oversized message too, or the client would see a gap.
        if len > MAX_SENT_BYTES || self.oversized.is_some() {
            self.oversized.get_or_insert(len);
            return;
        }
        self.added.messages += 1;
        self.added.bytes += len;
        self.added.events += events.len();
        self.bytes += unary::PREFIX_BYTES + len;
        // The events now count in `bytes`, and must not be charged twice.
        self.unsent_bytes = self.unsent_bytes.saturating_sub(len - head_len);
        let lengths = events.iter().map(|event| event.bytes.len());
        // The first shared event cuts the buffer, so reserve only for what comes before it.
        let copied = head_len + lengths.take_while(|len| *len < SHARED_BYTES).sum::<usize>();
        self.buffer.reserve(unary::PREFIX_BYTES + copied);
        unary::put_prefix(&mut self.buffer, len);
        head.encode_raw(&mut self.buffer);
        // Each event is already an encoded field, and protobuf fields can simply be concatenated.
        for Event { bytes, .. } in events {
            if bytes.len() < SHARED_BYTES {
                self.buffer.put_slice(bytes);
            } else {
                // Flush the buffer first, to keep the bytes in order.
                self.cut();
                self.chunks.push_back(bytes.clone());
            }
        }
    }

    /// Moves the buffer to the chunks.
    fn cut(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        if !buffer.is_empty() {
            self.chunks.push_back(buffer.freeze());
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
    }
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
        (put, Event { bytes })
    }

    /// Returns the responses sent, and the number of chunks.
    fn sent(out: &mut Outgoing) -> (Vec<WatchResponse>, usize) {
        let chunks: Vec<Bytes> = std::iter::from_fn(|| out.take()).collect();
        assert_eq!((out.bytes, out.take()), (0, None));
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
        let mut out = Outgoing::default();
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
