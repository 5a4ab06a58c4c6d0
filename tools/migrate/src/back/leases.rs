//! Keeps the leases of etcd equal to those of the new cluster.
//!
//! None may expire in etcd: deleting its keys would take a revision that the new cluster does not
//! have.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use quorate_proto::Reason;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseRevokeRequest, MemberListRequest, MoveLeaderRequest, StatusRequest,
};
use quorate_proto::mirrorpb::Lease;

use crate::client::Client;
use crate::env::Env;
use crate::source::Source;
use crate::stop::Stop;

const RENEW_PAUSE: Duration = Duration::from_millis(300);
/// Time limit for a batch. etcd does not respond for an expired lease until it has revoked it.
const RENEW_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn grant(etcd: &Client, Lease { id, ttl }: Lease) -> Result<(), Stop> {
    match etcd.request(LeaseGrantRequest { id, ttl }, true).await {
        Err(error) if error.reason == Some(Reason::LeaseExists) => Ok(()),
        result => Ok(result.map(drop)?),
    }
}

pub(super) async fn grant_missing(source: &Source, old: &[i64], new: &[Lease]) -> Result<(), Stop> {
    let old: HashSet<&i64> = old.iter().collect();
    for lease in new.iter().filter(|lease| !old.contains(&lease.id)) {
        grant(&source.client, *lease).await?;
        source.env.watchdog.step();
    }
    Ok(())
}

/// etcd must have reached the revision of `new`: then the ended leases have no keys, and revoking
/// takes no revision.
pub(super) async fn revoke_ended(source: &Source, old: &[i64], new: &[Lease]) -> Result<(), Stop> {
    let new: HashSet<i64> = new.iter().map(|lease| lease.id).collect();
    for &id in old.iter().filter(|id| !new.contains(id)) {
        match source.client.request(LeaseRevokeRequest { id }, true).await {
            Err(error) if error.reason == Some(Reason::LeaseNotFound) => {}
            result => drop(result?),
        }
        source.env.watchdog.step();
    }
    Ok(())
}

/// Renews each lease after a third of its TTL.
pub(super) async fn keep_alive(env: &Env, etcd: &Client) -> ! {
    let mut due = HashMap::new();
    loop {
        due.retain(|_, at| *at > env.host.now());
        // The copy reports an etcd that does not respond.
        let mut ids = etcd.lease_ids().await.unwrap_or_default();
        ids.retain(|id| !due.contains_key(id));
        for ids in ids.chunks(env.limits.renewals) {
            let Some(renewed) = renew(env, etcd, ids).await else {
                break;
            };
            due.extend(renewed);
        }
        env.host.sleep(RENEW_PAUSE).await;
    }
}

/// Renews all leases. Those that have expired during the alarm cannot be renewed, but a new leader
/// restarts their TTLs.
pub(super) async fn revive(source: &Source) -> Result<(), Stop> {
    for ids in source.client.lease_ids().await?.chunks(source.env.limits.renewals) {
        if renew(&source.env, &source.client, ids).await.is_none() {
            return restart(&source.client).await;
        }
        source.env.watchdog.step();
    }
    Ok(())
}

/// Tries to restart the TTLs of all leases, and fails with a request to retry.
async fn restart(etcd: &Client) -> Result<(), Stop> {
    let action = if move_leader(etcd).await? {
        "transferred its leadership to reset their TTLs"
    } else {
        "restart its leader now to reset their TTLs"
    };
    Err(Stop::Retry(format!("leases have expired in etcd: {action}")))
}

/// Renews leases on one stream. Returns when to renew each again; `None` after a failure.
async fn renew(env: &Env, etcd: &Client, ids: &[i64]) -> Option<Vec<(i64, Duration)>> {
    let leases = env.timeout(RENEW_TIMEOUT, etcd.renew(ids)).await??;
    let ttl = |ttl_s: i64| Duration::from_secs(ttl_s.clamp(0, 3_600).unsigned_abs());
    let due = leases.iter().map(|lease| (lease.id, env.host.now() + ttl(lease.ttl) / 3));
    Some(due.collect())
}

/// Returns whether another member has become the leader.
async fn move_leader(etcd: &Client) -> Result<bool, Stop> {
    let leader = etcd.request(StatusRequest {}, true).await?.leader;
    let members = etcd.request(MemberListRequest::default(), true).await?.members;
    for member in members.iter().filter(|member| member.id != leader && !member.is_learner) {
        // Only the leader accepts the request.
        for _ in etcd.endpoints() {
            let request = MoveLeaderRequest { target_id: member.id };
            if etcd.request(request, false).await.is_ok() {
                return Ok(true);
            }
            etcd.disconnect();
        }
    }
    Ok(false)
}
