//! How the leader expires leases and v2 TTLs on time, and logs the times that the next leader
//! needs.

use quorate_planted::planted;
use quorate_store::ClusterTime;
use quorate_store::command::Operation;

use super::Consensus;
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
        let time = self.clock.at(now.monotonic);
        // Queue these before all waiting commands. If a client revokes a lease and grants a new one
        // with the same id, they would otherwise apply to the new lease (promise P5).
        let format = Operation::LeaseEnds { leases: vec![] }.format();
        // These entries must not introduce a new format: see `is_understood`.
        let is_loggable = self.format >= format;
        let max = NOTE_ENTRIES * LEASE_NOTES;
        let unlogged = self.leases.take_unlogged(time, max, is_loggable);
        if !planted!(LeaseTimesNotLogged) {
            for leases in unlogged.chunks(LEASE_NOTES).map(<[_]>::to_vec) {
                let proposal = self.own_proposal(now, &Operation::LeaseEnds { leases });
                self.pending.push_front(proposal);
            }
        }
        self.revoke_expired(now);
        if self.next_deadline.is_some_and(|deadline| deadline <= time) {
            self.propose_expire(now, 1);
        }
        // After a restart of all members, the clock continues from the last stamp in the log. An
        // idle cluster would lose all the time since its last write.
        let timed = self.next_deadline.is_some() || !self.leases.is_empty();
        if timed && time.0 >= self.last_stamp.0.saturating_add(self.stamp_apart_ms()) {
            self.propose_own(now, &Operation::Tick);
        }
    }

    /// Updates the leases and v2 TTLs from applied entries. If more has expired than the last round
    /// could remove, starts the next round without waiting for a tick (promise P5).
    pub(super) fn follow_expirations(&mut self, now: Now, notice: &Notice) {
        let time = self.clock.at(now.monotonic);
        let had_full_round = self.leases.is_round_in_flight();
        self.leases.applied(notice.index, &notice.leases, time);
        self.next_deadline = notice.next_deadline;
        self.expiring = self.expiring.saturating_sub(notice.expire_commands);
        // Nodes that were due at the entry's own time are left only if the round hit its limit.
        let has_overdue_nodes =
            notice.expire_commands > 0 && self.next_deadline.is_some_and(|due| due <= notice.time);
        if had_full_round && self.leads_at(now) {
            self.revoke_expired(now);
        }
        if has_overdue_nodes && self.leads_at(now) {
            self.propose_expire(now, EXPIRE_ROUND);
        }
    }

    fn revoke_expired(&mut self, now: Now) {
        let time = self.clock.at(now.monotonic);
        let expired = self.leases.take_expired(time, REVOCATION_ROUND);
        // In reverse, so that they end up at the front in the order of their expiration.
        for id in expired.into_iter().rev() {
            let proposal = self.own_proposal(now, &Operation::LeaseRevoke { id });
            self.pending.push_front(proposal);
        }
    }

    /// Proposes `count` `Expire` commands, unless one is in flight.
    fn propose_expire(&mut self, now: Now, count: usize) {
        if self.expiring == 0 {
            self.expiring = count;
            (0..count).for_each(|_| self.propose_own(now, &Operation::Expire));
        }
    }

    /// After a restart of all members, time continues from the last logged stamp. So a v2 TTL
    /// expires late by at most half of the time that it had left then.
    fn stamp_apart_ms(&self) -> u64 {
        let left_ms = |due: ClusterTime| due.0.saturating_sub(self.last_stamp.0);
        let half_ms = self.next_deadline.map_or(u64::MAX, |due| left_ms(due) / 2);
        half_ms.clamp(STAMP_APART_MS, STAMP_EVERY_MS)
    }

    /// Starts the lease clocks, because this member now leads. A lone voter needs no grace period:
    /// no other member led before.
    pub(super) fn take_leases_over(&mut self, time: ClusterTime) {
        let needs_grace_period = !planted!(NoGracePeriod) && !self.raft.is_lone_voter();
        // The previous leader may renew leases for two more election timeouts: see `leads_at`.
        let grace_ms = if needs_grace_period {
            2 * self.election_ms
        } else {
            0
        };
        self.leases.take_over(time, grace_ms);
    }
}
