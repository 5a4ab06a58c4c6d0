//! The queues of frames for the other members.
//!
//! The driver chooses the connection that a link writes to. A link that is down drops frames. A
//! link that is up delivers them in order. Its queue is limited, so a peer that does not read uses
//! bounded memory.

mod requests;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use quorate_planted::test_assert;
use quorate_store::codec::Write as _;
use tokio::sync::Notify;

use crate::wire;
use requests::PeerRequests;
pub(crate) use requests::RequestKind;

/// Frames for the consensus layer.
pub(crate) const REPLICA: u8 = 0;
/// Requests outside the log.
pub(crate) const REQUEST: u8 = 1;
/// Responses to these requests.
pub(crate) const RESPONSE: u8 = 2;
/// Measures the round trip; answered with [`PONG`].
pub(crate) const PING: u8 = 3;
/// The response to [`PING`].
pub(crate) const PONG: u8 = 4;
/// Asks the receiver to open a connection on which the sender can send its state.
pub(crate) const OFFER_STATE: u8 = 5;

/// Maximum number of bytes queued for one peer; beyond it, the link counts as broken.
const MAX_QUEUED: usize = 96 << 20;
/// Bytes per write (approximate).
pub(crate) const WRITE_BYTES: usize = 1 << 20;

/// The connections of this member to the others.
#[derive(Default)]
pub struct Links {
    links: Mutex<BTreeMap<u64, Arc<Outbox>>>,
    requests: PeerRequests,
}

/// The state of a connection.
pub struct LinkState {
    /// The member at its other end.
    pub member: u64,
    pub is_up: bool,
    /// Number of dropped frames.
    pub lost: u64,
}

/// The frames for one member.
#[derive(Default)]
pub(crate) struct Outbox {
    pub(crate) member: u64,
    lost: AtomicU64,
    queue: Mutex<Queue>,
    pub(crate) wake: Notify,
}

#[derive(Default)]
struct Queue {
    frames: VecDeque<(u8, Bytes)>,
    bytes: usize,
    up_since: Option<Instant>,
}

impl Links {
    /// Keeps links to these members only.
    pub(crate) fn set(&self, members: impl Iterator<Item = u64>) {
        let mut links = self.links();
        let mut old = std::mem::take(&mut *links);
        for member in members {
            let new = || Outbox { member, ..Outbox::default() };
            // Reuse existing outboxes: their connection tasks hold references to them.
            links.insert(member, old.remove(&member).unwrap_or_else(|| new().into()));
        }
    }

    /// Queues a frame. It is lost if the link is down, or breaks before the peer has read it.
    pub fn send(&self, member: u64, channel: u8, frame: Bytes) {
        let links = self.links();
        let Some(link) = links.get(&member) else {
            return;
        };
        let mut queue = link.queue();
        // A full queue breaks the link, but only after the current write has ended.
        if queue.up_since.is_none() || queue.bytes > MAX_QUEUED {
            link.lost.fetch_add(1, Relaxed);
            return;
        }
        queue.bytes += frame.len();
        queue.frames.push_back((channel, frame));
        drop(queue);
        link.wake.notify_one();
    }

    /// Sends a request to a member; `None` if there is no response before `deadline`.
    pub(crate) async fn request(
        &self,
        member: u64,
        kind: RequestKind,
        request: &[u8],
        deadline: Instant,
    ) -> Option<Bytes> {
        // Register before sending, so that a fast response finds its waiter.
        let (pending, response) = self.requests.begin();
        let mut frame = Vec::new();
        frame.u64(pending.number);
        frame.u8(kind as u8);
        frame.extend_from_slice(request);
        self.send(member, REQUEST, frame.into());
        tokio::time::timeout_at(deadline.into(), response).await.ok()?.ok()
    }

    /// Passes a response to the task that waits in [`Self::request`].
    pub(crate) fn complete(&self, frame: Bytes) {
        self.requests.complete(frame);
    }

    pub fn is_up(&self, member: u64) -> bool {
        let links = self.links();
        links.get(&member).is_some_and(|link| link.queue().up_since.is_some())
    }

    /// Whether the link has been up since `at`.
    pub(crate) fn is_up_since(&self, member: u64, at: Instant) -> bool {
        let links = self.links();
        let up_since = links.get(&member).and_then(|link| link.queue().up_since);
        up_since.is_some_and(|up| up <= at)
    }

    /// The state of each connection.
    pub fn states(&self) -> Vec<LinkState> {
        let links = self.links();
        let states = links.iter().map(|(member, link)| LinkState {
            member: *member,
            is_up: link.queue().up_since.is_some(),
            lost: link.lost.load(Relaxed),
        });
        states.collect()
    }

    pub fn is_empty(&self) -> bool {
        self.links().is_empty()
    }

    pub(crate) fn outbox(&self, member: u64) -> Option<Arc<Outbox>> {
        self.links().get(&member).cloned()
    }

    fn links(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Outbox>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Outbox {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn up(&self) {
        self.queue().up_since = Some(Instant::now());
    }

    pub(crate) fn down(&self) {
        // Discard the queued frames too. Raft retransmits what the peer still needs.
        *self.queue() = Queue::default();
    }

    pub(crate) fn push(&self, channel: u8, frame: Bytes) {
        let mut queue = self.queue();
        queue.bytes += frame.len();
        queue.frames.push_back((channel, frame));
    }

    /// Moves about [`WRITE_BYTES`] of frames to `out`. Returns their number.
    pub(crate) fn take(&self, out: &mut BytesMut) -> io::Result<usize> {
        let mut queue = self.queue();
        if queue.bytes > MAX_QUEUED {
            let reason = "the peer is not reading from the connection";
            return Err(io::Error::new(io::ErrorKind::TimedOut, reason));
        }
        let mut taken = 0;
        while out.len() < WRITE_BYTES
            && let Some((channel, frame)) = queue.frames.pop_front()
        {
            queue.bytes -= frame.len();
            let parts = [&[channel][..], &frame];
            out.extend_from_slice(&wire::head(&parts));
            parts.iter().for_each(|part| out.extend_from_slice(part));
            taken += 1;
        }
        test_assert!(!queue.frames.is_empty() || queue.bytes == 0, "only queued frames count");
        Ok(taken)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_is_written_in_pieces_and_breaks_the_link_when_it_is_full() {
        let links = Links::default();
        let member = 1;
        let outbox = Arc::new(Outbox { member, ..Outbox::default() });
        outbox.queue().up_since = Some(Instant::now());
        links.links().insert(member, outbox.clone());
        let frame = Bytes::from(vec![0; WRITE_BYTES / 2]);
        let send = |count| (0..count).for_each(|_| links.send(member, PING, frame.clone()));
        let capacity = MAX_QUEUED / frame.len();
        send(capacity);
        for _ in 0..capacity / 2 {
            assert_eq!(outbox.take(&mut BytesMut::new()).unwrap(), 2);
        }
        send(100 * capacity);
        assert_eq!(outbox.queue().frames.len(), capacity + 1);
        assert!(outbox.take(&mut BytesMut::new()).is_err());
    }

    #[test]
    fn channels_and_requests_keep_their_numbers() {
        use RequestKind::{Activity, CloseClient, LeaseTime, RenewLeases, Status, Value};
        let outbox = Outbox::default();
        for channel in [REPLICA, REQUEST, RESPONSE, PING, PONG, OFFER_STATE] {
            outbox.push(channel, "x".into());
        }
        let mut frames = BytesMut::new();
        outbox.take(&mut frames).unwrap();
        let kinds = [RenewLeases, LeaseTime, Value, Status, Activity, CloseClient];
        quorate_encodings::check(quorate_member::handshake::PROTOCOL, "link", |section| {
            section.bytes("a frame in each channel", &frames);
            section.bytes("kinds of requests", &kinds.map(|kind| kind as u8));
        });
    }
}
