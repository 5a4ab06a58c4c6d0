//! Proposals that wait for their outcome.
//!
//! Proposals are numbered consecutively, so a counter minus the first one is an index into the
//! queue.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Instant;

use quorate_net::memory::{CallMemory, Client, Purpose, Reservation};
use quorate_planted::test_assert;
use quorate_store::Outcome;
use tokio::sync::oneshot;

use super::trace::WriteTimes;
use crate::error::{TIMED_OUT, Unavailable};

pub(super) type ProposalResult = Result<AppliedWrite, Unavailable>;

pub(super) struct AppliedWrite {
    pub(super) outcome: Outcome,
    /// Present if requests are traced.
    pub(super) times: Option<Arc<WriteTimes>>,
    /// See [`LongReply::growth`].
    pub(super) growth: Option<Box<Reservation>>,
}

/// The memory for the reply to a write. Apply builds that even if the client has left.
pub(super) struct ReplyMemory {
    client: Client,
    /// Boxed, because few writes have one.
    long: Option<Box<LongReply>>,
}

#[derive(Default)]
struct LongReply {
    /// What the call has reserved for the reply that it expected, in bytes.
    expected_bytes: u64,
    _reservations: Vec<Arc<Reservation>>,
    /// For the part by which earlier writes have made the reply longer.
    growth: Option<Box<Reservation>>,
    is_refused: bool,
}

impl ReplyMemory {
    /// For a reply that cannot be long.
    pub(super) const NONE: Self = Self { client: Client::member(), long: None };

    /// For a call that has reserved `expected_bytes`.
    pub(super) fn of_call(memory: &CallMemory<'_>, expected_bytes: u64) -> Self {
        let long = (expected_bytes > 0).then(|| {
            Box::new(LongReply {
                expected_bytes,
                _reservations: memory.keep(),
                ..LongReply::default()
            })
        });
        Self { client: memory.client().clone(), long }
    }

    /// Never waits.
    fn reserve(&mut self, bytes: u64) -> bool {
        let long = self.long.get_or_insert_default();
        // Twice, because the response may be converted to JSON.
        let growth_bytes = 2 * bytes.saturating_sub(long.expected_bytes);
        if growth_bytes > 0 {
            let growth = long
                .growth
                .get_or_insert_with(|| Box::new(self.client.reservation(Purpose::Output)));
            long.is_refused |= growth.try_resize(growth_bytes).is_err();
        }
        !long.is_refused
    }
}

impl LongReply {
    /// Passes the reservation for the reply's growth on to the call.
    #[cold]
    fn finish(&mut self, result: ProposalResult) -> ProposalResult {
        let applied = result?;
        if self.is_refused {
            return Err(Unavailable::ReplyDropped);
        }
        Ok(AppliedWrite { growth: self.growth.take(), ..applied })
    }
}

/// Where the result of a write goes.
pub(super) struct Responder {
    sender: oneshot::Sender<ProposalResult>,
    /// Lives while the client waits. Only for a write with an audit log, whose receiver outlives
    /// the client.
    client: Option<Weak<()>>,
}

impl Responder {
    pub(super) fn new(client: Option<Weak<()>>) -> (Self, oneshot::Receiver<ProposalResult>) {
        let (sender, receiver) = oneshot::channel();
        (Self { sender, client }, receiver)
    }

    fn has_client(&self) -> bool {
        let is_alive = |client: &Weak<()>| client.strong_count() > 0;
        !self.sender.is_closed() && self.client.as_ref().is_none_or(is_alive)
    }

    fn send(self, result: ProposalResult) {
        // The requesting task may have ended.
        let _ = self.sender.send(result);
    }
}

struct Slot {
    responder: Option<Responder>,
    bytes: usize,
    memory: ReplyMemory,
    deadline: Instant,
}

/// The unanswered proposals of this incarnation.
pub(super) struct Waiters {
    first: u64,
    slots: VecDeque<Slot>,
    bytes: usize,
    open: usize,
}

impl Default for Waiters {
    fn default() -> Self {
        // Counter 0 is for entries that the consensus layer proposes by itself.
        Self { first: 1, slots: VecDeque::new(), bytes: 0, open: 0 }
    }
}

impl Waiters {
    /// The counter of the next [`Self::add`].
    pub(super) fn next_counter(&self) -> u64 {
        self.first + self.slots.len() as u64
    }

    /// No proposal with a lower counter is unanswered.
    pub(super) fn first_counter(&self) -> u64 {
        self.first
    }

    /// Number of unanswered proposals.
    pub(super) fn len(&self) -> usize {
        self.open
    }

    /// Total size of their commands in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn add(
        &mut self,
        responder: Responder,
        bytes: usize,
        memory: ReplyMemory,
        deadline: Instant,
    ) {
        self.slots.push_back(Slot { responder: Some(responder), bytes, memory, deadline });
        self.bytes += bytes;
        self.open += 1;
    }

    /// Answers [`quorate_store::Values::reserve_reply`]. After a refusal, the write completes with
    /// [`Unavailable::ReplyDropped`].
    pub(super) fn reserve_reply(&mut self, counter: u64, bytes: u64) -> bool {
        let position = counter.checked_sub(self.first);
        let slot = position.and_then(|position| self.slots.get_mut(position as usize));
        slot.is_some_and(|slot| slot.responder.is_some() && slot.memory.reserve(bytes))
    }

    pub(super) fn complete(&mut self, counter: u64, result: ProposalResult) {
        let Some(at) = counter.checked_sub(self.first) else {
            // The request has already completed or timed out.
            return;
        };
        if let Some(slot) = self.slots.get_mut(at as usize)
            && let Some(responder) = slot.responder.take()
        {
            self.bytes -= slot.bytes;
            self.open -= 1;
            match std::mem::replace(&mut slot.memory, ReplyMemory::NONE).long {
                None => responder.send(result),
                Some(mut long) => responder.send(long.finish(result)),
            }
        }
        self.forget_completed();
        test_assert!(self.slots.is_empty() == (self.open == 0), "the first slot is open");
        test_assert!(self.open > 0 || self.bytes == 0, "only open proposals count as bytes");
    }

    /// Whether a proposal is unanswered, and its client still waits.
    pub(super) fn is_awaited(&self, counter: u64) -> bool {
        let position = counter.checked_sub(self.first);
        let slot = position.and_then(|position| self.slots.get(position as usize));
        let responder = slot.and_then(|slot| slot.responder.as_ref());
        responder.is_some_and(Responder::has_client)
    }

    /// Fails the requests that timed out. Returns the last counter before the oldest open request,
    /// if it changed.
    pub(super) fn expire(&mut self, now: Instant) -> Option<u64> {
        let first = self.first;
        // `complete` pops the front slot, so each iteration makes progress.
        while let Some(slot) = self.slots.front()
            && slot.deadline <= now
        {
            self.complete(self.first, Err(TIMED_OUT));
        }
        (self.first > first).then(|| self.first - 1)
    }

    /// Fails all requests, because their outcome is unknown.
    pub(super) fn give_up(&mut self) {
        for counter in self.first..self.next_counter() {
            self.complete(counter, Err(TIMED_OUT));
        }
    }

    /// Fails all requests, because the member has stopped.
    pub(super) fn close(&mut self) {
        while !self.slots.is_empty() {
            self.complete(self.first, Err(Unavailable::Stopped));
        }
    }

    fn forget_completed(&mut self) {
        // Pop only from the front: removing a slot in the middle would shift the later counters.
        while self.slots.front().is_some_and(|slot| slot.responder.is_none()) {
            self.slots.pop_front();
            self.first += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RETRY-3
    #[test]
    fn a_write_is_not_awaited_if_only_the_audit_log_waits_for_it() {
        let mut waiters = Waiters::default();
        let client = Arc::new(());
        let (responder, mut receiver) = Responder::new(Some(Arc::downgrade(&client)));
        waiters.add(responder, 1, ReplyMemory::NONE, Instant::now());
        assert!(waiters.is_awaited(1));
        drop(client);
        assert!(!waiters.is_awaited(1));
        waiters.complete(1, Err(Unavailable::Stopped));
        assert!(matches!(receiver.try_recv(), Ok(Err(Unavailable::Stopped))));
    }
}
