//! How a replica notices that it receives no more changes, so that its watchers can move on.
//!
//! Heartbeats do not show that. They still arrive if the replica cannot send, or if its disk hangs,
//! although the leader then stops its appends. And their commit index is never beyond what the
//! replica has acknowledged. So a replica that has had nothing to apply for a while asks for the
//! read index, which tells an idle cluster from a stalled replica.
//!
//! REPLICA-1: a replica is stalled if, for [`STALLED_ELECTIONS`] election timeouts, it has neither
//!     had an entry to apply nor learned that it has all of them.

use quorate_planted::planted;
use quorate_store::Role;

use super::Consensus;

const STALLED_ELECTIONS: u64 = 4;

/// Progress of a replica.
#[derive(Debug, Default)]
pub(super) struct Lag {
    /// The last entry that was passed on to be applied, at the previous tick. The applied index
    /// would stand still during a large deletion.
    delivered: u64,
    /// Ticks without progress. Time in which the process was suspended does not count.
    ticks: u64,
}

impl Consensus {
    /// Called once per tick.
    pub(super) fn check_lag(&mut self) {
        let mut members = self.members.iter();
        if !members.any(|member| member.id == self.member && member.role == Role::Replica) {
            self.lag = Lag::default();
            return;
        }
        // It never campaigns, but its clients must learn that it is cut off.
        self.raft.forget_silent_leader();
        let delivered = self.raft.delivered();
        let has_advanced = std::mem::replace(&mut self.lag.delivered, delivered) != delivered;
        let is_current = (self.reads.newest_index.take()).is_some_and(|index| index <= delivered)
            || planted!(ReplicaTrustsHeartbeats) && self.raft.leader().is_some();
        self.lag.ticks = match has_advanced || is_current {
            true => 0,
            false => self.lag.ticks + 1,
        };
        self.reads.is_probe_due = self.lag.ticks * self.tick_ms >= self.election_ms;
    }

    /// REPLICA-1.
    pub(super) fn is_stalled(&self) -> bool {
        self.lag.ticks * self.tick_ms >= STALLED_ELECTIONS * self.election_ms
    }
}
