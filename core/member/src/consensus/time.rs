//! How the leader expires leases, v2 TTLs and jobs on time, and logs the times that the next
//! leader needs.

use std::collections::VecDeque;

use quorate_planted::planted;
use quorate_store::command::{Operation, Proposal};
use quorate_store::job::Action;
use quorate_store::tenant::Change;
use quorate_store::{ClusterTime, StoreId};

use super::Consensus;
use super::leadership::internal_proposal;
use crate::clocks::Now;
use crate::state_machine::Notice;
use crate::timers::StoreTimers;

/// Leases plus keys in one round of revocations. Applying a round delays heartbeats.
const REVOCATION_ROUND: usize = 20_000;
/// The same for a tenant, whose round delays the writes of all others.
const TENANT_REVOCATION_ROUND: usize = 256;
/// `Expire` commands in one round, if an earlier one left expired v2 nodes. Each removes 1,000.
/// A round of a tenant has one.
const EXPIRE_ROUND: usize = 10;
/// Maximum number of leases in an entry that logs expiration times.
const LEASE_NOTES: usize = 4096;
/// Maximum number of such entries per tick.
const NOTE_ENTRIES: usize = 16;
/// While a lease or v2 TTL exists, a cluster time is logged at least this often, in milliseconds.
const STAMP_EVERY_MS: u64 = 60_000;
/// Minimum time between two such entries, in milliseconds.
const STAMP_APART_MS: u64 = 1000;

/// Limits on the commands that the timers of one store propose at once.
struct Round {
    revocations: usize,
    expire_commands: usize,
    note_entries: usize,
}

impl Round {
    fn of(store: StoreId) -> Self {
        let (revocations, expire_commands, note_entries) = match store {
            StoreId::DEFAULT => (REVOCATION_ROUND, EXPIRE_ROUND, NOTE_ENTRIES),
            _ => (TENANT_REVOCATION_ROUND, 1, 1),
        };
        Self { revocations, expire_commands, note_entries }
    }
}

/// Queues the commands that the timers of one store ask for.
struct Expirations<'a> {
    member: u64,
    now: Now,
    time: ClusterTime,
    store: StoreId,
    timers: &'a mut StoreTimers,
    pending: &'a mut VecDeque<Proposal>,
}

impl Expirations<'_> {
    fn proposal(&self, operation: &Operation) -> Proposal {
        internal_proposal(self.member, self.now, self.store, operation)
    }

    fn log_lease_ends(&mut self, is_loggable: bool) {
        let entries = Round::of(self.store).note_entries;
        let leases = &mut self.timers.leases;
        let unlogged = leases.take_unlogged(self.time, entries * LEASE_NOTES, is_loggable);
        if !planted!(LeaseTimesNotLogged) {
            for leases in unlogged.chunks(LEASE_NOTES).map(<[_]>::to_vec) {
                let proposal = self.proposal(&Operation::LeaseEnds { leases });
                self.pending.push_front(proposal);
            }
        }
    }

    fn revoke_expired(&mut self) {
        let round = Round::of(self.store).revocations;
        let expired = self.timers.leases.take_expired(self.time, round);
        // In reverse, so that they end up at the front in the order of their expiration.
        for id in expired.into_iter().rev() {
            let proposal = self.proposal(&Operation::LeaseRevoke { id });
            self.pending.push_front(proposal);
        }
    }

    /// Proposes `count` `Expire` commands, unless one is in flight.
    fn expire_nodes(&mut self, count: usize) {
        if self.timers.expiring == 0 {
            self.timers.expiring = count;
            for _ in 0..count {
                let proposal = self.proposal(&Operation::Expire);
                self.pending.push_back(proposal);
            }
        }
    }
}

impl Consensus {
    pub(super) fn expire_leases_and_keys(&mut self, now: Now) {
        let (member, time) = (self.member, self.time(now));
        // These entries must not introduce a new format: see `is_understood`.
        let is_loggable = self.format >= Operation::LeaseEnds { leases: vec![] }.format();
        let (mut is_timed, mut next_deadline) = (false, ClusterTime::NEVER);
        for (&store, timers) in &mut self.timers.0 {
            let deadline = timers.next_deadline;
            is_timed |= deadline.is_some() || !timers.leases.is_empty();
            next_deadline = deadline.map_or(next_deadline, |deadline| deadline.min(next_deadline));
            let pending = &mut self.leadership.pending;
            let mut due = Expirations { member, now, time, store, timers, pending };
            // These go before all waiting commands. If a client revokes a lease and grants a new
            // one with the same id, they would otherwise apply to the new lease (promise P5).
            due.log_lease_ends(is_loggable);
            due.revoke_expired();
            if deadline.is_some_and(|deadline| deadline <= time) {
                due.expire_nodes(1);
            }
        }
        // After a restart of all members, the clock continues from the last stamp in the log. An
        // idle cluster would lose all the time since its last write. With these stamps, a v2 TTL
        // expires late by at most half of the time that it had left then.
        let half_ms = next_deadline.0.saturating_sub(self.leadership.last_stamp.0) / 2;
        let apart_ms = half_ms.clamp(STAMP_APART_MS, STAMP_EVERY_MS);
        if is_timed && time.0 >= self.leadership.last_stamp.0.saturating_add(apart_ms) {
            self.leadership.propose_internal(now, &Operation::Tick);
        }
    }

    pub(super) fn expire_jobs(&mut self, now: Now) {
        // The grace period begins when the first entry of this term is applied.
        if self.leadership.led_from.is_some() {
            return;
        }
        for id in self.job_timers.take_expired(self.time(now)) {
            let action = Action::Expire;
            self.leadership.propose_internal(now, &Operation::Tenant(Change::Job { id, action }));
        }
    }

    /// Updates the leases and v2 TTLs from applied entries. If more has expired than the last round
    /// could remove, starts the next round without waiting for a tick (promise P5).
    pub(super) fn follow_expirations(&mut self, now: Now, notice: &Notice) {
        let (member, time) = (self.member, self.time(now));
        if let Some(deadlines) = &notice.job_deadlines {
            self.job_timers.deadlines.clone_from(deadlines);
        }
        for (&store, changed) in &notice.stores {
            let is_timed = !changed.leases.is_empty() || changed.next_deadline.is_some();
            if !is_timed && self.timers.leases(store).is_none() {
                continue;
            }
            let timers = self.timers.entry(store);
            let had_full_round = timers.leases.is_round_in_flight();
            let grace_end = self.leadership.lease_grace_end;
            timers.leases.applied(notice.index, &changed.leases, time, grace_end);
            timers.next_deadline = changed.next_deadline;
            timers.expiring = timers.expiring.saturating_sub(changed.expire_commands);
            // Nodes that were due at the entry's own time are left only if the round hit its limit.
            let has_overdue_nodes = changed.expire_commands > 0
                && changed.next_deadline.is_some_and(|due| due <= notice.time);
            if changed.is_deleted || timers.is_idle() {
                self.timers.0.remove(&store);
            } else if (had_full_round || has_overdue_nodes) && self.leads_at(now) {
                let (timers, pending) = (self.timers.entry(store), &mut self.leadership.pending);
                let mut due = Expirations { member, now, time, store, timers, pending };
                if had_full_round {
                    due.revoke_expired();
                }
                if has_overdue_nodes {
                    due.expire_nodes(Round::of(store).expire_commands);
                }
            }
        }
    }

    /// Starts the lease clocks, because this member now leads. A lone voter needs no grace period:
    /// no other member led before.
    pub(super) fn take_leases_over(&mut self, time: ClusterTime) {
        let needs_grace_period = !planted!(NoGracePeriod) && !self.raft.is_lone_voter();
        // The previous leader may still renew leases for a while: see `renew`.
        let grace_ms = if needs_grace_period { 2 * self.election_ms } else { 0 };
        self.leadership.lease_grace_end = ClusterTime(time.0.saturating_add(grace_ms));
        for timers in self.timers.0.values_mut() {
            timers.leases.take_over(self.leader_seen, self.leadership.lease_grace_end);
        }
        self.leader_seen = time;
    }
}
