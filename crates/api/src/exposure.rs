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

use futures_util::future::join_all;
use quorate_node::Node;
use quorate_store::{MemberInfo, Store};

/// The error for a client that EXPOSURE-1 refuses while authentication is disabled.
pub(crate) const UNPROTECTED: &str = "this cluster has tenants, and its authentication is disabled, so it serves no other \
     clients from the network: select a tenant, or enable authentication at a loopback URL or with \
     --root-password-file";

/// Why the operator would be unprotected without authentication.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Exposure {
    #[error(
        "without authentication, the clients of tenants could act as the operator at {url} of \
         member {member}: have authentication enabled, or require client certificates there"
    )]
    Listener { member: String, url: String },
    #[error(
        "member {0} does not respond, so the clients of tenants might act as the operator there: \
         start it, or have authentication enabled"
    )]
    Unknown(String),
}

/// Checks that no member serves clients from the network without a certificate.
pub(crate) async fn check_listeners(node: &Node) -> Result<(), Exposure> {
    let all = |store: &Store| Vec::from_iter(store.members().values().cloned());
    let members = node.reader().view_cluster(all).await;
    // One that has never started is protected by EXPOSURE-1 when it does.
    let has_started =
        |member: &&MemberInfo| !member.name.is_empty() || member.id == node.member_id();
    let started = members.iter().filter(has_started);
    let checks = started.map(|member| check_member(node, member));
    join_all(checks).await.into_iter().collect()
}

async fn check_member(node: &Node, member: &MemberInfo) -> Result<(), Exposure> {
    let listeners = if member.id == node.member_id() {
        node.config().network_listeners.clone()
    } else {
        let status = node.inspector().status_of(member.id).await;
        let status = status.and_then(|report| report.status);
        let unknown = || Exposure::Unknown(member.name.clone());
        status.ok_or_else(unknown)?.network_listeners
    };
    let mut listeners = listeners.into_iter();
    match listeners.find(|it| !it.is_for_peers && !it.requires_certificate) {
        Some(listener) => Err(Exposure::Listener {
            member: member.name.clone(),
            url: listener.url,
        }),
        None => Ok(()),
    }
}

/// Checks that the authentication of `node`'s store may be disabled.
pub(crate) async fn check_disable(node: &Node) -> Result<(), Exposure> {
    let protects_tenants = |store: &Store| store.tenant_count() > 0 && store.auth().is_enabled();
    // If this fails, so will the change. A tenant may have been created through another member.
    let _ = node.reader().read_index().await;
    match node.reader().view(protects_tenants).await {
        true => check_listeners(node).await,
        false => Ok(()),
    }
}
