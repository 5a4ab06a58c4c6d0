//! When a member without a leader stops holding requests for the next one.
//!
//! During an election, a request waits, and its client notices nothing. But a member that is cut
//! off would hold each request until it times out, and clients try another endpoint only after a
//! prompt refusal.
//!
//! LEADERLESS-1: a member refuses new requests that need a leader if, and only if, it has had none
//!     for a whole request timeout. A request that arrived when it lost the leader has failed by
//!     then.

use super::Consensus;
use crate::clocks::Now;

/// How long a request may wait for the cluster, in milliseconds. As in etcd, that is 5 s plus two
/// election timeouts.
pub fn request_timeout_ms(election_ms: u64) -> u64 {
    5_000 + 2 * election_ms
}

impl Consensus {
    /// Called after each step.
    pub(super) fn note_leaderless(&mut self, now: Now) {
        if self.raft.leader().is_some() {
            self.leaderless_since = None;
        } else {
            self.leaderless_since.get_or_insert(now.monotonic);
        }
    }

    /// See [`crate::Status::has_lost_leader`].
    pub(super) fn has_lost_leader(&self) -> bool {
        self.leaderless_ms() >= 2 * self.election_ms
    }

    /// See [`crate::Status::is_leaderless`].
    pub(super) fn is_leaderless(&self) -> bool {
        self.leaderless_ms() >= request_timeout_ms(self.election_ms)
    }

    /// For how long this member had been without a leader at the last tick, in milliseconds.
    fn leaderless_ms(&self) -> u64 {
        self.leaderless_since.map_or(0, |since| self.last_tick.saturating_sub(since.0))
    }
}
