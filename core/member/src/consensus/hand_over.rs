//! A leader that stops transfers leadership first, so that clients do not wait for an election.

use std::collections::BTreeSet;

use quorate_planted::planted;

use super::Consensus;
use crate::clocks::{Monotonic, Now};
use crate::raw_raft::TransferReason;

/// An attempt to transfer leadership to any member that can take it.
#[derive(Debug, Default)]
pub(super) struct HandOver {
    /// Members that were asked to take over.
    tried: BTreeSet<u64>,
    /// When the next one is asked.
    next: Monotonic,
}

impl Consensus {
    /// Asks the next successor. One that is stopping too does not answer, so all are asked within
    /// one election timeout.
    pub(super) fn advance_hand_over(&mut self, now: Now) {
        let successors = self.successors(now);
        let share_ms = self.election_ms / successors.len().max(1) as u64;
        let Some(attempt) = &mut self.leadership.hand_over else {
            return;
        };
        if planted!(AsksOneSuccessor) && !attempt.tried.is_empty() {
            return;
        }
        // Give each successor its share of the timeout before the next one is tried.
        if now.monotonic < attempt.next {
            return;
        }
        let Some(member) = successors.into_iter().find(|id| !attempt.tried.contains(id)) else {
            return;
        };
        attempt.tried.insert(member);
        attempt.next = Monotonic(now.monotonic.0 + share_ms);
        self.raft.transfer(member, TransferReason::Departure);
    }
}
