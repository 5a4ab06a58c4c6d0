//! The clients of the members: their connections, their watches, and the load that they cause.

use bytes::Bytes;
use quorate_api::grpc::{framed, status};
use quorate_net::CONNECTION;
use quorate_proto::inspect::{
    ActivityRequest, ActivityResponse, ClientsRequest, ClientsResponse, CloseClientRequest,
    CloseClientResponse, WatchesRequest, WatchesResponse,
};
use quorate_proto::list::limit;
use tonic::Status;

use crate::handlers::InspectApi;

/// Number of items in a response.
const LIMIT: usize = 1_000;
/// The memory of a watch or of a lease's grant in a response, with its encodings, in bytes.
const ITEM_BYTES: usize = 400;

impl InspectApi<'_> {
    pub(crate) fn clients(&self, request: &ClientsRequest) -> ClientsResponse {
        let (clients, count) = self.api.node.clients().connections(limit(request.limit, LIMIT));
        ClientsResponse { header: self.api.latest_header(), clients, count }
    }

    pub(crate) async fn close_client(&self, request: CloseClientRequest) -> Result<Bytes, Status> {
        let id = request.id;
        let local_id = self.api.node.member_id();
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
        let was_open = self.api.node.activity().close_client(member, id).await;
        let was_open = was_open.map_err(|error| {
            let reason = format!("member {member:x} {error}: refresh the client list");
            Status::failed_precondition(reason)
        })?;
        if !was_open {
            let reason = format!("member {member:x} has no client {id}: refresh the client list");
            return Err(Status::not_found(reason));
        }
        Ok(framed(&CloseClientResponse { header: self.api.latest_header() }))
    }

    pub(crate) fn watches(&self, request: &WatchesRequest) -> WatchesResponse {
        let (watches, count) = self.api.node.clients().watches(limit(request.limit, LIMIT));
        WatchesResponse { header: self.api.latest_header(), watches, count }
    }

    pub(crate) async fn activity(
        &self,
        request: ActivityRequest,
    ) -> Result<ActivityResponse, Status> {
        // Short lists and those of clients never wait, so that operators can find the client that
        // holds the memory.
        let item_count = limit(request.watches.into(), 0) + limit(request.leases.len() as i64, 0);
        if item_count > LIMIT {
            let member_count = self.api.node.view_cluster(|state| state.members().len()).await;
            let bytes = (member_count * item_count * ITEM_BYTES) as u64;
            self.memory.reserve(bytes).await.map_err(status::no_memory)?;
        }
        let response = self.api.node.activity().of_cluster(request).await;
        Ok(ActivityResponse { header: self.api.latest_header(), ..response })
    }
}
