//! Compares the data of a member with `--initial-cluster`, which has an effect only without data.
//!
//! Members may have been added, removed or moved since the first start, and as in etcd, nobody has
//! to update the setting then. So a difference alone means nothing, and only data that cannot be
//! what the user wants prevents a start:
//!
//! - **Never compared**: a setting that names one member, or the cluster that the data was created
//!   for (it has the same id); a start with `--force-new-cluster`; and data of a cluster that has
//!   had several members and a leader. This covers restarts, restored snapshots and all clusters
//!   whose members have changed.
//! - **Refused**: the setting names several members, but the data is that of a cluster that never
//!   had a second one, and nothing was ever written to it. Its server ran before it was configured.
//!   Otherwise, each machine would serve a cluster of its own. With
//!   `--initial-cluster-state=existing`, the cluster may be about to grow, so the start is only
//!   refused if the setting does not contain the member of the data.
//! - **Warned about**: the same with data, since the cluster may be about to grow. Also data of a
//!   cluster of several that never had a leader: its first settings may have been wrong, but other
//!   members may also have changed since.

use quorate_member::handshake;
use quorate_node::Node;
use quorate_node::data_dir::flag_value;
use quorate_store::{MemberInfo, ReplicatedState};

use super::{BootError, rules};
use crate::config::{ClusterState, Config, InitialCluster, PeerUrls, peer_urls_text};

/// Checks the data of a cluster of one. The member must have published its name: before, its state
/// lacks what is only in its log. Returns a warning if the data may be that of another cluster.
///
/// # Errors
/// [`BootError::OtherData`].
pub async fn check_alone(config: &Config, node: &Node) -> Result<Option<String>, BootError> {
    let check = |state: &ReplicatedState| check_only_member(config, node.cluster_id(), state);
    node.view_cluster(check).await
}

fn check_only_member(
    config: &Config,
    cluster_id: u64,
    state: &ReplicatedState,
) -> Result<Option<String>, BootError> {
    if let Some(join) = &config.join {
        return check_size(config, join.size, cluster_id, state);
    }
    let Some(named) = compared_setting(config, cluster_id) else {
        return Ok(None);
    };
    // A cluster that shrank to one member may legitimately still have its original flags.
    let removed = state.membership().removed();
    if !removed.is_empty() || state.members().len() > 1 {
        return Ok(None);
    }
    let Some(local_member) = state.members().values().next() else {
        return Ok(None);
    };
    let directory = flag_value(&config.member.data_dir);
    let setting = peer_urls_text(named);
    let member = member_text(local_member);
    // The flags may have been updated ahead of `member add`.
    let may_grow =
        config.initial_cluster_state == ClusterState::Existing && contains(named, local_member);
    if state.store().is_unused() && !may_grow {
        return Err(BootError::OtherData { directory, member, setting });
    }
    Ok(Some(format!(
        "--initial-cluster={setting} is ignored: the data in {directory} belongs to a cluster \
         whose only member is {member}. To add the other members, use `quoratectl member add`. To \
         create a new cluster without this data, run `quorate util move-aside --new-cluster \
         --data-dir={directory}`, which keeps the old files"
    )))
}

/// Compares the cluster with `--cluster-size`.
fn check_size(
    config: &Config,
    founders: u32,
    cluster_id: u64,
    state: &ReplicatedState,
) -> Result<Option<String>, BootError> {
    let ids: Vec<_> = state.members().keys().copied().collect();
    // A cluster that was formed with --join has a random id.
    let is_unconfigured = ids.len() == 1 && cluster_id == handshake::cluster_id(&ids);
    if is_unconfigured && founders > 1 && state.store().is_unused() {
        return Err(BootError::Unconfigured(flag_value(&config.member.data_dir)));
    }
    let size = (state.membership().cluster_size()).map_or(founders, |size| size.voters);
    Ok(if ids.len() == 1 && size < founders {
        Some(format!(
            "--cluster-size is ignored because the data belongs to a single-member cluster. To \
             let empty servers join, run `quoratectl cluster resize {founders}`. Any other server \
             that already has data is a separate cluster: run `quorate util move-aside \
             --data-dir=DIR` there first"
        ))
    } else {
        // The founders are now a minority, so the rest could keep a quorum while they start over.
        (size > founders * 2).then(|| format!(
            "the cluster has grown to {size} members: set --cluster-size={size} on all servers. \
             With {founders}, the first servers could form a second cluster if they lose their \
             data while cut off from the others"
        ))
    })
}

/// Returns a warning if a cluster of several members has not had a leader yet, and was created with
/// other settings.
pub async fn check_first_settings(config: &Config, node: &Node) -> Option<String> {
    let named = compared_setting(config, node.cluster_id())?;
    let has_never_had_leader = node.cluster().has_never_had_leader();
    let members =
        |state: &ReplicatedState| state.members().values().map(member_text).collect::<Vec<_>>();
    let members = node.view_cluster(members).await;
    (has_never_had_leader && members.len() > 1).then(|| {
        let directory = flag_value(&config.member.data_dir);
        let setting = peer_urls_text(named);
        format!(
            "--initial-cluster={setting} is ignored: the data in {directory} was created with \
             different settings, for a cluster ({}) that has never elected a leader. If those \
             settings were wrong, run `quorate util move-aside --new-cluster \
             --data-dir={directory}`",
            members.join(",")
        )
    })
}

/// The members in the setting, if it names several, and another cluster than the one with this id.
fn compared_setting(config: &Config, cluster_id: u64) -> Option<&PeerUrls> {
    let InitialCluster::Static(named) = &config.initial_cluster else {
        return None;
    };
    // The cluster ID is derived from the flags, so an equal ID means that they created this data.
    let planned = rules::new_cluster(&config.member.name, named, &config.initial_cluster_token);
    let is_same = planned.is_ok_and(|plan| plan.cluster_id == cluster_id);
    let is_ignored = config.member.force_new_cluster || config.join.is_some();
    (named.len() > 1 && !is_same && !is_ignored).then_some(named)
}

/// Whether one of these members has a peer URL of `local_member`.
fn contains(named: &PeerUrls, local_member: &MemberInfo) -> bool {
    let mut urls = named.values().flatten();
    urls.any(|url| local_member.peer_urls.contains(&url.to_string()))
}

/// A member as in `--initial-cluster`. One that has not started has no name yet.
fn member_text(member: &MemberInfo) -> String {
    let urls = member.peer_urls.join("|");
    match &member.name[..] {
        "" => urls,
        name => format!("{name}={urls}"),
    }
}
