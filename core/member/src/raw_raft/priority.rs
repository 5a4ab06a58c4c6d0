//! What members tell each other about their priorities, and about transfers of leadership.
//!
//! Both travel in `reject_hint`, which the library uses only in the response to an append. A
//! pre-vote request and a heartbeat response have the sender's priority, so the receiver always
//! ranks by the current one. The order to take over has the reason, and the new leader repeats it
//! in its vote requests. So all voters know it, whichever of them leads later.
//!
//! PRIORITY-1: after an [`Override`](TransferReason::Override), priorities cause no transfer for
//!     [`OVERRIDE_MS`], except from a member with priority 0 that it has not chosen.
//! PRIORITY-2: they cause at most one transfer to each member in [`REPEAT_MS`].

use std::collections::BTreeMap;

use quorate_planted::planted;
use raft::eraftpb::{Message, MessageType};

use crate::clocks::Monotonic;

const OVERRIDE_MS: u64 = 600_000;
const REPEAT_MS: u64 = 60_000;

/// Why a leader transfers leadership.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub(crate) enum TransferReason {
    /// An operator has asked for it, or the leader is too slow.
    Override = 2,
    /// The other member has a higher priority.
    Priority = 1,
    /// The leader stops, or loses its vote.
    #[default]
    Departure = 0,
}

/// A priority of `None` ranks below 0: that member stops, lags, or has a slow disk.
#[derive(Debug, Default)]
pub(crate) struct Priorities {
    pub(crate) local: Option<u32>,
    pub(super) peers: BTreeMap<u64, Option<u32>>,
    last_reason: TransferReason,
    /// PRIORITY-1: the end of the pause, and the member that was chosen.
    pause: (Monotonic, u64),
    /// PRIORITY-2: the earliest time of the next transfer to each member.
    not_before: BTreeMap<u64, Monotonic>,
}

impl Priorities {
    /// The priority that a peer has last sent on its current connection.
    pub(crate) fn of(&self, peer: u64) -> Option<u32> {
        self.peers.get(&peer).copied().flatten()
    }

    pub(crate) fn may_transfer(&self, now: Monotonic, from: u64, to: u64) -> bool {
        let (end, chosen) = self.pause;
        // An override pauses transfers, except from a member that must not lead (PRIORITY-1).
        let must_yield = self.local == Some(0) && from != chosen;
        let mut is_paused = now < end && !must_yield;
        if planted!(PriorityUndoesTransfer) {
            is_paused = false;
        }
        // Leadership must not follow a member that keeps crashing (PRIORITY-2).
        let mut is_too_soon = self.not_before.get(&to).is_some_and(|time| now < *time);
        if planted!(FollowsCrashLoop) {
            is_too_soon = false;
        }
        !is_paused && !is_too_soon
    }

    pub(super) fn note_transfer(&mut self, now: Monotonic, to: u64, reason: TransferReason) {
        self.last_reason = reason;
        self.not_before.retain(|_, time| now < *time);
        match reason {
            TransferReason::Override => self.pause = (Monotonic(now.0 + OVERRIDE_MS), to),
            TransferReason::Priority => {
                _ = self.not_before.insert(to, Monotonic(now.0 + REPEAT_MS))
            }
            TransferReason::Departure => {}
        }
    }

    pub(super) fn add_to(&self, message: &mut Message) {
        if has_priority(message) {
            message.reject_hint = self.local.map_or(1, |priority| u64::from(priority) + 2);
        } else if new_leader(message).is_some() {
            message.reject_hint = self.last_reason as u64;
        }
    }

    pub(super) fn read(&mut self, now: Monotonic, message: &Message) {
        if has_priority(message) {
            let priority = match message.reject_hint {
                // The default, for a version that has no priorities.
                0 => Some(1),
                hint => hint.checked_sub(2).and_then(|priority| priority.try_into().ok()),
            };
            self.peers.insert(message.from, priority);
        } else if let Some(to) = new_leader(message) {
            let reason = match message.reject_hint {
                1 => TransferReason::Priority,
                2 => TransferReason::Override,
                _ => TransferReason::Departure,
            };
            self.note_transfer(now, to, reason);
        }
    }
}

fn has_priority(message: &Message) -> bool {
    let kinds = [MessageType::MsgRequestPreVote, MessageType::MsgHeartbeatResponse];
    kinds.contains(&message.get_msg_type())
}

/// The member that is to lead, if the message is part of a transfer.
fn new_leader(message: &Message) -> Option<u64> {
    match message.get_msg_type() {
        MessageType::MsgTimeoutNow => Some(message.to),
        MessageType::MsgRequestVote if message.context == raft::CAMPAIGN_TRANSFER => {
            Some(message.from)
        }
        _ => None,
    }
}
