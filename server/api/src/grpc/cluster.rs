//! The Cluster service: lists and changes the members.
//!
//! Source: docs/spec/v3-api.md §2.11.

use bytes::Bytes;
use quorate_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberRemoveRequest, MemberUpdateRequest,
};
use quorate_proto::method::ClusterMethod;
use quorate_store::{MemberChange, MemberInfo, Requester, Revision, Role};
use tonic::Status;

use super::unary::{decode, framed};
use super::{Api, status};
use crate::MAX_LIST_ITEMS;
use quorate_net::Url;

impl Api {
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
}

/// The handlers of the Cluster service.
pub(super) struct ClusterApi<'a> {
    pub(super) api: &'a Api,
}

impl ClusterApi<'_> {
    /// Executes a call of the Cluster service.
    pub(super) async fn cluster(
        self,
        method: ClusterMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        let (id, change) = match method {
            ClusterMethod::MemberList => {
                let MemberListRequest { linearizable } = decode(message)?;
                if !linearizable {
                    return Ok(framed(&self.members().await));
                }
                let members = self.api.node.members().list_linearizable().await;
                return Ok(framed(&self.response(&members.map_err(status::unavailable)?)));
            }
            ClusterMethod::MemberAdd => {
                return self.add_member(requester, decode(message)?).await;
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
        self.api.change_members(requester, id, change).await?;
        if method == ClusterMethod::MemberPromote {
            self.api.node.metrics().promotions.increment();
        }
        // The responses to these changes have the same fields as the response to MemberList.
        let mut list = self.members().await;
        // This member may not have applied its own removal yet.
        if is_removal {
            list.members.retain(|member| member.id != id);
        }
        Ok(framed(&list))
    }

    async fn members(&self) -> MemberListResponse {
        self.response(&self.api.node.members().list().await)
    }

    fn response(&self, members: &[MemberInfo]) -> MemberListResponse {
        let header = Some(self.api.header(Revision::ZERO));
        MemberListResponse { header, members: members.iter().map(member).collect() }
    }

    async fn add_member(
        &self,
        requester: &Requester,
        request: MemberAddRequest,
    ) -> Result<Bytes, Status> {
        let urls = parse_urls(&request.peer_ur_ls)?;
        let id = self.api.node.members().new_member_id();
        let change = self.api.node.members().addition(&urls, request.is_learner);
        self.api.change_members(requester, id, change).await?;
        let list = self.members().await;
        let header = list.header;
        let mut members = list.members;
        let added = members.iter_mut().find(|member| member.id == id);
        let member = added.map(|added| {
            // A new voter starts as a learner. It is reported as a voter, because scripts look for
            // "added to cluster" in the output of etcdctl.
            added.is_learner = request.is_learner;
            added.clone()
        });
        Ok(framed(&MemberAddResponse { header, member, members }))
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

fn member(member: &MemberInfo) -> Member {
    Member {
        id: member.id,
        name: member.name.clone(),
        peer_ur_ls: member.peer_urls.clone(),
        client_ur_ls: member.client_urls.clone(),
        is_learner: member.role != Role::Voter,
    }
}
