//! The Cluster service: lists and changes the members.
//!
//! Source: docs/spec/v3-api.md §2.11.

use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use quorate_proto::method::ClusterMethod;
use quorate_store::{MemberChange, ReplicatedState, Requester, Revision, Role};
use tonic::Status;

use super::unary::{decode, framed};
use super::{Api, ClusterHandle, StoreApi, status};
use crate::domain::host_name;
use crate::tenant::OPERATOR_ONLY;
use crate::{MAX_LIST_ITEMS, TenantDomain, exposure};
use quorate_net::Url;
use quorate_node::Node;

impl Api {
    /// The handlers of the cluster.
    ///
    /// # Errors
    /// If this API serves a tenant.
    pub fn cluster_api(&self) -> Result<ClusterApi<'_>, Status> {
        let cluster = self.cluster.as_ref();
        let cluster = cluster.ok_or_else(|| status::tenant(&OPERATOR_ONLY))?;
        let (api, node) = (&self.store, &cluster.node);
        Ok(ClusterApi { api, node, cluster })
    }

    /// Executes a call of the Cluster service.
    pub(super) async fn cluster(
        &self,
        method: ClusterMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        // Not unwrapped yet: tenants have no cluster API, but may list the members.
        let cluster = self.cluster_api();
        let (id, change) = match method {
            ClusterMethod::MemberList => {
                let MemberListRequest { linearizable } = decode(message)?;
                if linearizable {
                    self.linearize().await?;
                }
                return Ok(framed(&self.members().await));
            }
            ClusterMethod::MemberAdd => {
                return cluster?.add_member(requester, decode(message)?).await;
            }
            ClusterMethod::MemberRemove => {
                let MemberRemoveRequest { id } = decode(message)?;
                (id, MemberChange::Remove)
            }
            ClusterMethod::MemberUpdate => {
                let MemberUpdateRequest { id, peer_ur_ls } = decode(message)?;
                let urls = parse_urls(&peer_ur_ls)?;
                (id, MemberChange::Update { peer_urls: urls.iter().map(Url::to_string).collect() })
            }
            ClusterMethod::MemberPromote => {
                let MemberPromoteRequest { id } = decode(message)?;
                (id, MemberChange::Promote)
            }
        };
        let is_removal = change == MemberChange::Remove;
        cluster?.change_members(requester, id, change).await?;
        if method == ClusterMethod::MemberPromote {
            self.node.metrics().promotions.increment();
        }
        // The responses to these changes have the same fields as the response to MemberList.
        let mut list = self.members().await;
        // This member may not have applied its own removal yet.
        list.members.retain(|member| !is_removal || member.id != id);
        Ok(framed(&list))
    }
}

impl StoreApi {
    async fn members(&self) -> MemberListResponse {
        let header = Some(self.header(Revision::ZERO));
        let members = self.selection.members(&self.node).await;
        MemberListResponse { header, members: members.iter().map(member).collect() }
    }
}

/// The whole cluster, for the calls of the operator. Has the handlers that change the members, and
/// the checks before a tenant is created.
pub struct ClusterApi<'a> {
    /// The default store, which identifies the operator.
    pub api: &'a StoreApi,
    /// The member, with all its stores.
    pub node: &'a Node,
    pub(super) cluster: &'a ClusterHandle,
}

impl ClusterApi<'_> {
    /// The domain below which host names select tenants.
    pub fn tenant_domain(&self) -> Option<&TenantDomain> {
        self.cluster.tenant_domain.as_ref()
    }

    /// Checks that no unauthenticated client from the network can act as the operator or as a peer,
    /// on any member. A tenant may be created only then.
    ///
    /// # Errors
    /// Names a member that serves such clients, or does not respond.
    pub async fn check_operator_is_protected(&self) -> Result<(), Status> {
        self.api.linearize().await?;
        let checked = exposure::check_create(self.node, &self.cluster.exposure_check).await;
        checked.map_err(|error| match error {
            // The member may be restarting. With this code, clients know that they can retry.
            exposure::Exposure::Unknown(_) => Status::aborted(error.to_string()),
            exposure::Exposure::Listener { .. } | exposure::Exposure::PeerListener { .. } => {
                Status::failed_precondition(error.to_string())
            }
        })
    }

    /// Checks what the store cannot know about a new tenant.
    pub async fn check_new_tenant(&self, name: &str) -> Result<(), Status> {
        self.check_operator_is_protected().await?;
        // A host that a member advertises selects the default store, so no tenant may depend on it.
        let Some(domain) = &self.cluster.tenant_domain else {
            return Ok(());
        };
        let host = format!("{name}.{domain}");
        let is_member = self.node.view_cluster(|state| {
            let mut urls = state.members().values().flat_map(|member| &member.client_urls);
            urls.any(|url| host_name(url) == host)
        });
        if is_member.await {
            Err(Status::invalid_argument(format!(
                "{host} is a member's host name: choose a different tenant name"
            )))
        } else {
            Ok(())
        }
    }

    async fn add_member(
        &self,
        requester: &Requester,
        request: MemberAddRequest,
    ) -> Result<Bytes, Status> {
        let urls = parse_urls(&request.peer_ur_ls)?;
        let id = self.node.members().new_member_id();
        let change = self.node.members().addition(&urls, request.is_learner);
        self.change_members(requester, id, change).await?;
        let list = self.api.members().await;
        let (header, mut members) = (list.header, list.members);
        let added = members.iter_mut().find(|member| member.id == id);
        let member = added.map(|added| {
            // A new voter starts as a learner. It is reported as a voter, because scripts look for
            // "added to cluster" in the output of etcdctl.
            added.is_learner = request.is_learner;
            added.clone()
        });
        Ok(framed(&MemberAddResponse { header, member, members }))
    }

    /// See [`quorate_node::Members::change_members`].
    pub async fn change_members(
        &self,
        requester: &Requester,
        id: u64,
        change: MemberChange,
    ) -> Result<(), Status> {
        let changed = self.node.members().change_members(requester, id, change);
        let changed = changed.await.map_err(status::unavailable)?;
        changed.map_err(status::refused)
    }

    pub(super) async fn move_leader(&self, target: u64) -> Result<(), Status> {
        let node = self.node;
        let local_id = node.member_id();
        if node.cluster().status().leader != Some(local_id) {
            return Err(Status::failed_precondition("etcdserver: not leader"));
        }
        // As in etcd, transferring leadership to the current leader succeeds.
        if target == local_id {
            return Ok(());
        }
        let is_voter = |state: &ReplicatedState| state.membership().voters().any(|id| id == target);
        if !node.view_cluster(is_voter).await {
            return Err(Status::failed_precondition("etcdserver: bad leader transferee"));
        }
        let within = node.config().election_timeout;
        if !node.handover().transfer(target, within).await {
            let reason = "etcdserver: request timed out, leader transfer took too long";
            return Err(Status::unknown(reason));
        }
        Ok(())
    }
}

fn parse_urls(texts: &[String]) -> Result<Vec<Url>, Status> {
    if texts.len() > MAX_LIST_ITEMS {
        return Err(Status::invalid_argument(format!(
            "too many peer URLs ({}): send at most {MAX_LIST_ITEMS}",
            texts.len()
        )));
    }
    let urls = Url::parse_all(texts);
    urls.map_err(|_| Status::invalid_argument("etcdserver: given member URLs are invalid"))
}

fn member(member: &quorate_store::MemberInfo) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.role != Role::Voter,
    }
}
