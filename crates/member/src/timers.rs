//! The clocks of leases and v2 TTLs, for each store that has some.
//!
//! Lease ids are those of one store, so each store has clocks of its own. It also has its own
//! rounds of expirations: a tenant with very many expired leases does not delay those of others.

use std::collections::BTreeMap;

use quorate_store::{ClusterTime, Store, StoreId};

use crate::leases::LeaseClocks;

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
    /// The timers of a default store and of its tenants.
    pub(crate) fn of(default: &Store, now: ClusterTime) -> Self {
        let timers = default.stores(StoreId::DEFAULT).map(|(id, store)| {
            let timers = StoreTimers {
                leases: LeaseClocks::new(&Vec::from_iter(store.running_leases()), now),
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
