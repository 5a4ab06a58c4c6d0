//! How the leader expires leases and v2 TTLs on time, and logs the times that the next leader
//! needs.

use quorate_planted::{planted, test_assert};
use quorate_store::ClusterTime;
use quorate_store::command::Operation;

use super::Consensus;
use super::leadership::internal_proposal;
use crate::clocks::Now;
use crate::state_machine::Notice;

/// Leases plus keys in one round of revocations. Applying a round delays heartbeats.
const REVOCATION_ROUND: usize = 20_000;
/// `Expire` commands in one round, if an earlier one left expired v2 nodes. Each removes 1,000.
const EXPIRE_ROUND: usize = 10;
/// Maximum number of leases in an entry that logs expiration times.
const LEASE_NOTES: usize = 4096;
/// Maximum number of such entries per tick.
const NOTE_ENTRIES: usize = 16;
/// While a lease or v2 TTL exists, a cluster time is logged at least this often, in milliseconds.
const STAMP_EVERY_MS: u64 = 60_000;
/// Minimum time between two such entries, in milliseconds.
const STAMP_APART_MS: u64 = 1000;

impl Consensus {
    pub(super) fn expire_leases_and_keys(&mut self, now: Now) {
        let time = self.time(now);
        self.log_lease_ends(now);
        self.revoke_expired(now);
        if self.next_deadline.is_some_and(|deadline| deadline <= time) {
            self.expire_nodes(now, 1);
        }
        // After a restart of all members, the clock continues from the last stamp in the log. An
        // idle cluster would lose all the time since its last write. With these stamps, a v2 TTL
        // expires late by at most half of the time that it had left then.
        let is_timed = self.next_deadline.is_some() || !self.leases.is_empty();
        let next_deadline = self.next_deadline.unwrap_or(ClusterTime::NEVER);
        let half_ms = next_deadline.0.saturating_sub(self.leadership.last_stamp.0) / 2;
        let apart_ms = half_ms.clamp(STAMP_APART_MS, STAMP_EVERY_MS);
        if is_timed && time.0 >= self.leadership.last_stamp.0.saturating_add(apart_ms) {
            self.leadership.propose_internal(now, &Operation::Tick);
        }
    }

    fn log_lease_ends(&mut self, now: Now) {
        let max_leases = NOTE_ENTRIES * LEASE_NOTES;
        let unlogged = self.leases.take_unlogged(self.time(now), max_leases);
        if planted!(LeaseTimesNotLogged) {
            return;
        }
        for leases in unlogged.chunks(LEASE_NOTES).map(<[_]>::to_vec) {
            self.propose_first(now, &Operation::LeaseEnds { leases });
        }
    }

    fn revoke_expired(&mut self, now: Now) {
        let expired = self.leases.take_expired(self.time(now), REVOCATION_ROUND);
        // In reverse, so that they end up at the front in the order of their expiration.
        for id in expired.into_iter().rev() {
            self.propose_first(now, &Operation::LeaseRevoke { id });
        }
    }

    /// Queues a command about leases before all waiting commands. If a client revokes a lease and
    /// grants a new one with the same id, it would otherwise apply to the new lease (promise P5).
    fn propose_first(&mut self, now: Now, operation: &Operation) {
        test_assert!(
            self.leads_at(now),
            "LEASECLOCK-3: only a confirmed leader acts on lease clocks"
        );
        self.leadership.pending.push_front(internal_proposal(self.member, now, operation));
    }

    /// Proposes `count` `Expire` commands, unless one is in flight.
    fn expire_nodes(&mut self, now: Now, count: usize) {
        test_assert!(self.leads_at(now), "FORWARD-2: only a confirmed leader expires v2 nodes");
        if self.expiring == 0 {
            self.expiring = count;
            for _ in 0..count {
                self.leadership.propose_internal(now, &Operation::Expire);
            }
        }
    }

    /// Updates the leases and v2 TTLs from applied entries. If more has expired than the last round
    /// could remove, starts the next round without waiting for a tick (promise P5).
    pub(super) fn follow_expirations(&mut self, now: Now, notice: &Notice) {
        let had_full_round = self.leases.is_round_in_flight();
        let grace_end = self.leadership.lease_grace_end;
        self.leases.applied(notice.index, &notice.leases, self.time(now), grace_end);
        self.next_deadline = notice.next_deadline;
        self.expiring = self.expiring.saturating_sub(notice.expire_commands);
        if had_full_round && self.leads_at(now) {
            self.revoke_expired(now);
        }
        // Nodes that were due at the entry's own time are left only if the round hit its limit.
        let has_overdue_nodes = notice.expire_commands > 0
            && notice.next_deadline.is_some_and(|due| due <= notice.time);
        if has_overdue_nodes && self.leads_at(now) {
            self.expire_nodes(now, EXPIRE_ROUND);
        }
    }

    /// Starts the lease clocks, because this member now leads. A lone voter needs no grace period:
    /// no other member led before.
    pub(super) fn take_leases_over(&mut self, time: ClusterTime) {
        test_assert!(
            self.raft.is_leader(),
            "LEASECLOCK-3: the grace period begins with a leadership"
        );
        let mut needs_grace_period = !self.raft.is_lone_voter();
        if planted!(NoGracePeriod) {
            needs_grace_period = false;
        }
        // The previous leader may still renew leases for a while: see `renew`.
        let grace_ms = if needs_grace_period { 2 * self.election_ms } else { 0 };
        self.leadership.lease_grace_end = ClusterTime(time.0.saturating_add(grace_ms));
        self.leases.take_over(self.leader_seen, self.leadership.lease_grace_end);
        self.leader_seen = time;
    }
}
