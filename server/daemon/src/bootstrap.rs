//! Determines the cluster and the member id of a member without data.
//!
//! [`evaluate`] reads the settings, and asks the other members, a discovery service or the DNS. If
//! the data directory already has a member, these settings are ignored, as in etcd, but `data`
//! finds data that cannot be meant.
//!
//! Its only side effects are that it registers this member with a discovery service, or asks a full
//! cluster to add it as a learner. Every request has a timeout, but the wait for other members to
//! register or start has none.
//!
//! BOOT-1: the members of a plan have different ids and URLs, and this member is one of them.
//!
//! Source: docs/spec/v2-api.md §3.1, §4; docs/spec/v3-api.md §2.11, §3.

mod address;
pub(crate) mod client;
mod data;
mod discovery;
mod error;
mod learner;
mod peers;
mod rules;
mod srv;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use client::Client;
use discovery::{Keys, Tree};
use quorate_member::handshake::OtherProtocol;
use quorate_member::startup::PeerReport;
use quorate_net::system_resolver;
use quorate_net::tls::Tls;
use quorate_node::Plan;
use quorate_store::MemberInfo;
use rules::{flags_of, local_member};

use crate::config::{ClusterState, Config, InitialCluster, PeerUrls};

pub use data::{check_alone, check_first_settings};
pub use discovery::DiscoveryError;
pub use error::BootError;

/// Plans a member without data, for a server that cannot wait for data that is elsewhere.
///
/// # Errors
/// [`BootError`].
pub async fn plan(config: &Config, is_retry: bool, tls: &Arc<Tls>) -> Result<Plan, BootError> {
    let plan = evaluate(config, is_retry, tls).await?;
    let reports = if plan.joining { Vec::new() } else { ask(tls, &plan).await? };
    Ok(plan.reconcile(&reports)?)
}

/// Asks the other members of a new cluster what they have. Takes up to a second.
pub(crate) async fn ask(tls: &Arc<Tls>, plan: &Plan) -> Result<Vec<PeerReport>, BootError> {
    peers::ask(&Client(tls.clone()), plan).await
}

/// Fails if one of these members of a cluster runs an incompatible build. Takes up to two seconds.
pub(crate) async fn check_protocols(
    tls: &Arc<Tls>,
    cluster_id: u64,
    members: &[MemberInfo],
) -> Result<(), OtherProtocol> {
    peers::check_protocols(&Client(tls.clone()), cluster_id, members).await
}

pub(crate) fn log_plan(plan: &Plan) {
    let text = |one: &MemberInfo| format!("{:x}={}={}", one.id, one.name, one.peer_urls.join("|"));
    tracing::info!(
        cluster_id = format!("{:x}", plan.cluster_id),
        member_id = format!("{:x}", plan.member_id),
        members = plan.members.iter().map(text).collect::<Vec<_>>().join(","),
        "{}",
        if plan.joining { "joining a cluster" } else { "creating a cluster" }
    );
}

/// The member that the settings describe.
///
/// This waits until all members have registered with the discovery service, or have an address in
/// the DNS; otherwise it takes up to about 30 s. `is_retry` means that an earlier start was
/// interrupted after planning, so this member may be registered already.
///
/// # Errors
/// [`BootError`].
pub async fn evaluate(config: &Config, is_retry: bool, tls: &Arc<Tls>) -> Result<Plan, BootError> {
    let client = &Client(tls.clone());
    let name = &config.member.name;
    let local_peer_urls =
        || PeerUrls::from([(name.clone(), config.member.advertise_peer_urls.clone())]);
    let (members, token) = match &config.initial_cluster {
        InitialCluster::Static(members) => (members.clone(), &config.initial_cluster_token),
        InitialCluster::Srv { domain, service_suffix } => {
            let members = srv::members(&system_resolver(), config, domain, service_suffix).await?;
            (members, &config.initial_cluster_token)
        }
        // So far, only this member is known.
        InitialCluster::Discovery(url) => (local_peer_urls(), url),
        InitialCluster::KeyDiscovery(registry) => (local_peer_urls(), &registry.token),
    };
    // The IDs are hashes of the URLs and the token, so all members compute the same ones without
    // talking to each other.
    let new = rules::new_cluster(name, &members, token)?;
    if config.initial_cluster_state == ClusterState::Existing {
        if matches!(
            config.initial_cluster,
            InitialCluster::Discovery(_) | InitialCluster::KeyDiscovery(_)
        ) {
            let text = "discovery URL should not be set when joining existing initial cluster";
            return Err(BootError::Settings(text.to_owned()));
        }
        return peers::join(client, &new).await;
    }
    rules::check_advertised(config, &members).await?;
    let discovered = match &config.initial_cluster {
        InitialCluster::Static(_) | InitialCluster::Srv { .. } => return Ok(new),
        InitialCluster::Discovery(url) => {
            match discovery::join(Tree::new(url), &new, &members, is_retry).await {
                Err(DiscoveryError::Full(first)) if config.learner_if_full => {
                    return learner::join(client, &first, &new, url).await;
                }
                other => other,
            }
        }
        InitialCluster::KeyDiscovery(registry) => {
            discovery::join(Keys::new(registry)?, &new, &members, is_retry).await
        }
    };
    // Plan again: the cluster ID depends on the full member list.
    rules::new_cluster(name, &discovered?, token)
}

/// Plans a member of a new cluster from `--initial-cluster` alone, without any requests.
///
/// # Errors
/// [`BootError::Settings`], also if two URLs can only be compared by resolving their names.
pub fn plan_offline(config: &Config) -> Result<Plan, BootError> {
    let InitialCluster::Static(members) = &config.initial_cluster else {
        let text = "the members must be listed in --initial-cluster".to_owned();
        return Err(BootError::Settings(text));
    };
    rules::check_advertised_text(config, members)?;
    rules::new_cluster(&config.member.name, members, &config.initial_cluster_token)
}

/// Flags for `quorate util import` that match these settings, each after a space. Empty if
/// determining them would require network requests.
pub(crate) fn import_flags(config: &Config) -> String {
    let plan = plan_offline(config);
    plan.map(|plan| flags_of(&plan)).unwrap_or_default()
}

/// Logs a setting that is ignored because the data directory has a member.
pub fn warn_of_ignored(config: &Config) {
    let flag = match &config.initial_cluster {
        InitialCluster::Static(_) => return,
        InitialCluster::Discovery(_) => "--discovery",
        InitialCluster::KeyDiscovery(_) => "--discovery-token",
        InitialCluster::Srv { .. } => "--discovery-srv",
    };
    tracing::warn!("{flag} is ignored: the data directory already has a member");
}
