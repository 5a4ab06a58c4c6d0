//! Keeps the leases of etcd equal to those of the new cluster.
//!
//! None may expire in etcd: deleting its keys would take a revision that the new cluster does not have.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::time::{Duration, Instant};

use futures_util::stream;
use quorate_client::client::{Client, RequestError};
use quorate_proto::etcdserverpb::lease_client::LeaseClient;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    MemberListRequest, MoveLeaderRequest, StatusRequest,
};
use quorate_proto::mirrorpb::Lease;
use tokio::time::{sleep, timeout};

use super::super::Stop;
use super::super::source::Source;

pub(super) const NOT_FOUND: &str = "etcdserver: requested lease not found";
const EXISTS: &str = "etcdserver: lease already exists";
const RENEW_PAUSE: Duration = Duration::from_millis(300);
/// Time limit for a batch. etcd does not respond for an expired lease until it has revoked it.
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn list(etcd: &Client) -> Result<Vec<i64>, Stop> {
    let response = etcd.request(LeaseLeasesRequest {}, true).await?;
    Ok(response.leases.iter().map(|lease| lease.id).collect())
}

pub(super) async fn grant(etcd: &Client, Lease { id, ttl }: Lease) -> Result<(), Stop> {
    match etcd.request(LeaseGrantRequest { id, ttl }, true).await {
        Err(RequestError::Status(status)) if status.message() == EXISTS => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

pub(super) async fn grant_missing(source: &Source, old: &[i64], new: &[Lease]) -> Result<(), Stop> {
    let old: HashSet<&i64> = old.iter().collect();
    for lease in new.iter().filter(|lease| !old.contains(&lease.id)) {
        grant(&source.client, *lease).await?;
        source.watchdog.step();
    }
    Ok(())
}

/// etcd must have reached the revision of `new`: then the ended leases have no keys, and revoking takes no revision.
pub(super) async fn revoke_ended(source: &Source, old: &[i64], new: &[Lease]) -> Result<(), Stop> {
    let new: HashSet<i64> = new.iter().map(|lease| lease.id).collect();
    for &id in old.iter().filter(|id| !new.contains(id)) {
        match source.client.request(LeaseRevokeRequest { id }, true).await {
            Err(RequestError::Status(status)) if status.message() == NOT_FOUND => {}
            result => drop(result?),
        }
        source.watchdog.step();
    }
    Ok(())
}

/// Renews each lease after a third of its TTL.
pub(super) async fn keep_alive(etcd: &Client, batch_size: usize) -> Infallible {
    let mut due = HashMap::new();
    loop {
        due.retain(|_, at| *at > Instant::now());
        // The copy reports an etcd that does not respond.
        let mut ids = list(etcd).await.unwrap_or_default();
        ids.retain(|id| !due.contains_key(id));
        for ids in ids.chunks(batch_size) {
            let Some(renewed) = renew(etcd, ids).await else {
                break;
            };
            due.extend(renewed);
        }
        sleep(RENEW_PAUSE).await;
    }
}

/// Renews all leases. Those that have expired during the alarm cannot be renewed, but a new leader restarts their TTLs.
pub(super) async fn revive(source: &Source) -> Result<(), Stop> {
    for ids in list(&source.client).await?.chunks(source.limits.renewals) {
        if renew(&source.client, ids).await.is_none() {
            return restart(&source.client).await;
        }
        source.watchdog.step();
    }
    Ok(())
}

/// Tries to restart the TTLs of all leases, and fails with a request to retry.
async fn restart(etcd: &Client) -> Result<(), Stop> {
    let action = match move_leader(etcd).await? {
        true => "transferred its leadership, which restarts them",
        false => "restart its leader now, which restarts them",
    };
    Err(Stop::Retry(format!(
        "leases of etcd have expired: {action}"
    )))
}

/// Renews leases on one stream. Returns when to renew each again; `None` after a failure.
async fn renew(etcd: &Client, ids: &[i64]) -> Option<Vec<(i64, Instant)>> {
    let mut due = Vec::new();
    let rpc = async |connection| {
        let requests = Vec::from_iter(ids.iter().map(|&id| LeaseKeepAliveRequest { id }));
        LeaseClient::new(connection)
            .lease_keep_alive(stream::iter(requests))
            .await
    };
    let batch = async {
        let mut responses = etcd.call(rpc, true).await.ok()?;
        for _ in ids {
            let lease = responses.message().await.ok()??;
            let ttl = Duration::from_secs(lease.ttl.clamp(0, 3_600).unsigned_abs());
            due.push((lease.id, Instant::now() + ttl / 3));
        }
        Some(())
    };
    timeout(RENEW_TIMEOUT, batch).await.ok()??;
    Some(due)
}

/// Returns whether another member has become the leader.
async fn move_leader(etcd: &Client) -> Result<bool, Stop> {
    let leader = etcd.request(StatusRequest {}, true).await?.leader;
    let members = etcd
        .request(MemberListRequest::default(), true)
        .await?
        .members;
    for member in members
        .iter()
        .filter(|member| member.id != leader && !member.is_learner)
    {
        // Only the leader accepts the request.
        for _ in &etcd.settings.endpoints {
            let request = MoveLeaderRequest {
                target_id: member.id,
            };
            if etcd.request(request, false).await.is_ok() {
                return Ok(true);
            }
            etcd.disconnect();
        }
    }
    Ok(false)
}
