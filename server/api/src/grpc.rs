//! etcd's v3 API over gRPC, on the same store as the v2 API, and the Mirror service, which etcd
//! does not have. Calls of the Inspect service are admitted here, and go to an [`InspectHandler`].
//!
//! Decodes each request into a command or a read, and encodes the response or etcd's error text.
//! `quorate_store` defines what a command does, and a [`Node`] executes it. Keeps only
//! caches and the state of open streams.
//!
//! Source: docs/spec/v3-api.md §1, §2.

mod access;
mod admission;
mod audit;
mod cluster;
mod decoder;
mod descriptors;
pub(crate) mod encode;
mod encoding;
mod event;
mod hash;
mod health;
mod kv;
mod lease;
pub(crate) mod limits;
mod listing;
mod maintenance;
mod messages;
mod mirror;
mod policy;
mod range_stream;
mod recipes;
mod reflection;
mod resources;
mod response;
mod rows;
mod service;
mod snapshot;
pub mod status;
pub(crate) mod unary;
pub(crate) mod users;
mod watch;
pub(crate) mod wire;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_net::memory::CallMemory;
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::method::InspectMethod;
use quorate_store::{Operation, Outcome, Reply, Requester, Revision, Store};
use tonic::Status;

use crate::audit::Source;
use quorate_node::{Linearized, Node, RangeLimits, Unavailable};

pub(crate) use admission::{Admitted, caller};
pub use decoder::Decoder;
pub(crate) use descriptors::descriptor;
pub use encode::count;
pub(crate) use maintenance::EMPTY_BYTES;
pub(crate) use messages::input_purpose;
pub(crate) use policy::Effect;
pub use policy::{Permission, Policy};
pub(crate) use service::Payload;
pub(crate) use unary::PREFIX_BYTES;
pub use unary::{decode, framed};

/// Executes a call of the Inspect service, which has passed the checks of its [`Policy`]. Gets the
/// request without its prefix, and returns the [`framed`] response.
pub type InspectHandler = for<'a> fn(
    &'a Api,
    &'a CallMemory<'a>,
    InspectMethod,
    &'a Requester,
    Bytes,
) -> BoxFuture<'a, Result<Bytes, Status>>;

/// Admits the v3 calls to a member, and routes each to its handler. Implements the KV, Watch and
/// Lease services, and the helpers that the other services share.
#[derive(Clone)]
pub struct Api {
    /// The member.
    pub node: Node,
    /// How the calls have reached this member, for the log.
    source: Source,
    /// Maximum request size, in bytes.
    receive_bytes: usize,
    progress_interval: Duration,
    /// Limits of a range response that is sent as a whole. Larger ones are sent in pieces.
    range_limits: RangeLimits,
    resources: Arc<resources::Resources>,
    inspect: InspectHandler,
}

impl Api {
    /// The queue of the calls that decode values.
    pub fn decoder(&self) -> &Decoder {
        &self.resources.decoder
    }

    /// Returns a response header with `revision` and the current term.
    pub fn header(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.node.cluster_id(),
            member_id: self.node.member_id(),
            revision: revision.to_wire(),
            raft_term: self.node.cluster().term(),
        }
    }

    /// The header of a response at the latest revision.
    pub fn latest_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.revision()))
    }

    /// Returns the store's current revision.
    pub fn revision(&self) -> Revision {
        self.node.reader().revision()
    }

    /// See [`quorate_node::Reader::view`].
    pub async fn view<T>(&self, read: impl FnOnce(&Store) -> T) -> T {
        self.node.reader().view(read).await
    }

    /// Waits until this member has applied every write acknowledged by any member before this call.
    pub async fn linearize(&self) -> Result<Linearized<'_>, Status> {
        let caught_up = self.node.reader().read_index().await;
        caught_up.map_err(status::unavailable)
    }

    /// Waits for the error with which the server ends a stream. That happens if the member stops,
    /// if the stream needs a leader and there has been none for a while, or if the stream needs
    /// applied entries and this member is stalled.
    fn interrupt(
        &self,
        needs_leader: bool,
        needs_apply: bool,
    ) -> impl Future<Output = Status> + Send + 'static {
        let stopped = self.node.closed();
        let isolated = self.node.cluster().isolated(move |raft| {
            if raft.ends_stream(needs_apply) {
                return Some(Unavailable::Stalled);
            }
            (needs_leader && raft.lacks_leader()).then_some(Unavailable::NoLeader)
        });
        async move {
            tokio::select! {
                () = stopped => status::unavailable(Unavailable::Stopped),
                error = isolated => status::unavailable(error),
            }
        }
    }

    /// Proposes a command. `request_bytes` is the size of the client's request, checked first.
    pub async fn propose(
        &self,
        memory: &CallMemory<'_>,
        requester: &Requester,
        request_bytes: usize,
        operation: Operation,
    ) -> Result<(ResponseHeader, Reply), Status> {
        let api = self.source.name();
        if let Err(refusal) = limits::check_request(request_bytes, self.node.config()) {
            // The proposer normally writes the audit line, but it never sees this request.
            if let Some(log) = self.node.process().audit_log() {
                let client = quorate_audit::Client::new(api, requester);
                log.refuse(client, operation, &refusal.to_string());
            }
            return Err(status::refused(refusal));
        }
        if self.node.cluster().check_not_leaderless().is_err() {
            return Err(status::write_without_leader(self.source));
        }
        let writes_keys =
            matches!(operation, Operation::Put(_) | Operation::DeleteRange(_) | Operation::Txn(_));
        let proposed =
            self.node.proposer().propose_for_client(memory, api, requester, operation).await;
        // There are two kinds of failure: no outcome from the cluster, or a rejection by the store.
        let Outcome { revision, result } = proposed.map_err(status::unavailable)?;
        let reply = result.map_err(status::refused)?;
        if writes_keys {
            self.node.metrics().writers.count(requester);
        }
        Ok((self.header(revision), reply))
    }
}
