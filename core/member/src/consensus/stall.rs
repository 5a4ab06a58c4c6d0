//! Keeps a slow or stalled disk from delaying clients.
//!
//! A member with a slow disk applies committed entries before its own sync. A leader whose disk has
//! stalled also transfers leadership, because it can run ahead of its disk only so far.
//!
//! STALL-1: A leader does so only if a majority without it has made entries durable during the
//!     stall. One of these members takes over.
//! STALL-2: Two such transfers in a cluster are at least [`HAND_OVERS_APART`] election timeouts
//!     apart.

use quorate_planted::test_assert;
use quorate_store::command::Operation;

use super::{Consensus, Effect};
use crate::clocks::{Monotonic, Now};
use crate::progress::quorum;
use crate::raw_raft::TransferReason;

/// Minimum time between two transfers, in election timeouts.
const HAND_OVERS_APART: u64 = 10;

/// A write that takes this long, in milliseconds, shows that the disk is slow. Applying an entry
/// before the sync costs a second pass, which is not worth a shorter wait.
const SLOW_WRITE_MS: u64 = 10;
/// How long a write of half an election timeout suspends a member's priority, in milliseconds.
const UNFIT_MS: u64 = 60_000;
/// Election timeouts without a finished write after which the disk counts as hung.
const HUNG_ELECTIONS: u64 = 3;

/// Progress of this member's disk.
#[derive(Debug, Default)]
pub(super) struct Stall {
    /// Ticks since the disk last finished a write, while one is in flight. Time in which the
    /// process was suspended does not count.
    ticks: u64,
    /// Until then, this member should not become the leader.
    unfit_until: Monotonic,
    /// Since when the oldest write in flight has had the disk.
    began: Option<Monotonic>,
    /// The disk counts as slow until this time.
    slow_until: Monotonic,
    /// Entries from this index on were logged during the stall; 0 if none was.
    first: u64,
    is_reported: bool,
    /// STALL-2: the earliest time of the next transfer.
    not_before: Monotonic,
}

impl Consensus {
    /// For how long the disk has not finished a write, in milliseconds; 0 if none is in flight.
    pub fn disk_wait_ms(&self) -> u64 {
        self.stall.ticks * self.tick_ms
    }

    pub(super) fn is_disk_hung(&self) -> bool {
        self.disk_wait_ms() >= HUNG_ELECTIONS * self.election_ms
    }

    /// See [`UNFIT_MS`].
    pub(super) fn has_slow_disk(&self, now: Now) -> bool {
        now.monotonic < self.stall.unfit_until
    }

    /// The disk has finished a write.
    pub(super) fn reset_stall(&mut self, now: Now) {
        self.note_slow_write(now);
        self.stall = Stall {
            unfit_until: self.stall.unfit_until,
            slow_until: self.stall.slow_until,
            not_before: self.stall.not_before,
            ..Stall::default()
        };
    }

    fn note_slow_write(&mut self, now: Now) {
        let began = *self.stall.began.get_or_insert(now.monotonic);
        if now.monotonic.0 >= began.0 + SLOW_WRITE_MS {
            self.stall.slow_until = Monotonic(now.monotonic.0 + self.election_ms);
        }
    }

    /// Applies committed entries that this member is still writing: those that reads wait for, or
    /// all if its disk is slow (CONSENSUS-4).
    pub(super) fn apply_unsynced(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.raft.awaits_disk() {
            return;
        }
        self.note_slow_write(now);
        if self.awaits_sync || self.repair.quarantine.is_some() {
            return;
        }
        let is_slow = now.monotonic < self.stall.slow_until;
        let index = if is_slow { Some(u64::MAX) } else { self.reads.awaited_index() };
        if let Some(index) = index
            && index > self.applied
        {
            let entries = self.raft.unsynced_up_to(index);
            self.apply(entries, out);
        }
    }

    /// Delays the next transfer, after this member became leader or tried one (STALL-2).
    pub(super) fn delay_next_transfer(&mut self, now: Now) {
        let apart_ms = HAND_OVERS_APART * self.election_ms;
        self.stall.not_before = Monotonic(now.monotonic.0 + apart_ms);
    }

    /// Whether enough time has passed since the last leader transfer (STALL-2).
    pub(super) fn may_transfer(&self, now: Now) -> bool {
        now.monotonic >= self.stall.not_before
    }

    /// Called once per tick.
    pub(super) fn check_disk_stall(&mut self, now: Now, out: &mut Vec<Effect>) {
        self.stall.ticks += u64::from(self.raft.awaits_disk());
        if self.disk_wait_ms() >= self.max_silence_ms() {
            self.stall.unfit_until = Monotonic(now.monotonic.0 + UNFIT_MS);
        }
        if !self.raft.is_leader() {
            if self.is_disk_hung() && !std::mem::replace(&mut self.stall.is_reported, true) {
                out.push(Effect::DiskStalled { to: None });
            }
            return;
        }
        // At half the timeout, log a probe. After the whole timeout, see who has made it durable.
        let timeout_ticks = self.election_ms / self.tick_ms;
        if self.stall.ticks >= timeout_ticks.div_ceil(2) && self.stall.first == 0 {
            // A member that acknowledges this entry has a working disk. If the log takes no more,
            // its last entry is from the stall, too.
            self.stall.first = self.raft.last_index() + u64::from(!self.raft.is_backlogged());
            self.leadership.propose_internal(now, &Operation::Tick);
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
            test_assert!(self.may_transfer(now), "STALL-2: the last transfer is long enough ago");
            test_assert!(self.is_reachable_peer(member), "STALL-1: a connected peer takes over");
            self.delay_next_transfer(now);
            self.raft.transfer(member, TransferReason::Override);
        }
    }

    /// The member that should lead instead, if a transfer is allowed and would help (STALL-1,
    /// STALL-2).
    fn with_better_disk(&self, now: Now) -> Option<u64> {
        assert!(self.stall.first > 0, "STALL-1: an entry was logged during the stall");
        let candidates = self.successors_with(now, self.stall.first);
        // STALL-1: the candidates exclude this member, so this is a quorum without it.
        let has_quorum = candidates.len() >= quorum(self.voters().count());
        if !has_quorum || !self.may_transfer(now) {
            return None;
        }
        Some(candidates[0])
    }
}
