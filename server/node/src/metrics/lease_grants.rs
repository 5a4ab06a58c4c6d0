//! Remembers which client has granted each lease through this member, while the lease exists.
//!
//! The log has no addresses, so only this member knows them, and only until it restarts.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::SystemTime;

use quorate_net::CONNECTION;
use quorate_proto::inspect::LeaseGrant;
use quorate_proto::time::unix_ms;
use quorate_store::Requester;

use super::origin::Origin;
use crate::mutex::Mutex;

/// Further grants are not remembered.
const MAX_GRANTS: usize = 1 << 16;
/// The memory of a grant, in a node that is about half full, in bytes.
const GRANT_BYTES: usize = 2 * size_of::<(i64, Grant)>();
/// The number of leases that one call of [`LeaseGrants::sweep`] looks up.
const SWEEP_STEP: usize = 1_024;

/// The clients that have granted leases.
#[derive(Debug, Default)]
pub struct LeaseGrants(Mutex<GrantTable>);

#[derive(Debug, Default)]
struct GrantTable {
    by_lease: BTreeMap<i64, Grant>,
    /// The lease at which the sweep continues; `None`: the first.
    next_swept: Option<i64>,
}

#[derive(Debug)]
struct Grant {
    origin: Origin,
    port: u16,
    granted_at: u64,
}

impl LeaseGrants {
    /// Notes a grant to the client that this task serves, if there is one. This member must have
    /// applied it, or the sweep would remove it.
    pub fn add(&self, lease: i64, requester: &Requester) {
        let _ = CONNECTION.try_with(|connection| {
            let origin = Origin::of(connection, requester);
            let granted_at = unix_ms(SystemTime::now());
            self.insert(lease, Grant { origin, port: connection.address.port(), granted_at });
        });
    }

    /// Forgets some of the leases that have ended. Each call continues after the previous one.
    pub(crate) fn sweep(&self, exists: impl Fn(i64) -> bool) {
        let mut table = self.0.lock();
        let first = table.next_swept.unwrap_or(i64::MIN);
        let mut leases = table.by_lease.range(first..).map(|(lease, _)| *lease);
        let step = leases.by_ref().take(SWEEP_STEP);
        let ended: Vec<_> = step.filter(|lease| !exists(*lease)).collect();
        table.next_swept = leases.next();
        for lease in ended {
            table.by_lease.remove(&lease);
        }
    }

    /// Approximate memory, in bytes. The state does not count it, because only this member has it.
    pub fn memory_bytes(&self) -> u64 {
        (self.0.lock().by_lease.len() * GRANT_BYTES) as u64
    }

    /// The grant of a lease, if this member has served it.
    pub(crate) fn get(&self, lease: i64) -> Option<LeaseGrant> {
        let table = self.0.lock();
        let Grant { origin, port, granted_at } = table.by_lease.get(&lease)?;
        let address = origin.host.map(|host| SocketAddr::new(host, *port).to_string());
        Some(LeaseGrant {
            lease,
            address: address.unwrap_or_default(),
            user: origin.user_text(),
            granted_at: *granted_at,
        })
    }

    pub(super) fn count_by_client(&self) -> BTreeMap<Origin, u64> {
        let mut counts = BTreeMap::new();
        for grant in self.0.lock().by_lease.values() {
            *counts.entry(grant.origin.clone()).or_default() += 1;
        }
        counts
    }

    fn insert(&self, lease: i64, grant: Grant) {
        let mut table = self.0.lock();
        // A client may choose the id of a lease that has ended.
        table.by_lease.remove(&lease);
        if table.by_lease.len() < MAX_GRANTS {
            table.by_lease.insert(lease, grant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_sweeps_forget_all_ended_leases_and_make_room() {
        let grants = LeaseGrants::default();
        let origin = Origin { host: None, user: None };
        let grant = || Grant { origin: origin.clone(), port: 0, granted_at: 1 };
        for lease in (-10..).take(MAX_GRANTS + 10) {
            grants.insert(lease, grant());
        }
        assert_eq!(grants.count_by_client()[&origin], MAX_GRANTS as u64);
        for _ in 0..MAX_GRANTS / SWEEP_STEP {
            grants.sweep(|lease| lease % 2 == 0);
        }
        assert_eq!(grants.count_by_client()[&origin], MAX_GRANTS as u64 / 2);
        grants.insert(i64::MAX, grant());
        assert!(grants.get(i64::MAX).is_some() && grants.get(-1).is_none());
    }
}
