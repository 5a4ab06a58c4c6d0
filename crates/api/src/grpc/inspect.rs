//! The Inspect service: what operators see of a running member.
//!
//! Everything is read when it is requested, except for the samples and events of `Activity`.
//! Calls about keys require permission for these keys. Every user may call `Decode`, and only root
//! the others (`grpc::policy`).
//!
//! Keys may be as long as a request, so work and responses are limited in bytes as well as in
//! items.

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

use crate::grpc::Api;
use crate::grpc::unary::{decode, framed};

/// Number of items in a response.
const LIMIT: usize = 1_000;

impl Api {
    /// Executes a call of the Inspect service.
    pub(crate) async fn inspect(
        &self,
        method: InspectMethod,
        requester: &Requester,
        message: Bytes,
    ) -> Result<Bytes, Status> {
        use InspectMethod::{History, Names, Undo, Usage, Writes};
        let _permit = match method {
            Names | Usage | Writes | History | Undo => {
                // A refusal waits for the leader, and would keep the permit meanwhile.
                self.permit(requester, |_, _| true).await?;
                Some(self.resources.collecting.acquire().await)
            }
            _ => None,
        };
        Ok(match method {
            InspectMethod::Names => self.names(requester, decode(message)?).await?,
            InspectMethod::Usage => self.usage(requester, decode(message)?).await?,
            InspectMethod::Writes => self.writes(requester, decode(message)?).await?,
            InspectMethod::History => self.history(requester, decode(message)?).await?,
            InspectMethod::Decode => {
                let mut response = self.resources.decoder.decode(decode(message)?).await?;
                response.header = self.latest_header();
                framed(&response)
            }
            InspectMethod::Changes => self.changes(requester, decode(message)?).await?,
            InspectMethod::Recover => self.recover(requester, decode(message)?).await?,
            InspectMethod::Undo => self.undo(requester, decode(message)?).await?,
            InspectMethod::Members => framed(&self.inspect_members().await),
            InspectMethod::Resize => framed(&self.resize(requester, decode(message)?).await?),
            InspectMethod::Backups => framed(&self.backups(decode(message)?).await?),
            InspectMethod::Tenants => framed(&self.tenants(decode(message)?).await?),
            InspectMethod::Jobs => framed(&self.jobs(decode(message)?).await?),
            InspectMethod::ChangeJob => {
                framed(&self.change_job(requester, decode(message)?).await?)
            }
            InspectMethod::ChangeTenant => {
                framed(&self.change_tenant(requester, decode(message)?).await?)
            }
            InspectMethod::Activity => framed(&self.activity(decode(message)?).await),
            InspectMethod::BackupPeriods => framed(&self.backup_periods().await?),
            InspectMethod::Clients => framed(&self.clients(&decode(message)?)),
            InspectMethod::Watches => framed(&self.watches(&decode(message)?)),
            InspectMethod::CloseClient => self.close_client(decode(message)?).await?,
        })
    }

    fn clients(&self, request: &ClientsRequest) -> ClientsResponse {
        let (clients, count) = self.node.clients().connections(limit(request.limit, LIMIT));
        ClientsResponse {
            header: self.latest_header(),
            clients,
            count,
        }
    }

    async fn close_client(&self, request: CloseClientRequest) -> Result<Bytes, Status> {
        let (id, own) = (request.id, self.node.member_id());
        let member = match request.member_id {
            0 => own,
            member => member,
        };
        if member == own && CONNECTION.try_with(|open| open.id == id).unwrap_or(false) {
            let reason =
                format!("client {id} is the connection of this request: disconnect instead");
            return Err(Status::invalid_argument(reason));
        }
        let was_open = self.node.activity().close_client(member, id).await;
        let was_open = was_open.map_err(|error| {
            let reason = format!("member {member:x} {error}: list its clients again");
            Status::failed_precondition(reason)
        })?;
        if !was_open {
            let reason = format!("member {member:x} has no client {id}: list its clients again");
            return Err(Status::not_found(reason));
        }
        let header = self.latest_header();
        Ok(framed(&CloseClientResponse { header }))
    }

    fn watches(&self, request: &WatchesRequest) -> WatchesResponse {
        let (watches, count) = self.node.clients().watches(limit(request.limit, LIMIT));
        WatchesResponse {
            header: self.latest_header(),
            watches,
            count,
        }
    }

    async fn activity(&self, request: ActivityRequest) -> ActivityResponse {
        let response = self.node.activity().of_cluster(request).await;
        ActivityResponse {
            header: self.latest_header(),
            ..response
        }
    }
}
