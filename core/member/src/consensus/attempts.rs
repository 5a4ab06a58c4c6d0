//! Keeps the commands of this member's clients until they are committed, to send lost ones again.
//!
//! RETRY-1: a command is sent again only after a committed entry of a later term has shown that it
//!     is not in the log (FORWARD-1). So at most one attempt is executed.
//! RETRY-2: all open attempts have the same term. Newer commands wait for them, and keep the order.
//! RETRY-3: a command whose outcome is unknown, or whose client has gone, is not sent again.
//!
//! Source: docs/decisions/022-failover.md.

use std::collections::VecDeque;

use bytes::Bytes;
use quorate_planted::{planted, test_assert};
use quorate_store::Command;
use quorate_store::command::Proposal;

use crate::effect::{Committed, Effect};

#[derive(Debug, Default)]
pub(super) struct Attempts {
    /// Commands that wait for a leader, or for the attempts of an earlier term.
    pub(super) unsent: VecDeque<Proposal>,
    /// The counters and commands that were sent, in order. `None` is one that has ended.
    sent: VecDeque<(u64, Option<Bytes>)>,
    term: u64,
    /// The highest counter of a command that was sent again.
    last_retried: u64,
    /// The owner was asked which of them to send again.
    is_lost: bool,
}

impl Attempts {
    /// Whether commands may be sent to the leader of this term (RETRY-2).
    pub(super) fn may_send(&self, term: u64) -> bool {
        self.sent.is_empty() || self.term == term
    }

    pub(super) fn add(&mut self, term: u64, counter: u64, command: Bytes) {
        assert!(self.may_send(term), "RETRY-2: all open attempts have the same term");
        test_assert!(!self.is_lost, "RETRY-2: newer commands wait for the lost attempts");
        self.term = term;
        self.sent.push_back((counter, Some(command)));
    }

    /// `term` is the member's current term.
    pub(super) fn check_invariants(&self, term: u64) {
        test_assert!(self.term <= term, "FORWARD-1: no command was sent in a future term");
        test_assert!(
            !self.is_lost || !self.sent.is_empty(),
            "RETRY-1: only open attempts are lost"
        );
        test_assert!(
            self.sent.front().is_none_or(|(_, command)| command.is_some()),
            "RETRY-2: attempts that have ended delay no newer command"
        );
    }

    /// Ends a first attempt that its leader has refused. Returns false for a later one: attempts
    /// share their id, so the refusal may be that of an earlier one.
    pub(super) fn refuse(&mut self, counter: u64) -> bool {
        counter > self.last_retried && self.end(counter)
    }

    /// Returns whether the attempt was open.
    fn end(&mut self, counter: u64) -> bool {
        let position = self.sent.partition_point(|(other, _)| *other < counter);
        let attempt = self.sent.get_mut(position);
        let attempt = attempt.filter(|(other, _)| *other == counter);
        let was_open = attempt.is_some_and(|(_, command)| command.take().is_some());
        self.trim(0);
        was_open
    }

    /// Drops the attempts up to this counter, and then those that have ended.
    fn trim(&mut self, counter: u64) {
        let is_over =
            |(other, command): &mut (u64, Option<_>)| *other <= counter || command.is_none();
        while self.sent.pop_front_if(is_over).is_some() {}
        self.is_lost &= !self.sent.is_empty();
    }

    /// Drops the commands up to this counter (RETRY-3).
    pub(super) fn forget(&mut self, counter: u64) {
        let is_over = |proposal: &mut Proposal| proposal.id().counter <= counter;
        while self.unsent.pop_front_if(is_over).is_some() {}
        self.trim(counter);
    }

    /// Takes the next committed entries. `member` and `incarnation` identify this process.
    /// Returns the effect for the attempts that are lost (RETRY-1).
    pub(super) fn committed(
        &mut self,
        entries: &[Committed],
        member: u64,
        incarnation: u64,
    ) -> Option<Effect> {
        for entry in entries {
            if self.sent.is_empty() || self.is_lost {
                break;
            }
            if entry.term > self.term {
                return Some(self.declare_lost());
            }
            if let Some(id) = Command::id_of(&entry.data)
                && id.member == member
                && id.incarnation == incarnation
            {
                self.end(id.counter);
            }
        }
        None
    }

    /// Declares the attempts of another term lost without any proof. Only a planted bug does that.
    pub(super) fn give_up_before(&mut self, term: u64) -> Option<Effect> {
        if self.is_lost || self.may_send(term) {
            return None;
        }
        Some(self.declare_lost())
    }

    fn declare_lost(&mut self) -> Effect {
        test_assert!(!self.is_lost, "RETRY-1: an attempt is reported as lost once");
        self.is_lost = true;
        let open = self.sent.iter().filter(|(_, command)| command.is_some());
        Effect::Lost(open.map(|(counter, _)| *counter).collect())
    }

    /// Queues the lost commands with these counters, which ascend, and drops the other ones.
    pub(super) fn retry(&mut self, counters: &[u64]) {
        if !std::mem::take(&mut self.is_lost) {
            return;
        }
        self.last_retried = counters.last().copied().unwrap_or(0).max(self.last_retried);
        for (counter, command) in self.sent.drain(..).rev() {
            if let Some(command) = command
                && counters.binary_search(&counter).is_ok()
            {
                let proposal = Proposal::received(&command).expect("it was a proposal");
                self.unsent.push_front(proposal);
            }
        }
        if planted!(RetriesOutOfOrder) {
            self.unsent.make_contiguous().reverse();
        }
    }
}
