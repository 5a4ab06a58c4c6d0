//! Remaining time of each lease. The leader counts it down, and logs some expiration times for the
//! next leader.
//!
//! Renewals are usually not logged, so a new leader restarts the lease's full TTL. If a lease is
//! not renewed for an [`interval_ms`], its expiration time is logged, and later leaders use that.
//! So a change of leader delays the expiration by at most one interval.
//!
//! LEASECLOCK-1: A lease whose expiration time is logged, or being logged, is renewed only through
//! the log.
//! LEASECLOCK-2: While an entry that ends or renews a lease is in flight, the lease does not
//! expire.
//! LEASECLOCK-3: The previous leader may renew a lease until it steps down. So during a new
//! leader's grace period, a lease that it may know gets its TTL from the end of that period.
//! LEASECLOCK-4: A lease that was alive when the previous leader was lost lasts until the end of
//! that period, because its holder could not renew it. Only the logged time counts for that, so
//! repeated elections do not keep an abandoned lease alive.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quorate_planted::{planted, test_assert};
use quorate_store::{ClusterTime, LeaseTime};

use crate::effect::Renewal;
use crate::state_machine::LeaseEvent;

/// Longest time without a renewal before the expiration time of a lease is logged, in milliseconds.
const LONGEST_INTERVAL_MS: u64 = 5 * 60 * 1000;

/// The clocks of all leases. Only the leader's are valid.
#[derive(Debug, Default)]
pub(crate) struct LeaseClocks {
    leases: BTreeMap<i64, LeaseClock>,
    queues: Queues,
    /// Leases that are ended or renewed by an entry in flight, and the index of the last such
    /// entry. They may not be granted yet.
    in_flight: BTreeMap<i64, u64>,
    /// The same entries as (index, lease), in the order of the log.
    entries: VecDeque<(u64, i64)>,
    /// The last lease of a full round of revocations, until its revocation is applied.
    round_end: Option<i64>,
}

#[derive(Clone, Copy, Debug)]
struct LeaseClock {
    ttl_s: i64,
    ends: ClusterTime,
    /// Its expiration time according to the applied entries.
    logged: Option<ClusterTime>,
    stage: Stage,
    /// Number of its keys when its expiration time was logged: an estimate of the work to end it.
    keys: usize,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum Stage {
    /// Only this member knows when it expires.
    Unlogged,
    /// Its expiration time is logged, or being logged (LEASECLOCK-1).
    Logged,
    /// An entry in flight ends or renews it (LEASECLOCK-2).
    InFlight,
}

/// Leases by the time of their next action.
#[derive(Debug, Default)]
struct Queues {
    /// Leases whose expiration time will be logged.
    unlogged: BTreeSet<(ClusterTime, i64)>,
    /// Leases that expire.
    expiring: BTreeSet<(ClusterTime, i64)>,
}

impl Queues {
    /// The queue of a lease, and its time there.
    fn of(
        &mut self,
        lease: &LeaseClock,
    ) -> Option<(&mut BTreeSet<(ClusterTime, i64)>, ClusterTime)> {
        match lease.stage {
            Stage::Unlogged => Some((&mut self.unlogged, lease.logged_at())),
            Stage::Logged => Some((&mut self.expiring, lease.ends)),
            Stage::InFlight => None,
        }
    }
}

impl LeaseClock {
    fn logged_at(&self) -> ClusterTime {
        let rest_ms = ttl_ms(self.ttl_s) - interval_ms(self.ttl_s);
        ClusterTime(self.ends.0.saturating_sub(rest_ms))
    }

    /// Restarts its full TTL; no other member knows the new expiration time.
    fn restart(&mut self, now: ClusterTime) {
        self.ends = end_of(self.ttl_s, now);
        self.stage = Stage::Unlogged;
    }
}

impl LeaseClocks {
    /// Clocks for the leases of a state.
    pub(crate) fn new(leases: impl Iterator<Item = LeaseTime>, now: ClusterTime) -> Self {
        let mut clocks = Self::default();
        for LeaseTime { id, ttl_s, ends } in leases {
            clocks.grant(id, ttl_s, now);
            if let Some(ends) = ends {
                clocks.note(id, ends, 0);
            }
        }
        clocks
    }

    /// Changes a lease, if it exists, and updates the queues.
    fn change(&mut self, id: i64, change: impl FnOnce(&mut LeaseClock)) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        // The queues are ordered by time, so the lease leaves its queue before the time changes.
        if let Some((queue, at)) = self.queues.of(lease) {
            let was_queued = queue.remove(&(at, id));
            assert!(was_queued, "a lease is in the queue of its stage");
        }
        change(lease);
        test_assert!(
            lease.stage != Stage::Unlogged || lease.logged.is_none(),
            "LEASECLOCK-1: a logged expiration time is not ignored"
        );
        test_assert!(
            lease.stage == Stage::InFlight || !self.in_flight.contains_key(&id),
            "LEASECLOCK-2: a lease with an entry in flight is in no queue"
        );
        if let Some((queue, at)) = self.queues.of(lease) {
            queue.insert((at, id));
        }
    }

    /// Processes the lease events of applied entries up to `index`. `grace_end` is the time that
    /// was passed to [`Self::take_over`].
    pub(crate) fn applied(
        &mut self,
        index: u64,
        events: &[LeaseEvent],
        now: ClusterTime,
        grace_end: ClusterTime,
    ) {
        // Leases whose last entry in flight is among the applied ones.
        let mut decided = Vec::new();
        while let Some((at, id)) = self.entries.pop_front_if(|(at, _)| *at <= index) {
            // Even if further entries of this lease follow: a client could add them forever.
            self.round_end.take_if(|last| *last == id);
            if self.in_flight.get(&id) == Some(&at) {
                self.in_flight.remove(&id);
                decided.push(id);
            }
        }
        test_assert!(
            self.in_flight.is_empty() == self.entries.is_empty(),
            "LEASECLOCK-2: a lease is in flight only as long as its entries are"
        );
        test_assert!(
            self.queues.unlogged.len() + self.queues.expiring.len() <= self.leases.len(),
            "a lease is in at most one queue"
        );
        for event in events {
            match *event {
                LeaseEvent::Granted { id, ttl_s } => self.grant(id, ttl_s, now),
                LeaseEvent::Noted { id, ends, keys } => self.note(id, ends, keys),
                LeaseEvent::Renewed { id } => {
                    // Another entry for this lease may follow, and then LEASECLOCK-2 still applies.
                    let is_in_flight = self.in_flight.contains_key(&id);
                    self.change(id, |lease| {
                        lease.logged = None;
                        // The TTL counts from the end of a grace period (LEASECLOCK-3).
                        lease.restart(now.max(grace_end));
                        if is_in_flight {
                            lease.stage = Stage::InFlight;
                        }
                    });
                }
                LeaseEvent::Ended { id } => {
                    // This stage has no queue, so the change removes the lease from its queue.
                    self.change(id, |lease| lease.stage = Stage::InFlight);
                    self.leases.remove(&id);
                }
            }
        }
        // Refused commands cause no event: their leases can expire again.
        for id in decided {
            self.change(id, |lease| {
                if lease.stage == Stage::InFlight {
                    lease.stage = Stage::Logged;
                }
            });
        }
    }

    fn grant(&mut self, id: i64, ttl_s: i64, now: ClusterTime) {
        let lease = LeaseClock {
            ttl_s,
            ends: end_of(ttl_s, now),
            logged: None,
            // This stage has no queue. The `change` below puts the lease into its first one.
            stage: Stage::InFlight,
            keys: 0,
        };
        let replaced = self.leases.insert(id, lease);
        assert!(replaced.is_none(), "the store refuses to grant a lease twice");
        // An entry in flight may already renew or revoke the lease that is granted here.
        if !self.in_flight.contains_key(&id) {
            self.change(id, |lease| lease.stage = Stage::Unlogged);
        }
    }

    fn note(&mut self, id: i64, ends: ClusterTime, keys: usize) {
        self.change(id, |lease| {
            lease.logged = Some(ends);
            lease.keys = keys;
            // Otherwise this member logged the time itself, and may know a newer one.
            if lease.stage == Stage::Unlogged {
                lease.ends = ends;
                lease.stage = Stage::Logged;
            } else if ends == ClusterTime::NEVER {
                // MIRROR-3: also if the entry in flight is refused.
                lease.ends = ends;
            }
        });
    }

    /// This member became leader: its entries in flight from an earlier term no longer count.
    pub(crate) fn begin_term(&mut self) {
        self.in_flight.clear();
        self.entries.clear();
        self.round_end = None;
    }

    /// This member leads, and has applied all entries of earlier leaders. A lease without a logged
    /// expiration time gets its full TTL again, counted from `grace_end` (LEASECLOCK-3). The
    /// previous leader was lost at `lost_at` (LEASECLOCK-4).
    pub(crate) fn take_over(&mut self, lost_at: ClusterTime, grace_end: ClusterTime) {
        // A follower does not see renewals, so its times are stale. Rebuild them from the log.
        self.queues = Queues::default();
        for (id, lease) in &mut self.leases {
            match lease.logged {
                Some(ends) => {
                    // Its holder could not renew it during the election (LEASECLOCK-4).
                    let mut was_alive = ends > lost_at;
                    if planted!(RevokesAfterElection) {
                        was_alive = false;
                    }
                    lease.ends = if was_alive { ends.max(grace_end) } else { ends };
                    lease.stage = Stage::Logged;
                }
                None => lease.restart(grace_end),
            }
            test_assert!(
                lease.ends >= lease.logged.unwrap_or(end_of(lease.ttl_s, grace_end)),
                "LEASECALL-1, LEASECLOCK-3: a new leader shortens no lease"
            );
            test_assert!(
                lease.ends >= grace_end || lease.ends <= lost_at,
                "LEASECLOCK-4: a lease that was alive outlasts the grace period"
            );
            if self.in_flight.contains_key(id) {
                lease.stage = Stage::InFlight;
            }
            if let Some((queue, at)) = self.queues.of(lease) {
                queue.insert((at, *id));
            }
        }
    }

    /// Renews a lease, if that needs no log entry.
    pub(crate) fn renew(&mut self, id: i64, now: ClusterTime) -> Renewal {
        match self.leases.get(&id) {
            // The entry in flight decides whether the lease still exists. This renewal follows it.
            Some(lease) if lease.stage == Stage::InFlight => Renewal::ByLog,
            // It has expired, and its revocation is about to be proposed.
            Some(lease) if lease.ends <= now => Renewal::Unknown,
            // LEASECLOCK-1: the next leader would use the logged time, and end the lease too early.
            Some(lease) if lease.stage == Stage::Logged => Renewal::ByLog,
            Some(lease) => {
                let ttl_s = lease.ttl_s;
                assert_eq!(lease.logged, None, "LEASECLOCK-1");
                self.change(id, |lease| {
                    // LEASECLOCK-3: the time may include a grace period.
                    let before = lease.ends;
                    lease.restart(now);
                    lease.ends = lease.ends.max(before);
                });
                test_assert!(
                    self.leases[&id].ends >= end_of(ttl_s, now),
                    "LEASECALL-1: the leader counts the whole TTL that it reports"
                );
                Renewal::Done { ttl_s }
            }
            None => Renewal::Unknown,
        }
    }

    /// Milliseconds left, and the lease's TTL in seconds.
    pub(crate) fn left(&self, id: i64, now: ClusterTime) -> Option<(u64, i64)> {
        let lease = self.leases.get(&id)?;
        let left_ms = lease.ends.0.saturating_sub(now.0);
        // A grace period is not reported: clients expect at most the TTL.
        Some((left_ms.min(ttl_ms(lease.ttl_s)), lease.ttl_s))
    }

    /// Up to `max` leases whose expiration time is to be logged now, with that time (LEASECLOCK-1).
    pub(crate) fn take_unlogged(
        &mut self,
        now: ClusterTime,
        max: usize,
    ) -> Vec<(i64, ClusterTime)> {
        let due = self.queues.unlogged.iter();
        let due = due.take_while(|(at, _)| *at <= now).take(max);
        let due: Vec<i64> = due.map(|(_, id)| *id).collect();
        // The stage changes before the entry is proposed, so no unlogged renewal can come between.
        for id in &due {
            self.change(*id, |lease| lease.stage = Stage::Logged);
        }
        due.into_iter().map(|id| (id, self.leases[&id].ends)).collect()
    }

    /// Expired leases, whose revocation must be proposed (LEASECLOCK-2). Stops once they and their
    /// keys add up to `max`, and then returns none until these revocations are applied.
    pub(crate) fn take_expired(&mut self, now: ClusterTime, max: usize) -> Vec<i64> {
        let mut due = Vec::new();
        let mut work = 0;
        for (ends, id) in &self.queues.expiring {
            if *ends > now || self.round_end.is_some() {
                break;
            }
            due.push(*id);
            // The cost of a revocation is that of deleting its keys.
            work += 1 + self.leases[id].keys;
            self.round_end = (work >= max).then_some(*id);
        }
        for id in &due {
            assert!(!self.in_flight.contains_key(id), "LEASECLOCK-2");
            self.change(*id, |lease| lease.stage = Stage::InFlight);
        }
        due
    }

    /// Whether [`Self::take_expired`] waits for a full round of revocations.
    pub(crate) fn is_round_in_flight(&self) -> bool {
        self.round_end.is_some()
    }

    /// Notes that entry `index`, which ends or renews a lease, is in flight (LEASECLOCK-2).
    pub(crate) fn note_in_flight(&mut self, id: i64, index: u64) {
        test_assert!(
            self.entries.back().is_none_or(|(last, _)| *last <= index),
            "LEASECLOCK-2: entries in flight are in the order of the log"
        );
        self.in_flight.insert(id, index);
        self.entries.push_back((index, id));
        self.change(id, |lease| lease.stage = Stage::InFlight);
    }

    /// Whether an entry up to `index` that is not applied yet ends or renews the lease.
    pub(crate) fn is_changed_up_to(&self, id: i64, index: u64) -> bool {
        let entries = self.entries.iter().take_while(|(at, _)| *at <= index);
        // The lookup avoids the scan for almost all leases.
        self.in_flight.contains_key(&id)
            && entries.map(|(_, lease)| *lease).any(|lease| lease == id)
    }

    /// Ids, earliest expiration first.
    pub(crate) fn by_end(&self) -> Vec<i64> {
        let mut leases: Vec<_> = self.leases.iter().map(|(id, l)| (l.ends, *id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }
}

/// How long a lease may go without a renewal before its expiration time is logged: half its TTL.
/// etcd's clients renew after a third, and so never wait for the log.
fn interval_ms(ttl_s: i64) -> u64 {
    (ttl_ms(ttl_s) / 2).min(LONGEST_INTERVAL_MS)
}

fn ttl_ms(ttl_s: i64) -> u64 {
    u64::try_from(ttl_s).unwrap_or(0).saturating_mul(1000)
}

fn end_of(ttl_s: i64, now: ClusterTime) -> ClusterTime {
    ClusterTime(now.0.saturating_add(ttl_ms(ttl_s)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: i64 = 7;
    const NO_GRACE: ClusterTime = ClusterTime(0);

    /// A lease of 60 s, granted at time 0 by entry 1.
    fn granted() -> LeaseClocks {
        let mut clocks = LeaseClocks::default();
        let granted = LeaseEvent::Granted { id: ID, ttl_s: 60 };
        clocks.applied(1, &[granted], ClusterTime(0), NO_GRACE);
        clocks
    }

    // LEASECLOCK-1.
    #[test]
    fn a_lease_is_renewed_through_the_log_once_its_end_is_logged() {
        let mut clocks = granted();
        let renewed = Renewal::Done { ttl_s: 60 };
        assert_eq!(clocks.renew(ID, ClusterTime(1_000)), renewed);
        let ends = ClusterTime(61_000);
        let unnoted = clocks.take_unlogged(ClusterTime(31_000), 9);
        assert_eq!(unnoted, [(ID, ends)]);
        assert_eq!(clocks.renew(ID, ClusterTime(31_000)), Renewal::ByLog);
        let noted = LeaseEvent::Noted { id: ID, ends, keys: 0 };
        clocks.applied(2, &[noted], ClusterTime(31_000), NO_GRACE);
        assert_eq!(clocks.renew(ID, ClusterTime(31_000)), Renewal::ByLog);
        clocks.applied(3, &[LeaseEvent::Renewed { id: ID }], ClusterTime(32_000), NO_GRACE);
        assert_eq!(clocks.renew(ID, ClusterTime(33_000)), renewed);
    }

    // LEASECLOCK-3.
    #[test]
    fn no_renewal_shortens_the_grace_period() {
        let mut clocks = granted();
        let now = ClusterTime(100);
        let grace_end = ClusterTime(2_000);
        clocks.take_over(now, grace_end);
        clocks.renew(ID, now);
        assert_eq!(clocks.leases[&ID].ends, ClusterTime(62_000));
        clocks.applied(2, &[LeaseEvent::Renewed { id: ID }], now, grace_end);
        assert_eq!(clocks.leases[&ID].ends, ClusterTime(62_000));
    }

    // LEASECLOCK-2.
    #[test]
    fn a_lease_does_not_expire_while_its_renewal_is_in_flight() {
        let mut clocks = granted();
        clocks.take_unlogged(ClusterTime(30_000), 9);
        clocks.note_in_flight(ID, 5);
        let late = ClusterTime(90_000);
        assert_eq!(clocks.take_expired(late, 9), []);
        clocks.applied(4, &[], late, NO_GRACE);
        assert_eq!(clocks.take_expired(late, 9), []);
        // The renewal was refused.
        clocks.applied(5, &[], late, NO_GRACE);
        assert_eq!(clocks.take_expired(late, 9), [ID]);
    }

    #[test]
    fn committed_renewal_counts_until_it_is_applied() {
        let mut clocks = granted();
        clocks.note_in_flight(ID, 5);
        clocks.note_in_flight(ID, 7);
        assert!(!clocks.is_changed_up_to(ID, 4));
        assert!(clocks.is_changed_up_to(ID, 5));
        assert!(!clocks.is_changed_up_to(ID + 1, 5));
        clocks.applied(5, &[LeaseEvent::Renewed { id: ID }], ClusterTime(0), NO_GRACE);
        assert!(!clocks.is_changed_up_to(ID, 6));
        assert_eq!(clocks.renew(ID, ClusterTime(0)), Renewal::ByLog);
    }

    #[test]
    fn round_of_revocations_is_limited_by_keys_and_waits_for_the_previous_one() {
        let mut clocks = LeaseClocks::default();
        let ends = ClusterTime(1_000);
        for (id, keys) in [(1, 4), (2, 4), (3, 1_000), (4, 0)] {
            let events =
                [LeaseEvent::Granted { id, ttl_s: 1 }, LeaseEvent::Noted { id, ends, keys }];
            clocks.applied(1, &events, ClusterTime(0), NO_GRACE);
        }
        let mut index = 1;
        for round in [&[1, 2][..], &[3], &[4]] {
            assert_eq!(clocks.take_expired(ends, 10), round);
            for id in round.iter().copied() {
                assert_eq!(clocks.take_expired(ends, 10), []);
                index += 1;
                clocks.note_in_flight(id, index);
                clocks.applied(index, &[LeaseEvent::Ended { id }], ends, NO_GRACE);
            }
        }
    }

    #[test]
    fn repeated_revocations_by_a_client_do_not_delay_the_next_round() {
        let mut clocks = LeaseClocks::default();
        let ends = ClusterTime(1_000);
        for id in [1, 2] {
            let events =
                [LeaseEvent::Granted { id, ttl_s: 1 }, LeaseEvent::Noted { id, ends, keys: 0 }];
            clocks.applied(1, &events, ClusterTime(0), NO_GRACE);
        }
        assert_eq!(clocks.take_expired(ends, 1), [1]);
        clocks.note_in_flight(1, 2);
        clocks.note_in_flight(1, 3);
        clocks.applied(2, &[LeaseEvent::Ended { id: 1 }], ends, NO_GRACE);
        assert_eq!(clocks.take_expired(ends, 1), [2]);
    }
}
