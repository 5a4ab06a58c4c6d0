//! Responses of a Watch stream that are ready to send: gRPC messages, joined into chunks.
//!
//! Callers check [`Outgoing::is_full`] before they add, so at most [`CHUNK_BYTES`] and one message are buffered.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use tonic::Status;

use super::event::Event;
use crate::grpc::unary;
use quorate_node::metrics::{Call, Metrics};

/// A stream stops adding responses once this many bytes are ready.
pub(crate) const CHUNK_BYTES: usize = 32 << 10;
/// An event of at least this many bytes is not copied: streams share its buffer.
const SHARED_BYTES: usize = 4 << 10;
/// Maximum length of a message that Go's gRPC sends, in bytes.
const MAX_BYTES: usize = i32::MAX as usize;

/// Returns a response without events.
pub(super) fn response(header: ResponseHeader, watch_id: i64) -> WatchResponse {
    WatchResponse {
        header: Some(header),
        watch_id,
        ..WatchResponse::default()
    }
}

/// Messages that are ready to send.
#[derive(Default)]
pub(super) struct Outgoing {
    /// Sent before `buffer`.
    chunks: VecDeque<Bytes>,
    buffer: BytesMut,
    bytes: usize,
    /// Messages added since the last [`Self::count`], and their length.
    added: (u64, usize),
}

/// Destination of events.
pub(super) struct Address {
    pub(super) watch_id: i64,
    /// Response size in bytes from which events are split into fragments; `None` if not requested.
    pub(super) limit: Option<usize>,
}

impl Outgoing {
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= CHUNK_BYTES
    }

    pub(super) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub(super) fn len(&self) -> usize {
        self.bytes
    }

    /// Takes the next bytes to send.
    pub(super) fn take(&mut self) -> Option<Bytes> {
        if self.chunks.is_empty() {
            self.cut();
        }
        let chunk = self.chunks.pop_front()?;
        self.bytes -= chunk.len();
        Some(chunk)
    }

    /// Adds the new messages to the metrics.
    pub(super) fn count(&mut self, call: &Call<Arc<Metrics>>) {
        let (messages, bytes) = std::mem::take(&mut self.added);
        call.sent(messages, bytes);
    }

    /// Adds a response without splitting it.
    pub(super) fn add(&mut self, response: &WatchResponse) {
        self.begin(response, response.encoded_len());
    }

    /// Adds a response with these events, split into fragments if requested and necessary.
    ///
    /// # Errors
    /// Go's gRPC error if a message is longer than any client accepts.
    pub(super) fn add_events(
        &mut self,
        header: &ResponseHeader,
        to: &Address,
        events: &[Event],
    ) -> Result<(), Status> {
        let mut head = response(*header, to.watch_id);
        let whole = head.encoded_len() + bytes(events);
        let Some(limit) = to.limit.filter(|limit| events.len() > 1 && whole >= *limit) else {
            return self.add_piece(&head, events);
        };
        head.fragment = true;
        let mut rest = events;
        while !rest.is_empty() {
            let mut len = head.encoded_len();
            let fits = rest.iter().take_while(|event| {
                len += event.field.len();
                len < limit
            });
            // A fragment has at least one event, whatever its size.
            let (piece, behind) = rest.split_at(fits.count().max(1));
            head.fragment = !behind.is_empty();
            self.add_piece(&head, piece)?;
            rest = behind;
        }
        Ok(())
    }

    fn add_piece(&mut self, head: &WatchResponse, events: &[Event]) -> Result<(), Status> {
        let len = head.encoded_len() + bytes(events);
        if len > MAX_BYTES {
            return Err(Status::resource_exhausted(format!(
                "grpc: trying to send message larger than max ({len} vs. {MAX_BYTES})"
            )));
        }
        self.begin(head, len);
        for Event { field, .. } in events {
            self.bytes += field.len();
            if field.len() < SHARED_BYTES {
                self.buffer.put_slice(field);
            } else {
                self.cut();
                self.chunks.push_back(field.clone());
            }
        }
        Ok(())
    }

    /// Starts a message of `len` bytes: writes its prefix and head.
    fn begin(&mut self, head: &WatchResponse, len: usize) {
        let head_len = head.encoded_len();
        self.added.0 += 1;
        self.added.1 += len;
        self.buffer
            .reserve(unary::PREFIX_BYTES + len.min(head_len + CHUNK_BYTES));
        self.bytes += unary::PREFIX_BYTES + head_len;
        self.buffer.put_u8(0);
        self.buffer
            .put_u32(u32::try_from(len).expect("checked to be shorter"));
        head.encode_raw(&mut self.buffer);
    }

    /// Moves the buffer to the chunks.
    fn cut(&mut self) {
        let buffer = std::mem::take(&mut self.buffer);
        if !buffer.is_empty() {
            self.chunks.push_back(buffer.freeze());
        }
    }
}

fn bytes(events: &[Event]) -> usize {
    events.iter().map(|event| event.field.len()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_proto::mvccpb;

    /// A put whose encoded field has `len` bytes.
    fn event(number: i64, len: usize) -> (mvccpb::Event, Event) {
        let mut put = mvccpb::Event {
            kv: Some(mvccpb::KeyValue {
                mod_revision: number,
                ..mvccpb::KeyValue::default()
            }),
            ..mvccpb::Event::default()
        };
        let wrap = |put: &mvccpb::Event| {
            let events = vec![put.clone()];
            let response = WatchResponse {
                events,
                ..WatchResponse::default()
            };
            Bytes::from(response.encode_to_vec())
        };
        while wrap(&put).len() < len {
            let missing = len - wrap(&put).len();
            let kv = put.kv.as_mut().expect("a put");
            kv.value = vec![b'v'; kv.value.len() + missing.div_ceil(2)].into();
        }
        let field = wrap(&put);
        (
            put,
            Event {
                is_delete: false,
                field,
            },
        )
    }

    /// Returns the responses sent, and the number of chunks.
    fn sent(out: &mut Outgoing) -> (Vec<WatchResponse>, usize) {
        let chunks: Vec<Bytes> = std::iter::from_fn(|| out.take()).collect();
        assert_eq!((out.len(), out.take()), (0, None));
        assert!(chunks.iter().all(|chunk| !chunk.is_empty()));
        let (mut rest, mut responses) = (Bytes::from(chunks.concat()), Vec::new());
        while !rest.is_empty() {
            let (compressed, len) = unary::prefix(&rest);
            assert!(!compressed);
            let message = rest.split_to(unary::PREFIX_BYTES + len);
            let message = message.slice(unary::PREFIX_BYTES..);
            responses.push(WatchResponse::decode(message).expect("a response"));
        }
        (responses, chunks.len())
    }

    fn header() -> ResponseHeader {
        ResponseHeader {
            cluster_id: u64::MAX,
            member_id: 300,
            revision: 7,
            raft_term: 2,
        }
    }

    #[test]
    fn the_generated_code_reads_what_leaves() {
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
        out.add(&created);
        let to = Address {
            watch_id: 5,
            limit: None,
        };
        for events in [&events[..1], &events] {
            out.add_events(&header(), &to, events)
                .expect("short enough");
        }
        let len = out.len();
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

    #[test]
    fn pieces_are_under_the_limit_and_the_last_one_says_so() {
        let lens = [100, 100, 500, 40, 40, 40, 300];
        let (puts, events): (Vec<_>, Vec<_>) = lens
            .iter()
            .zip(1..)
            .map(|(len, number)| event(number, *len))
            .unzip();
        for (limit, pieces) in [(None, 1), (Some(10_000), 1), (Some(300), 4), (Some(1), 7)] {
            let mut out = Outgoing::default();
            let to = Address { watch_id: 0, limit };
            out.add_events(&header(), &to, &events)
                .expect("short enough");
            let (responses, _) = sent(&mut out);
            assert_eq!(responses.len(), pieces, "{limit:?}");
            let fragments: Vec<bool> = responses.iter().map(|piece| piece.fragment).collect();
            let expected: Vec<bool> = (1..=pieces).map(|number| number < pieces).collect();
            assert_eq!(fragments, expected);
            for piece in &responses {
                let len = piece.encoded_len();
                assert!(piece.events.len() == 1 || limit.is_none_or(|limit| len < limit));
            }
            let all: Vec<_> = responses
                .into_iter()
                .flat_map(|piece| piece.events)
                .collect();
            assert_eq!(all, puts);
        }
    }
}
