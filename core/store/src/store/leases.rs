//! Leases in the store.

use alloc::collections::BTreeSet;

use super::Store;
use crate::quota::LEASE_BYTES;
use crate::{ClusterTime, Lease, LeaseTime};

impl Store {
    /// The leases without their keys, by id.
    pub fn lease_times(&self) -> impl Iterator<Item = LeaseTime> {
        self.lease_times.iter()
    }

    /// The leases whose time runs: see [`Self::is_time_running`].
    pub fn running_leases(&self) -> impl Iterator<Item = LeaseTime> {
        let count = if self.is_time_running() { self.leases.len() } else { 0 };
        self.lease_times().take(count)
    }

    /// Adds a lease. Returns false if the id is taken.
    pub(crate) fn add_lease(&mut self, time: LeaseTime) -> bool {
        let LeaseTime { id, ttl_s, ends } = time;
        if self.leases.contains_key(&id) {
            return false;
        }
        let keys = BTreeSet::new();
        self.leases.insert(id, Lease { ttl_s, ends, keys });
        self.lease_times.insert(time);
        self.live_bytes += LEASE_BYTES;
        self.digest = self.digest.wrapping_add(time.digest());
        true
    }

    pub(crate) fn take_lease(&mut self, id: i64) -> Option<Lease> {
        let lease = self.leases.remove(&id)?;
        self.lease_times.remove(id);
        self.subtract_bytes(LEASE_BYTES);
        let ttl_s = lease.ttl_s;
        let ends = lease.ends;
        let digest = LeaseTime { id, ttl_s, ends }.digest();
        self.digest = self.digest.wrapping_sub(digest);
        Some(lease)
    }

    /// Sets or clears the logged end of a lease. Returns its time to live; `None` if it does not
    /// exist.
    pub(crate) fn set_lease_end(&mut self, id: i64, ends: Option<ClusterTime>) -> Option<i64> {
        let lease = self.leases.get_mut(&id)?;
        let ttl_s = lease.ttl_s;
        let before = core::mem::replace(&mut lease.ends, ends);
        self.lease_times.insert(LeaseTime { id, ttl_s, ends });
        // The end is part of the lease's digest.
        let digest = |ends| LeaseTime { id, ttl_s, ends }.digest();
        self.digest = self.digest.wrapping_sub(digest(before));
        self.digest = self.digest.wrapping_add(digest(ends));
        Some(ttl_s)
    }
}
