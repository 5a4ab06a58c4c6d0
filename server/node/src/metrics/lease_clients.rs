//! Counts the leases that each client grants and revokes, so that operators can find a leak.

use std::collections::BTreeMap;

use quorate_net::CONNECTION;
use quorate_proto::inspect::LeaseClient;
use quorate_store::Requester;

use super::origin::Origin;
use crate::mutex::Mutex;

const MAX_CLIENTS: usize = 256;

/// The lease calls of the clients that have the most unrevoked leases.
#[derive(Debug, Default)]
pub struct LeaseClients(Mutex<BTreeMap<Origin, Counts>>);

#[derive(Debug, Default)]
struct Counts {
    granted: u64,
    revoked: u64,
}

impl LeaseClients {
    /// Counts a grant to the client that this task serves, if there is one.
    pub fn count_grant(&self, requester: &Requester) {
        let _ = CONNECTION.try_with(|connection| {
            connection.leases_granted.increment();
            self.update(Origin::of(connection, requester), |counts| counts.granted += 1);
        });
    }

    /// As [`Self::count_grant`], for a revocation.
    pub fn count_revocation(&self, requester: &Requester) {
        let _ = CONNECTION.try_with(|connection| {
            connection.leases_revoked.increment();
            self.update(Origin::of(connection, requester), |counts| counts.revoked += 1);
        });
    }

    pub(crate) fn list(&self) -> Vec<LeaseClient> {
        let clients = self.0.lock();
        let clients = clients.iter().map(|(origin, counts)| LeaseClient {
            host: origin.host_text(),
            user: origin.user_text(),
            granted: counts.granted,
            revoked: counts.revoked,
        });
        clients.collect()
    }

    fn update(&self, origin: Origin, change: impl FnOnce(&mut Counts)) {
        let mut clients = self.0.lock();
        if clients.len() == MAX_CLIENTS && !clients.contains_key(&origin) {
            let smallest = clients
                .iter()
                .min_by_key(|(_, counts)| counts.granted.saturating_sub(counts.revoked));
            let smallest = smallest.expect("the map is full").0.clone();
            clients.remove(&smallest);
        }
        change(clients.entry(origin).or_default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_other_clients_do_not_evict_the_one_that_leaks() {
        let clients = LeaseClients::default();
        for number in 0..1_000_u32 {
            let origin = Origin { host: Some(number.to_be_bytes().into()), user: None };
            clients.update(origin, |counts| counts.granted += if number == 0 { 50 } else { 1 });
        }
        let list = clients.list();
        assert_eq!(list.len(), MAX_CLIENTS);
        assert_eq!((&list[0].host[..], list[0].granted), ("0.0.0.0", 50));
    }
}
