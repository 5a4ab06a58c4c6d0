//! What a member keeps while it leads: its queue of commands, and the entries and read rounds that
//! it waits for.
//!
//! Nothing here calls Raft. The other modules of `consensus` pass in what they know from it.

use std::collections::{BTreeMap, VecDeque};

use quorate_store::command::{Operation, Proposal, RequestId};
use quorate_store::{ClusterTime, MemberInfo, Requester};

use super::hand_over::HandOver;
use crate::clocks::{Monotonic, Now};
use crate::effect::NotDone;

/// The leader's state. A follower has one, too, because some fields outlast a term.
#[derive(Default)]
pub(super) struct LeaderState {
    /// This member's id.
    member: u64,
    /// Whether it led after the last step.
    pub(super) is_active: bool,
    /// Index of a new leader's first entry, until it is applied. Until then, entries of earlier
    /// leaders may be unapplied.
    pub(super) led_from: Option<u64>,
    /// The read round that must be confirmed before this leader may act on its clock.
    pub(super) unconfirmed: Option<u64>,
    /// Highest cluster time in the log, while this member leads.
    pub(super) last_stamp: ClusterTime,
    /// Until then, the previous leader may have renewed leases (LEASECLOCK-3).
    pub(super) lease_grace_end: ClusterTime,
    /// Commands that this leader cannot append yet.
    pub(super) pending: VecDeque<Proposal>,
    /// Bytes of the pending commands that other members forwarded.
    pub(super) foreign_bytes: usize,
    /// Last entry that may change the configuration; the next change waits until it is applied.
    pub(super) conf_index: u64,
    /// Commit index at the last tick.
    pub(super) committed_before: u64,
    pub(super) hand_over: Option<HandOver>,
    /// When this leader may try again to hand over, so that it can be removed.
    pub(super) next_shrink: Monotonic,
    /// Since when this leader would have heard each member.
    pub(super) watched_since: BTreeMap<u64, Monotonic>,
    pub(super) probe: Probe,
}

/// The entry that the leader has logged before a removal, to see whose disk works.
#[derive(Debug, Default)]
pub(super) struct Probe {
    pub(super) index: u64,
    /// Until when a removal waits for it; `None` if none does.
    deadline: Option<Monotonic>,
}

/// What the leader does with the membership change at the front of its queue.
pub(super) enum Decision {
    Append,
    Refuse(NotDone),
    /// Append an entry that changes nothing first, and decide again.
    Probe,
    Wait,
}

impl LeaderState {
    pub(super) fn new(member: u64, last_stamp: ClusterTime) -> Self {
        Self { member, last_stamp, ..Self::default() }
    }

    /// Begins to lead with the entry at `first_index`, or ends the leadership without one.
    pub(super) fn change_role(&mut self, first_index: Option<u64>) {
        self.is_active = first_index.is_some();
        self.led_from = first_index;
        self.unconfirmed = None;
        self.watched_since.clear();
        self.probe = Probe::default();
        // An unapplied entry of an earlier leader may change the configuration.
        self.conf_index = first_index.unwrap_or(self.conf_index);
    }

    /// Whether it waits neither for its first entry, nor for a confirmation after a suspension.
    pub(super) fn is_ready(&self) -> bool {
        self.led_from.is_none() && self.unconfirmed.is_none()
    }

    /// Takes the number of a read round that a majority has confirmed.
    pub(super) fn note_confirmed(&mut self, round: u64) {
        // Only a round that began after the suspension proves that this member still leads.
        if self.unconfirmed.is_some_and(|from| round >= from) {
            self.unconfirmed = None;
        }
    }

    /// Queues a command of the leader itself.
    pub(super) fn propose_internal(&mut self, now: Now, operation: &Operation) {
        let proposal = internal_proposal(self.member, now, operation);
        self.pending.push_back(proposal);
    }

    /// Whether a command comes from this member or its clients.
    pub(super) fn is_local(&self, proposal: &Proposal) -> bool {
        proposal.id().member == self.member
    }

    /// Drops the commands of this member's clients up to this counter.
    pub(super) fn forget(&mut self, counter: u64) {
        self.pending.retain(|proposal| {
            let id = proposal.id();
            // Forwarded commands stay, and so do those that the leader has created (counter 0).
            id.member != self.member || id.counter == 0 || id.counter > counter
        });
    }

    /// Drops the command at the front of the queue, and returns its id.
    pub(super) fn drop_first(&mut self) -> RequestId {
        let proposal = self.pending.pop_front().expect("a command is queued");
        if !self.is_local(&proposal) {
            self.foreign_bytes = self.foreign_bytes.saturating_sub(proposal.len());
        }
        proposal.id()
    }

    /// Empties the queue.
    pub(super) fn take_pending(&mut self) -> VecDeque<Proposal> {
        self.foreign_bytes = 0;
        std::mem::take(&mut self.pending)
    }

    /// Whether an entry after `applied` may change the members.
    pub(super) fn is_change_in_flight(&self, applied: u64) -> bool {
        self.conf_index > applied
    }

    /// Whether a pending command changes the members.
    pub(super) fn is_change_queued(&self) -> bool {
        (self.pending.iter()).any(|proposal| proposal.member_change().is_some())
    }

    /// Decides about a membership change from the result of its check. If the change needs a probe,
    /// that becomes entry `index`, and the change waits for it for up to `timeout_ms`.
    pub(super) fn decide_change(
        &mut self,
        now: Now,
        result: Result<(), NotDone>,
        needs_probe: bool,
        index: u64,
        timeout_ms: u64,
    ) -> Decision {
        match (result, self.probe.deadline.take()) {
            (Err(_), Some(deadline)) if now.monotonic < deadline => {
                self.probe.deadline = Some(deadline);
                Decision::Wait
            }
            (Err(reason), _) => Decision::Refuse(reason),
            (Ok(()), None) if needs_probe => {
                let deadline = Some(Monotonic(now.monotonic.0 + timeout_ms));
                self.probe = Probe { index, deadline };
                Decision::Probe
            }
            (Ok(()), _) => Decision::Append,
        }
    }

    /// Called once per tick. A later removal must not use the probe of one that has timed out.
    pub(super) fn expire_probe(&mut self) {
        if self.probe.deadline.is_some() && !self.is_change_queued() {
            self.probe.deadline = None;
        }
    }

    /// Notes since when this member has listened to each other one. Followers do not talk to each
    /// other, and a suspended process hears nothing, so only the time as a running leader counts.
    pub(super) fn watch_members(&mut self, now: Now, members: &[MemberInfo], was_suspended: bool) {
        let is_member = |id: &u64| members.iter().any(|member| member.id == *id);
        self.watched_since.retain(|id, _| !was_suspended && is_member(id));
        for member in members {
            self.watched_since.entry(member.id).or_insert(now.monotonic);
        }
    }
}

/// A command that the leader creates itself.
pub(super) fn internal_proposal(member: u64, now: Now, operation: &Operation) -> Proposal {
    // Counter 0 marks a command that no client waits for (FORWARD-2).
    let id = RequestId { member, ..RequestId::default() };
    Proposal::requested_by(&Requester::Member, id, now.wall, operation)
}
