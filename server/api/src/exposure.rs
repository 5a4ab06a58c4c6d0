//! Keeps the clients of tenants from acting as the operator.
//!
//! Every client can connect without a selector, and then reaches the default store. While its
//! authentication is disabled, every client of that store is root.
//!
//! EXPOSURE-1: while tenants exist, the default store serves no client that has no user and no
//!     certificate, unless its listener is local.
//!
//! The admission of requests enforces that. The checks here refuse the changes after which it would
//! lock the operator out: creating the first tenant, and disabling authentication.
//!
//! A peer receives the data of all stores, and no login protects its port. So no tenant is created
//! while a member is known to accept peers from the network without a certificate or a join secret.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_node::Node;
use quorate_proto::inspect::Listener;
use quorate_store::{MemberInfo, ReplicatedState};

/// The error for a client that EXPOSURE-1 refuses while authentication is disabled.
pub(crate) const UNPROTECTED: &str = "this cluster has tenants but authentication is disabled, \
    so only tenant clients can connect over the network: select a tenant, or enable \
    authentication through a loopback URL or with --root-password-file";

/// How long a passed check also holds for further tenants. The status of a member takes time in
/// proportion to the number of tenants, and up to a second if the member hangs.
const CHECK_LIFETIME: Duration = Duration::from_secs(5);

/// When [`check_create`] last asked the members, and passed.
#[derive(Default)]
pub(crate) struct LastCheck(Mutex<Option<Instant>>);

impl LastCheck {
    fn is_recent(&self) -> bool {
        let time = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        time.is_some_and(|time| time.elapsed() < CHECK_LIFETIME)
    }

    fn renew(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }
}

/// Why the clients of tenants could reach the data of others.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Exposure {
    #[error(
        "without authentication, tenant clients could act as the operator at {url} on member \
         {member}: run with authentication enabled, or require client certificates on that URL"
    )]
    Listener { member: String, url: String },
    #[error(
        "anyone who can reach {url} on member {member} can act as a peer and read every tenant's \
         data: use https peer URLs with --join-secret-file or --peer-trusted-ca-file"
    )]
    PeerListener { member: String, url: String },
    #[error(
        "member {0} is not responding, and its ports might be open to tenant clients: start, \
         upgrade, or remove the member"
    )]
    Unknown(String),
}

/// Checks that a tenant may be created. The caller has applied all committed changes.
pub(crate) async fn check_create(node: &Node, last_check: &LastCheck) -> Result<(), Exposure> {
    let facts = |state: &ReplicatedState| {
        let is_first = state.tenant_count() == 0;
        let has_auth = state.default_store().auth().is_enabled();
        (has_auth, is_first, state.has_had_tenants())
    };
    let (has_auth, is_first, has_had_tenants) = node.view_cluster(facts).await;
    if !is_first && last_check.is_recent() {
        return Ok(());
    }
    for (member, listeners) in open_listeners(node).await {
        let listeners = match listeners {
            Some(listeners) => listeners,
            None if !has_had_tenants => return Err(Exposure::Unknown(member)),
            // A restore must work while a member is down, also that of the only tenant.
            None => continue,
        };
        for Listener { url, is_for_peers, .. } in listeners {
            if is_for_peers {
                return Err(Exposure::PeerListener { member, url });
            }
            // After the first tenant, EXPOSURE-1 protects the client ports.
            if is_first && !has_auth {
                return Err(Exposure::Listener { member, url });
            }
        }
    }
    if !is_first {
        last_check.renew();
    }
    Ok(())
}

/// Checks that no member serves clients from the network without a certificate.
async fn check_client_listeners(node: &Node) -> Result<(), Exposure> {
    for (member, listeners) in open_listeners(node).await {
        let Some(listeners) = listeners else {
            return Err(Exposure::Unknown(member));
        };
        let mut listeners = listeners.into_iter();
        if let Some(Listener { url, .. }) = listeners.find(|listener| !listener.is_for_peers) {
            return Err(Exposure::Listener { member, url });
        }
    }
    Ok(())
}

/// The name of each member, and its listeners on the network that require no certificate; `None` if
/// the member does not respond.
async fn open_listeners(node: &Node) -> Vec<(String, Option<Vec<Listener>>)> {
    let members = node.member_list().await;
    // One that has never started has no listeners yet.
    let has_started =
        |member: &MemberInfo| !member.name.is_empty() || member.id == node.member_id();
    // Ask the members concurrently, so that their timeouts do not add up.
    let reports = members.into_iter().filter(has_started).map(|member| async move {
        let mut listeners = if member.id == node.member_id() {
            Some(node.config().network_listeners.clone())
        } else {
            let report = node.inspector().status_of(member.id).await;
            let status = report.and_then(|report| report.status);
            status.map(|status| status.network_listeners)
        };
        if let Some(listeners) = &mut listeners {
            listeners.retain(|listener| !listener.requires_certificate);
        }
        (member.name, listeners)
    });
    join_all(reports).await
}

/// Checks that the authentication of a store may be disabled. A tenant, which has no `cluster`,
/// may always do that.
pub(crate) async fn check_disable(cluster: Option<&Node>) -> Result<(), Exposure> {
    let Some(node) = cluster else {
        return Ok(());
    };
    let protects_tenants = |state: &ReplicatedState| {
        state.tenant_count() > 0 && state.default_store().auth().is_enabled()
    };
    // If this fails, so will the change. A tenant may have been created through another member.
    let _ = node.reader().read_index().await;
    if node.view_cluster(protects_tenants).await {
        check_client_listeners(node).await?;
    }
    Ok(())
}
