//! The Inspect service: what operators see of a running member.
//!
//! Everything is read when it is requested, except for the samples and events of `Activity`.
//! Calls about keys require permission for these keys. Every user may call `Decode`, and only root
//! the others (`grpc::policy`).
//!
//! Keys may be as long as a request, so work and responses are limited in bytes as well as in
//! items.

mod backup_search;
mod backups;
mod history;
mod members;
mod names;
mod prefixes;
mod recorder;
mod tenants;
mod undo;

use bytes::Bytes;
use quorate_net::CONNECTION;
use quorate_node::list::{MAX_LIST_BYTES, truncate_list};
use quorate_proto::inspect::{
    ActivityRequest, ActivityResponse, ClientsRequest, ClientsResponse, CloseClientRequest,
    CloseClientResponse, WatchesRequest, WatchesResponse,
};
use quorate_proto::list::limit;
use quorate_proto::method::InspectMethod;
use quorate_store::Requester;
use tonic::Status;

use crate::grpc::unary::{decode, framed};
use crate::grpc::{Api, ClusterApi, StoreApi};

/// Number of items in a response.
const LIMIT: usize = 1_000;

/// The handlers of the Inspect service that concern one store.
struct InspectApi<'a> {
    api: &'a StoreApi,
    /// Only for the operator, in the default store.
    backup: Option<backup_search::BackupAccess>,
}

impl Api {
    /// Executes a call of the Inspect service.
    pub(super) async fn inspect(
        &self,
        method: InspectMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        use InspectMethod::{Changes, Deletions, History, Names, Recover, Undo, Usage, Writes};
        // These calls build their responses in memory, so their concurrency is limited.
        let _permit = match method {
            Names | Usage | Writes | History | Undo => {
                // A refusal waits for the leader, and would keep the permit meanwhile.
                self.permit(requester, |_, _| true).await?;
                Some(self.allowance.collecting.acquire().await)
            }
            _ => None,
        };
        let backup = match method {
            History | Changes | Deletions | Recover => self.backup_access(requester).await,
            _ => None,
        };
        // In a tenant, `cluster` is an error, which only the cluster-wide methods return.
        let (store, cluster) = (InspectApi { api: self, backup }, self.cluster_api());
        Ok(match method {
            InspectMethod::Names => store.names(requester, decode(message)?).await?,
            InspectMethod::Usage => store.usage(requester, decode(message)?).await?,
            InspectMethod::Writes => store.writes(requester, decode(message)?).await?,
            InspectMethod::History => store.history(requester, decode(message)?).await?,
            InspectMethod::Decode => {
                let mut response = self.allowance.decoder.decode(decode(message)?).await?;
                response.header = self.latest_header();
                framed(&response)
            }
            InspectMethod::Changes => store.changes(requester, decode(message)?).await?,
            InspectMethod::Deletions => store.deletions(requester, decode(message)?).await?,
            InspectMethod::Recover => store.recover(requester, decode(message)?).await?,
            InspectMethod::Undo => store.undo(requester, decode(message)?).await?,
            InspectMethod::Members => framed(&cluster?.inspect_members().await),
            InspectMethod::Resize => framed(&cluster?.resize(requester, decode(message)?).await?),
            InspectMethod::Backups => framed(&cluster?.backups(decode(message)?).await?),
            InspectMethod::Tenants => framed(&cluster?.tenants(decode(message)?).await?),
            InspectMethod::Jobs => framed(&cluster?.jobs(decode(message)?).await?),
            InspectMethod::ChangeJob => {
                framed(&cluster?.change_job(requester, decode(message)?).await?)
            }
            InspectMethod::ChangeTenant => {
                framed(&cluster?.change_tenant(requester, decode(message)?).await?)
            }
            InspectMethod::Activity => framed(&cluster?.activity(decode(message)?).await),
            InspectMethod::BackupPeriods => framed(&cluster?.backup_periods().await?),
            InspectMethod::Clients => framed(&cluster?.clients(&decode(message)?)),
            InspectMethod::Watches => framed(&cluster?.watches(&decode(message)?)),
            InspectMethod::CloseClient => cluster?.close_client(decode(message)?).await?,
        })
    }
}

impl ClusterApi<'_> {
    fn clients(&self, request: &ClientsRequest) -> ClientsResponse {
        let (clients, count) = self.node.clients().connections(limit(request.limit, LIMIT));
        ClientsResponse { header: self.api.latest_header(), clients, count }
    }

    async fn close_client(&self, request: CloseClientRequest) -> Result<Bytes, Status> {
        let (id, local_id) = (request.id, self.node.member_id());
        let member = match request.member_id {
            0 => local_id,
            member => member,
        };
        // Closing the caller's connection would lose the response. Connection IDs are unique only
        // within a member.
        if member == local_id && CONNECTION.try_with(|open| open.id == id).unwrap_or(false) {
            let reason = format!("client {id} is your current connection: disconnect instead");
            return Err(Status::invalid_argument(reason));
        }
        let was_open = self.node.activity().close_client(member, id).await;
        let was_open = was_open.map_err(|error| {
            let reason = format!("member {member:x} {error}: refresh the client list");
            Status::failed_precondition(reason)
        })?;
        if !was_open {
            let reason = format!("member {member:x} has no client {id}: refresh the client list");
            return Err(Status::not_found(reason));
        }
        let header = self.api.latest_header();
        Ok(framed(&CloseClientResponse { header }))
    }

    fn watches(&self, request: &WatchesRequest) -> WatchesResponse {
        let (watches, count) = self.node.clients().watches(limit(request.limit, LIMIT));
        WatchesResponse { header: self.api.latest_header(), watches, count }
    }

    async fn activity(&self, request: ActivityRequest) -> ActivityResponse {
        let response = self.node.activity().of_cluster(request).await;
        ActivityResponse { header: self.api.latest_header(), ..response }
    }
}
