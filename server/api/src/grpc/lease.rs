//! The Lease service.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::SystemTime;

use bytes::Bytes;
use futures_util::stream::{self, FuturesUnordered, StreamExt};
use prost::Message;
use quorate_member::LeaseRemaining;
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use quorate_proto::method::LeaseMethod;
use quorate_store::auth::Rights;
use quorate_store::{
    AlarmKind, Lease, Operation, Refusal, Reply, Requester, Store, ValueError, Values, mirror,
};
use quorate_stream::{KeepAliveLimits, KeepAliveStream, RenewalBatch};
use tonic::Status;

use super::messages::{self, Messages, Responses};
use super::unary::{decode, framed};
use super::{Api, encode, limits, status};
use quorate_auth::Caller;
use quorate_node::{MAX_RENEWALS, Unavailable};

/// The memory of a lease or a key in a response, beside the bytes of the key; also as JSON.
const LIST_ITEM_BYTES: u64 = 96;
const KEEP_ALIVE_LIMITS: KeepAliveLimits = KeepAliveLimits { leases: MAX_RENEWALS, batches: 4 };

impl Api {
    /// Executes a unary call of the Lease service.
    pub(super) async fn lease(
        &self,
        memory: &CallMemory<'_>,
        method: LeaseMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        Ok(match method {
            LeaseMethod::LeaseGrant => {
                framed(&self.grant(memory, requester, decode(message)?).await?)
            }
            LeaseMethod::LeaseRevoke => {
                framed(&self.revoke(memory, requester, decode(message)?).await?)
            }
            LeaseMethod::LeaseTimeToLive => {
                framed(&self.time_to_live(memory, requester, decode(message)?).await?)
            }
            LeaseMethod::LeaseLeases => framed(&self.leases(memory, requester).await?),
        })
    }

    pub(super) async fn grant(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        request: LeaseGrantRequest,
    ) -> Result<LeaseGrantResponse, Status> {
        let bytes = request.encoded_len();
        // The ID is chosen before proposing, so that all members apply the same one.
        let id = match request.id {
            0 => self.resources.lease_ids.next(),
            id => id,
        };
        // As in etcd, a TTL below the minimum is raised, not rejected.
        let ttl_s = request.ttl.max(self.minimum_ttl_s());
        let operation = Operation::LeaseGrant { id, ttl_s };
        let checked = operation.check(limits::commands(self.node.config()));
        checked.map_err(status::refused)?;
        match self.propose(memory, requester, bytes, operation).await? {
            (header, Reply::LeaseGranted { id, ttl_s: ttl }) => {
                self.node.metrics().lease_clients.count_grant(requester);
                self.node.metrics().lease_grants.add(id, requester);
                Ok(LeaseGrantResponse { header: Some(header), id, ttl, error: String::new() })
            }
            (_, other) => Err(status::mismatch(&other)),
        }
    }

    pub(super) async fn revoke(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        request: LeaseRevokeRequest,
    ) -> Result<LeaseRevokeResponse, Status> {
        // The alarm is checked here, not by the store: expired leases are revoked by the same
        // command, which must work while the alarm is raised.
        let alarms = self.node.reader().alarms().await;
        if alarms.iter().any(|alarm| alarm.kind == AlarmKind::Corrupt) {
            return Err(status::refused(Refusal::Corrupt));
        }
        let id = request.id;
        let bytes = request.encoded_len();
        let operation = Operation::LeaseRevoke { id };
        let (header, _) = self.propose(memory, requester, bytes, operation).await?;
        self.node.metrics().lease_clients.count_revocation(requester);
        Ok(LeaseRevokeResponse { header: Some(header) })
    }

    async fn time_to_live(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Status> {
        self.refuse_in_mirror().await?;
        let LeaseTimeToLiveRequest { id, keys } = request;
        if keys {
            // The leader knows the remaining time. This member knows the keys, but may not be up to
            // date.
            self.linearize().await?;
        }
        let left = self.node.leases().lease_left(id).await;
        let left = left.map_err(status::unavailable)?;
        // Checked last: otherwise a key attached in the meantime would be revealed.
        let permit = || {
            self.permit(requester, |store, rights| {
                let lease = if keys { store.leases().get(&id) } else { None };
                lease.is_none_or(|lease| rights.may_read_lease(lease))
            })
        };
        permit().await?;
        // As in etcd, an unknown or expired lease is not an error, but has a TTL of -1.
        let mut response = LeaseTimeToLiveResponse {
            header: self.latest_header(),
            id,
            ttl: -1,
            ..Default::default()
        };
        if let Some(LeaseRemaining { left_ms, ttl_s }) = left {
            response.ttl = encode::count(left_ms / 1_000);
            response.granted_ttl = ttl_s;
            let attached = |store: &Store, _: &dyn Values| {
                let lease = store.leases().get(&id);
                // SLICE-1: a paused command may have detached some of them.
                let is_complete = lease.is_none() || !store.is_paused();
                let keys = lease.into_iter().flat_map(|lease| &lease.keys);
                let max_bytes = self.node.reader().cost_limits().response_bytes;
                let bytes = keys.clone().map(|key| key.len() as u64).sum::<u64>();
                if bytes > max_bytes {
                    return Ok(Err(Unavailable::ResponseTooLong(max_bytes)));
                }
                let list_bytes = LIST_ITEM_BYTES * keys.clone().count() as u64;
                let memory_bytes = list_bytes + 2 * bytes + memory.conversion_bytes(bytes);
                memory.cover(memory_bytes).map_err(ValueError::NoMemory)?;
                let keys = keys.map(|key| Bytes::copy_from_slice(key));
                Ok(Ok(is_complete.then(|| (store.revision(), keys.collect()))))
            };
            let (revision, keys) = loop {
                if !keys {
                    break (self.revision(), Vec::new());
                }
                let read = self.node.reader().read(memory, attached).await.map_err(status::read)?;
                if let Some(attached) = read.map_err(status::unavailable)? {
                    break attached;
                }
                self.linearize().await?;
                // The commands after the paused one may have attached keys.
                permit().await?;
            };
            response.header = Some(self.header(revision));
            response.keys = keys;
        }
        Ok(response)
    }

    async fn leases(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
    ) -> Result<LeaseLeasesResponse, Status> {
        self.refuse_in_mirror().await?;
        // Sorting takes the member's lock, so only a user may cause it.
        self.permit(requester, |_, _| true).await?;
        let count = self.view(|store| store.leases().len()).await;
        memory.reserve(LIST_ITEM_BYTES * count as u64).await.map_err(status::no_memory)?;
        let leases = self.node.leases().leases_by_end();
        let permitted =
            self.permit_leases(requester, &leases, |rights, lease| rights.may_read_lease(lease));
        permitted.await.map_err(|(_, status)| status)?;
        Ok(LeaseLeasesResponse {
            header: self.latest_header(),
            leases: leases.into_iter().map(|id| LeaseStatus { id }).collect(),
        })
    }

    /// Renews leases at the client's requests, until the client closes its side of the stream.
    pub(super) fn keep_alives(
        &self,
        caller: Caller,
        mut requests: Messages<LeaseKeepAliveRequest>,
    ) -> Responses {
        let call = Arc::new((self.clone(), caller));
        let mut stream = KeepAliveStream::new(KEEP_ALIVE_LIMITS);
        let mut in_flight = FuturesUnordered::new();
        messages::framed(stream::poll_fn(move |context| {
            // Send finished responses before reading more, so that a slow reader is throttled.
            if let Poll::Ready(response) = stream.next_response() {
                return Poll::Ready(response);
            }
            let mut next_request = || requests.poll_next(context).map_ok(|request| request.id);
            while let Some(RenewalBatch { number, leases }) = stream.next_batch(&mut next_request) {
                let call = call.clone();
                in_flight.push(async move {
                    let (api, caller) = &*call;
                    (number, api.renew(caller, leases).await)
                });
            }
            // Batches can finish in any order. The stream puts the responses back in request order.
            while let Poll::Ready(Some((number, responses))) = in_flight.poll_next_unpin(context) {
                let responses = responses.unwrap_or_else(|status| [Err(status)].into());
                stream.finish(number, responses);
            }
            stream.next_response()
        }))
    }

    /// Renews the leases before the first one that the caller may not renew.
    async fn renew(
        &self,
        caller: &Caller,
        mut ids: Vec<i64>,
    ) -> Result<VecDeque<Result<LeaseKeepAliveResponse, Status>>, Status> {
        let mut refusal = None;
        // Batching must not be visible: the requests before a denied one still succeed.
        if let Err((position, status)) = self.permit_renewals(caller, &ids).await {
            if position == 0 {
                return Err(status);
            }
            ids.truncate(position);
            refusal = Some(Err(status));
        }
        let header = self.latest_header();
        let renewed = self.node.leases().renew(&ids).await;
        let renewed = renewed.map_err(status::unavailable)?;
        let responses = ids.into_iter().zip(renewed).map(|(id, lease)| {
            // A TTL of 0 tells the client that the lease no longer exists.
            let ttl = lease.map_or(0, |lease| lease.ttl_s);
            Ok(LeaseKeepAliveResponse { header, id, ttl })
        });
        Ok(responses.chain(refusal).collect())
    }

    /// The error has the position of the first lease that the caller may not renew.
    async fn permit_renewals(&self, caller: &Caller, ids: &[i64]) -> Result<(), (usize, Status)> {
        let from_first = |status| (0, status);
        let requester = self.requester(caller).await.map_err(from_first)?;
        self.refuse_in_mirror().await.map_err(from_first)?;
        self.permit_leases(&requester, ids, |rights, lease| rights.may_write_lease(lease)).await
    }

    /// Checks one lease at a time, because each may have very many keys. The error has the position
    /// of the first one that is denied.
    async fn permit_leases(
        &self,
        requester: &Requester,
        ids: &[i64],
        may: fn(&Rights, &Lease) -> bool,
    ) -> Result<(), (usize, Status)> {
        let is_root =
            |store: &Store| store.auth().rights(requester).is_ok_and(|rights| rights.is_root());
        if !self.node.logins().identities().is_enabled() || self.view(is_root).await {
            return Ok(());
        }
        // Even without leases, the user must exist.
        let known = self.permit(requester, |_, _| true).await;
        known.map_err(|status| (0, status))?;
        for (position, id) in ids.iter().enumerate() {
            let permitted = self.permit(requester, |store, rights| {
                store.leases().get(id).is_none_or(|lease| may(rights, lease))
            });
            permitted.await.map_err(|status| (position, status))?;
            tokio::task::coop::consume_budget().await;
        }
        Ok(())
    }

    /// Minimum TTL in seconds, so that a change of leader does not end a lease early.
    fn minimum_ttl_s(&self) -> i64 {
        // One and a half election timeouts, rounded up, as in etcd.
        let ms = self.node.config().election_timeout.as_millis() * 3 / 2;
        i64::try_from(ms.div_ceil(1_000)).unwrap_or(i64::MAX)
    }

    /// Refuses a request about leases in a mirror, where leases do not expire.
    pub async fn refuse_in_mirror(&self) -> Result<(), Status> {
        if self.view(|store| store.mirror().is_some()).await {
            return Err(status::refused(mirror::Refusal::ReadOnly.into()));
        }
        Ok(())
    }
}

/// Generates lease ids: the upper 16 bits of the member id, then a counter that starts at the
/// current time.
pub(super) struct Ids(AtomicU64);

impl Ids {
    /// Creates the ids of a member. They start at the time in 256ths of a millisecond, so that
    /// they differ from those that this member has generated before.
    pub(super) fn new(member: u64) -> Self {
        let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let ticks = (elapsed.as_micros() * 256 / 1_000) as u64;
        Self(AtomicU64::new((member & 0xffff << 48) | (ticks & 0x0000_ffff_ffff_ffff)))
    }

    /// Returns the next id, which is positive.
    fn next(&self) -> i64 {
        let id = self.0.fetch_add(1, Ordering::Relaxed) & i64::MAX as u64;
        i64::try_from(id).expect("its top bit is cleared").max(1)
    }
}
