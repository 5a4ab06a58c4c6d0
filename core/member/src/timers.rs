//! The clocks of leases and v2 TTLs, for each store that has some, and the deadlines of jobs.
//!
//! Lease ids are those of one store, so each store has clocks of its own. It also has its own
//! rounds of expirations: a tenant with very many expired leases does not delay those of others.

use std::collections::BTreeMap;

use quorate_planted::planted;
use quorate_store::job::JobId;
use quorate_store::{ClusterTime, ReplicatedState, StoreId};

use crate::leases::LeaseClocks;

/// Time that a new leader lets no job expire, in milliseconds. No worker could renew its job during
/// the election.
const JOB_GRACE_MS: u64 = 5_000;

/// The timers of all stores. A store without leases and TTLs has no entry, and costs nothing.
#[derive(Debug, Default)]
pub(crate) struct Timers(pub(crate) BTreeMap<StoreId, StoreTimers>);

/// The timers of one store.
#[derive(Debug, Default)]
pub(crate) struct StoreTimers {
    pub(crate) leases: LeaseClocks,
    /// When the next v2 TTL expires.
    pub(crate) next_deadline: Option<ClusterTime>,
    /// Number of `Expire` commands in flight.
    pub(crate) expiring: usize,
}

impl Timers {
    pub(crate) fn of(state: &ReplicatedState, now: ClusterTime) -> Self {
        let timers = state.stores(StoreId::DEFAULT).map(|(id, store)| {
            let timers = StoreTimers {
                leases: LeaseClocks::new(&store.running_leases().collect::<Vec<_>>(), now),
                next_deadline: store.next_deadline(),
                expiring: 0,
            };
            (id, timers)
        });
        Self(timers.filter(|(_, timers)| !timers.is_idle()).collect())
    }

    /// The lease clocks of a store, if it has timers.
    pub(crate) fn leases(&self, store: StoreId) -> Option<&LeaseClocks> {
        self.0.get(&store).map(|timers| &timers.leases)
    }

    /// The timers of a store, which are created if necessary.
    pub(crate) fn entry(&mut self, store: StoreId) -> &mut StoreTimers {
        self.0.entry(store).or_default()
    }

    /// This member has begun or ceased to lead.
    pub(crate) fn change_role(&mut self, leads: bool) {
        for timers in self.0.values_mut() {
            // `Expire` commands of an earlier term may never be applied, and must not block new
            // ones.
            timers.expiring = 0;
            if leads {
                timers.leases.begin_term();
            }
        }
        self.0.retain(|_, timers| !timers.is_idle());
    }
}

impl StoreTimers {
    pub(crate) fn is_idle(&self) -> bool {
        self.leases.is_idle() && self.next_deadline.is_none() && self.expiring == 0
    }
}

/// Decides when the leader proposes the expiry of a job.
#[derive(Debug, Default)]
pub(crate) struct JobTimers {
    pub(crate) deadlines: BTreeMap<JobId, ClusterTime>,
    /// The deadlines whose expiry this leader has proposed. A renewal may be logged before it.
    proposed: BTreeMap<JobId, ClusterTime>,
    grace_end: ClusterTime,
}

impl JobTimers {
    pub(crate) fn of(state: &ReplicatedState) -> Self {
        if planted!(ForgetsJobDeadlines) {
            return Self::default();
        }
        Self { deadlines: state.job_deadlines(), ..Self::default() }
    }

    /// This member has begun to lead. Its proposals of an earlier term may be lost.
    pub(crate) fn take_over(&mut self, now: ClusterTime) {
        self.proposed.clear();
        self.grace_end = ClusterTime(now.0.saturating_add(JOB_GRACE_MS));
    }

    /// The jobs whose expiry is to be proposed now.
    pub(crate) fn take_expired(&mut self, now: ClusterTime) -> Vec<JobId> {
        self.proposed.retain(|id, _| self.deadlines.contains_key(id));
        let mut expired = Vec::new();
        for (&id, &deadline) in &self.deadlines {
            if deadline.max(self.grace_end) <= now
                && self.proposed.insert(id, deadline) != Some(deadline)
            {
                expired.push(id);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOB: JobId = JobId(7);

    fn timers(deadline: u64) -> JobTimers {
        JobTimers { deadlines: [(JOB, ClusterTime(deadline))].into(), ..JobTimers::default() }
    }

    #[test]
    fn expiry_is_proposed_once_for_each_deadline() {
        let mut timers = timers(100);
        assert_eq!(timers.take_expired(ClusterTime(99)), []);
        assert_eq!(timers.take_expired(ClusterTime(100)), [JOB]);
        assert_eq!(timers.take_expired(ClusterTime(150)), []);
        timers.deadlines.insert(JOB, ClusterTime(200));
        assert_eq!(timers.take_expired(ClusterTime(199)), []);
        assert_eq!(timers.take_expired(ClusterTime(200)), [JOB]);
    }

    #[test]
    fn new_leader_proposes_expiry_again_after_its_grace_period() {
        let mut timers = timers(100);
        assert_eq!(timers.take_expired(ClusterTime(100)), [JOB]);
        timers.take_over(ClusterTime(1_000));
        assert_eq!(timers.take_expired(ClusterTime(999 + JOB_GRACE_MS)), []);
        assert_eq!(timers.take_expired(ClusterTime(1_000 + JOB_GRACE_MS)), [JOB]);
    }
}
