//! A leader whose disk has stalled transfers leadership: its clients would otherwise wait for the
//! disk.
//!
//! STALL-1: It does so only if a majority without it has made entries durable during the stall. One
//!     of these members takes over.
//! STALL-2: Two such transfers in a cluster are at least [`HAND_OVERS_APART`] election timeouts
//! apart.

use quorate_store::command::Operation;

use super::{Consensus, Effect};
use crate::clocks::{Monotonic, Now};
use crate::progress::quorum;

/// Minimum time between two transfers, in election timeouts.
const HAND_OVERS_APART: u64 = 10;

/// Progress of a leader's disk.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// Ticks since the disk last finished a write, while one is in flight. Time in which the
    /// process was suspended does not count.
    ticks: u64,
    /// Entries from this index on were logged during the stall.
    first: u64,
    is_reported: bool,
    /// STALL-2: the earliest time of the next transfer.
    not_before: Monotonic,
}

impl Consensus {
    /// The disk has finished a write.
    pub(super) fn reset_stall(&mut self) {
        self.stall = Stall {
            not_before: self.stall.not_before,
            ..Stall::default()
        };
    }

    /// Delays the next transfer, after this member became leader or tried one (STALL-2).
    pub(super) fn delay_next_transfer(&mut self, now: Now) {
        let apart_ms = HAND_OVERS_APART * self.election_ms;
        self.stall.not_before = Monotonic(now.monotonic.0 + apart_ms);
    }

    /// Called once per tick.
    pub(super) fn check_disk_stall(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.raft.is_leader() || !self.raft.awaits_disk() {
            return self.reset_stall();
        }
        self.stall.ticks += 1;
        // At half the timeout, log a probe. After the whole timeout, see who has made it durable.
        let timeout_ticks = self.election_ms / self.tick_ms;
        if self.stall.ticks == timeout_ticks.div_ceil(2) {
            // A member that acknowledges this entry has a working disk.
            self.stall.first = self.raft.last_index() + 1;
            self.propose_own(now, &Operation::Tick);
        }
        if self.stall.ticks <= timeout_ticks {
            return;
        }
        let to = self.with_better_disk(now);
        // Report a stall once, and again when a transfer follows.
        if to.is_some() || !self.stall.is_reported {
            self.stall.is_reported = true;
            out.push(Effect::DiskStalled { to });
        }
        if let Some(member) = to {
            self.delay_next_transfer(now);
            self.raft.transfer(member);
        }
    }

    /// The member that should lead instead, if a transfer is allowed and would help (STALL-1,
    /// STALL-2).
    fn with_better_disk(&self, now: Now) -> Option<u64> {
        assert!(
            self.stall.first > 0,
            "STALL-1: an entry was logged during the stall"
        );
        let voters = self.voters().count();
        let others = self.raft.progress().into_iter();
        let candidates = others.filter(|peer| {
            let votes = self.voters().any(|id| id == peer.member);
            votes && peer.matched >= self.stall.first && self.heard_from(now, peer.member)
        });
        let candidates: Vec<_> = candidates.collect();
        let best = candidates.iter().max_by_key(|peer| peer.matched)?;
        // STALL-1: `progress` excludes this member, so this is a quorum without it.
        let may = candidates.len() >= quorum(voters) && now.monotonic >= self.stall.not_before;
        may.then_some(best.member)
    }
}
