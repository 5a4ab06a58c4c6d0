//! Lists leases: their keys come from the store, their time from the leader, and their clients from
//! the members that have served the grants.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_api::grpc::{count, status};
use quorate_net::backpressure::long_read_turn;
use quorate_node::Pace;
use quorate_node::list::MAX_LIST_BYTES;
use quorate_proto::inspect::{
    ActivityRequest, LeaseDetails, LeaseGrant, LeasesRequest, LeasesResponse, ListedLease,
};
use quorate_proto::list::limit;
use quorate_store::auth::{self, Rights};
use quorate_store::{Lease, Refusal, Requester, Store};
use tonic::Status;

use crate::handlers::InspectApi;

const LIMIT: usize = 100;
/// The number of keys of each lease in a response.
const MAX_KEYS: usize = 3;

/// The leases that a scan has found so far.
struct LeaseList {
    max_leases: usize,
    leases: BTreeMap<i64, ListedLease>,
    /// The length of the keys in `leases`.
    key_bytes: usize,
    /// Includes the leases beyond the limits.
    count: u64,
}

impl LeaseList {
    /// Adds the readable leases of one step, from the id `first` on. Returns where to continue.
    fn scan(&mut self, store: &Store, rights: &Rights, first: i64) -> Option<i64> {
        let mut pace = Pace::default();
        for (id, lease) in store.leases().range(first..) {
            if !pace.admit(lease.keys.first().map(|key| &key[..]).unwrap_or_default()) {
                return Some(*id);
            }
            if rights.may_read_lease(lease) {
                self.add(*id, lease, rights);
            }
        }
        None
    }

    /// Adds one lease, if it exists. Leaving out an unreadable one would report it as ended.
    fn find(&mut self, store: &Store, rights: &Rights, id: i64) -> Result<(), Refusal> {
        let Some(lease) = store.leases().get(&id) else { return Ok(()) };
        if !rights.may_read_lease(lease) {
            return Err(auth::Refusal::Denied.into());
        }
        self.add(id, lease, rights);
        Ok(())
    }

    fn add(&mut self, id: i64, lease: &Lease, rights: &Rights) {
        self.count += 1;
        if self.leases.len() == self.max_leases || self.key_bytes >= MAX_LIST_BYTES {
            return;
        }
        let keys = lease.keys.iter().take(MAX_KEYS);
        let keys: Vec<_> = keys.map(|key| Bytes::from_owner(key.clone())).collect();
        self.key_bytes += keys.iter().map(Bytes::len).sum::<usize>();
        let key_count = count(lease.keys.len() as u64);
        let may_revoke = rights.may_write_lease(lease);
        self.leases.insert(id, ListedLease { lease: None, keys, key_count, may_revoke });
    }
}

impl InspectApi<'_> {
    /// Answers `Leases`.
    pub(crate) async fn leases(
        &self,
        requester: &Requester,
        request: LeasesRequest,
    ) -> Result<LeasesResponse, Status> {
        self.api.refuse_in_mirror().await?;
        self.api.linearize().await?;
        let list = self.find_leases(requester, request).await?;
        let ids: Vec<_> = list.leases.keys().copied().collect();
        let details = self.lease_details(requester, &ids).await?;
        let leases = list.leases.into_values().zip(details);
        let leases = leases.map(|(listed, details)| ListedLease { lease: Some(details), ..listed });
        Ok(LeasesResponse {
            header: self.api.latest_header(),
            leases: leases.collect(),
            count: count(list.count),
        })
    }

    async fn find_leases(
        &self,
        requester: &Requester,
        request: LeasesRequest,
    ) -> Result<LeaseList, Status> {
        let max_leases = limit(request.limit, LIMIT);
        let mut list = LeaseList { max_leases, leases: BTreeMap::new(), key_bytes: 0, count: 0 };
        if request.id != 0 {
            let step = |store: &Store, rights: &Rights| list.find(store, rights, request.id);
            self.view_with_rights(requester, step).await?.map_err(status::refused)?;
            return Ok(list);
        }
        let mut next = Some(i64::MIN);
        while let Some(first) = next {
            let step = |store: &Store, rights: &Rights| list.scan(store, rights, first);
            next = self.view_with_rights(requester, step).await?;
        }
        Ok(list)
    }

    /// Runs one step of a scan with the user's current rights, after other calls have had a turn.
    pub(crate) async fn view_with_rights<T>(
        &self,
        requester: &Requester,
        step: impl FnOnce(&Store, &Rights) -> T,
    ) -> Result<T, Status> {
        long_read_turn(self.memory).await;
        let result = self.api.view(|store| {
            let rights = store.auth().rights(requester)?;
            Ok(step(store, &rights))
        });
        result.await.map_err(status::refused)
    }

    /// Returns the details of each of `ids`.
    pub(crate) async fn lease_details(
        &self,
        requester: &Requester,
        ids: &[i64],
    ) -> Result<Vec<LeaseDetails>, Status> {
        if ids.is_empty() {
            return Ok(Vec::new());
        }
        // The times come last, because a member that hangs delays the grants.
        let grants = self.lease_grants(requester, ids).await?;
        let times = self.api.node.leases().leases_left(ids).await.map_err(status::unavailable)?;
        let details = ids.iter().zip(times).map(|(id, time)| LeaseDetails {
            id: *id,
            ttl_s: time.map_or(0, |time| time.ttl_s),
            left_ms: time.map_or(0, |time| time.left_ms),
            grant: grants.get(id).cloned(),
        });
        Ok(details.collect())
    }

    /// Asks all members who has granted these leases. Only root may see other users' clients.
    async fn lease_grants(
        &self,
        requester: &Requester,
        ids: &[i64],
    ) -> Result<BTreeMap<i64, LeaseGrant>, Status> {
        let request = ActivityRequest { leases: ids.to_vec(), ..ActivityRequest::default() };
        let members = self.api.node.activity().of_cluster(request).await.members;
        let mut grants: Vec<_> =
            members.into_iter().flat_map(|member| member.lease_grants).collect();
        // If a client has reused an id, the newest grant replaces the others in the map.
        grants.sort_by_key(|grant| grant.granted_at);
        let mut grants: BTreeMap<_, _> =
            grants.into_iter().map(|grant| (grant.lease, grant)).collect();
        if !self.view_with_rights(requester, |_, rights| rights.is_root()).await? {
            grants.retain(
                |_, grant| matches!(requester, Requester::User { name, .. } if **name == grant.user),
            );
        }
        Ok(grants)
    }
}
