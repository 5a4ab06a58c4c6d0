//! gRPC's health service. It knows only the server as a whole, which is serving unless this
//! member's state is not trusted, or is an incomplete copy of another cluster.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{once, pending, unfold};
use quorate_node::Node;
use quorate_proto::health::{
    HealthCheckRequest, HealthCheckResponse, HealthListResponse,
    health_check_response::ServingStatus,
};
use quorate_proto::method::HealthMethod;
use tonic::Status;

use super::Api;
use super::messages::{self, Responses};
use super::unary::{decode, framed};

/// Time between two checks of the status that a client watches.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);

impl Api {
    /// Executes a call of the health service.
    pub(super) fn health(&self, method: HealthMethod, message: Bytes) -> Result<Bytes, Status> {
        let health = response(serving_status(&self.node));
        match method {
            HealthMethod::List => {
                Ok(framed(&HealthListResponse { statuses: [(String::new(), health)].into() }))
            }
            HealthMethod::Check => {
                // The empty service name stands for the whole server.
                let HealthCheckRequest { service } = decode(message)?;
                if !service.is_empty() {
                    return Err(Status::not_found("unknown service"));
                }
                Ok(framed(&health))
            }
        }
    }
}

/// Sends the status, and then each change of it.
pub(super) fn watch(node: Node, request: HealthCheckRequest) -> Responses {
    if !request.service.is_empty() {
        // The health protocol keeps the stream open for an unknown service.
        let unknown = once(async { Ok(response(ServingStatus::ServiceUnknown)) });
        return messages::framed(unknown.chain(pending()));
    }
    messages::framed(unfold((node, None), |(node, sent)| async move {
        loop {
            let status = serving_status(&node);
            if sent != Some(status) {
                return Some((Ok(response(status)), (node, Some(status))));
            }
            tokio::time::sleep(WATCH_INTERVAL).await;
        }
    }))
}

fn serving_status(node: &Node) -> ServingStatus {
    match node.reader().admit_reader() {
        Ok(()) => ServingStatus::Serving,
        Err(_) => ServingStatus::NotServing,
    }
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}
