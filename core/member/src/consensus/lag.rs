//! How a member notices that it receives no more changes, so that its watchers can move on.
//!
//! Heartbeats do not show that. They still arrive if the replica cannot send, or if its disk hangs,
//! although the leader then stops its appends. And their commit index is never beyond what the
//! replica has acknowledged. So a replica that has had nothing to apply for a while asks for the
//! read index, which tells an idle cluster from a stalled replica. A voter uses the index at which
//! the leader compares the states.
//!
//! REPLICA-1: a replica is stalled if, for [`STALLED_ELECTIONS`] election timeouts, it has neither
//!     had an entry to apply nor learned that it has all of them.
//! LAG-1: a voter or learner is stalled if it has a leader, and has been behind it for as long
//!     without any progress, or if its disk has stalled and it can apply nothing more without a
//!     sync.
//! LAG-2: so is a member of a cluster whose paused command makes no progress for as long, because a
//!     value cannot be read. If it leads, it transfers leadership. Each loaded value is progress.
//! LAG-3: a leader also transfers leadership if it has waited as long for entries that it reads
//!     from its log for a follower.
//! LAG-4: a member is stalled at once if it has no state, or is receiving one. It applies nothing
//!     until the transfer has ended, however long that takes.

use quorate_planted::{planted, test_assert};
use quorate_store::Role;

use super::Consensus;
use crate::clocks::Now;
use crate::raw_raft::TransferReason;

const STALLED_ELECTIONS: u64 = 4;
/// Clients are better off waiting this long for a sync, also with a shorter election timeout.
const MIN_DISK_STALL_MS: u64 = 1_000;

/// Progress of a follower.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The last entry that was passed on to be applied, at the previous tick. The applied index
    /// would not advance during a large deletion.
    delivered: u64,
    /// Ticks without progress. Time in which the process was suspended does not count.
    ticks: u64,
    /// Ticks for which a paused command has made no progress.
    paused_ticks: u64,
    /// Ticks since a read of the log has ended, while one is in flight.
    fetch_ticks: u64,
    /// Another member's state is being received or installed.
    is_receiving: bool,
}

impl Lag {
    /// The state machine has made progress.
    pub(super) fn note_applied(&mut self) {
        self.paused_ticks = 0;
    }

    /// A read of the log has ended.
    pub(super) fn note_fetched(&mut self) {
        self.fetch_ticks = 0;
    }
}

impl Consensus {
    /// For how long no read of the log has ended, in milliseconds; 0 if none is in flight.
    pub fn fetch_wait_ms(&self) -> u64 {
        self.lag.fetch_ticks * self.tick_ms
    }

    /// Called once per tick.
    pub(super) fn check_lag(&mut self, now: Now) {
        // The clients of a lone member have nowhere else to go.
        let is_waiting = self.raft.is_paused && self.members.len() > 1;
        self.lag.paused_ticks = if is_waiting { self.lag.paused_ticks + 1 } else { 0 };
        self.lag.fetch_ticks = if self.raft.is_fetching() { self.lag.fetch_ticks + 1 } else { 0 };
        let is_fetch_hung = self.fetch_wait_ms() >= STALLED_ELECTIONS * self.election_ms;
        if (self.is_stalled() || is_fetch_hung)
            && self.may_transfer(now)
            && let Some(member) = self.successors(now).first()
        {
            self.delay_next_transfer(now);
            self.raft.transfer(*member, TransferReason::Override);
        }
        let role = self.role();
        let delivered = self.raft.delivered();
        test_assert!(delivered >= self.lag.delivered, "REPLICA-1, LAG-1: any change is progress");
        let is_current = match role {
            Some(Role::Replica) => {
                // It never campaigns, but its clients must learn that it is cut off.
                self.raft.forget_silent_leader();
                let read_index = self.reads.newest_index.take();
                let mut has_all_entries = read_index.is_some_and(|index| index <= delivered);
                if planted!(ReplicaTrustsHeartbeats) && self.raft.leader().is_some() {
                    has_all_entries = true;
                }
                has_all_entries
            }
            Some(Role::Voter | Role::Learner) => {
                !self.raft.has_other_leader()
                    || !self.repair.agreement.is_behind()
                    || self.raft.is_paused
            }
            Some(Role::Joining) | None => true,
        };
        let has_advanced = std::mem::replace(&mut self.lag.delivered, delivered) != delivered;
        self.lag.ticks += 1;
        if has_advanced || is_current {
            self.lag.ticks = 0;
        }
        self.reads.is_probe_due =
            role == Some(Role::Replica) && self.lag.ticks * self.tick_ms >= self.election_ms;
    }

    pub(crate) fn note_receiving(&mut self, is_receiving: bool) {
        self.lag.is_receiving = is_receiving;
    }

    /// See [`crate::Status::needs_state`].
    pub(super) fn needs_state(&self) -> bool {
        // A leader drops a state that it has begun to receive.
        self.members.is_empty() || self.lag.is_receiving && !self.raft.is_leader()
    }

    /// Whether this member has stopped applying the cluster's changes (REPLICA-1, LAG-1, LAG-2,
    /// LAG-4).
    pub(super) fn is_stalled(&self) -> bool {
        if self.needs_state() {
            return true;
        }
        let is_disk_stalled = self.disk_wait_ms() >= self.election_ms.max(MIN_DISK_STALL_MS);
        if is_disk_stalled && self.needs_sync() && self.raft.has_other_leader() {
            return true;
        }
        let idle_ms = self.lag.ticks.max(self.lag.paused_ticks) * self.tick_ms;
        idle_ms >= STALLED_ELECTIONS * self.election_ms
    }

    /// Whether this follower must finish a write before it can apply further entries.
    fn needs_sync(&self) -> bool {
        // The log takes no more entries (RAFT-5).
        self.raft.is_backlogged()
            // Its responses wait (RAFT-3), so a new leader sends it nothing.
            || !self.raft.is_term_durable()
            // A checkpoint is due, or the next entry changes the members (CONSENSUS-4).
            || self.awaits_sync
            || self.raft.delivered() < self.raft.committed()
    }
}
