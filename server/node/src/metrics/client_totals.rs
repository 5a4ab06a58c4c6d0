//! Joins the writes and the leases of each client.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use quorate_proto::inspect::{ClientTotal, ClientTotals};

use super::lease_grants::LeaseGrants;
use super::writers::Writers;

/// Beyond this many clients with leases, those with the fewest are left out, unless they write.
const MAX_LEASE_HOLDERS: usize = 1_024;

/// Every known writer, and the clients with the most leases.
pub(crate) fn client_totals(writers: &Writers, grants: &LeaseGrants) -> ClientTotals {
    let writes = writers.by_client();
    let leases = grants.count_by_client();
    let mut holders: Vec<_> = leases.keys().collect();
    holders.sort_by_cached_key(|origin| Reverse(leases[*origin]));
    holders.truncate(MAX_LEASE_HOLDERS);
    let origins: BTreeSet<_> = writes.keys().chain(holders).collect();
    let clients = origins.into_iter().map(|origin| {
        let counts = writes.get(origin).copied().unwrap_or_default();
        ClientTotal {
            host: origin.host_text(),
            user: origin.user_text(),
            writes: counts.total,
            recent_writes: counts.recent(),
            leases: leases.get(origin).copied().unwrap_or(0),
        }
    });
    ClientTotals { clients: clients.collect() }
}
