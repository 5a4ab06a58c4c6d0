//! etcd's v3 API over gRPC, on the same store as the v2 API, and the Mirror service, which etcd
//! does not have. Calls of the Inspect service are admitted here, and go to an [`InspectHandler`].
//!
//! Decodes each request into a command or a read, and encodes the response or etcd's error text.
//! `quorate_store` defines what a command does, and a [`StoreHandle`] executes it. Keeps only
//! caches and the state of open streams.
//!
//! Source: docs/spec/v3-api.md §1, §2.

mod access;
mod admission;
mod audit;
mod cluster;
pub(crate) mod encode;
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
mod operator;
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
mod users;
mod watch;

use std::ops::Deref;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use quorate_proto::etcdserverpb::ResponseHeader;
use quorate_proto::method::{InspectMethod, Method};
use quorate_store::{Operation, Outcome, Reply, Requester, Revision, Store};
use tokio::sync::Semaphore;
use tonic::Status;

use crate::audit::Source;
use crate::decoder::Decoder;
use crate::exposure::LastCheck;
use crate::tenant::Selection;
use quorate_node::{Node, RangeLimits, StoreHandle, Unavailable};

pub use cluster::ClusterApi;
pub use encode::count;
pub(crate) use maintenance::EMPTY_BYTES;
pub(crate) use policy::Effect;
pub use policy::{Permission, Policy, Tenancy};
pub(crate) use service::Payload;
pub(crate) use unary::PREFIX_BYTES;
pub use unary::{decode, framed};

/// The descriptors of all services and messages.
static DESCRIPTOR_POOL: LazyLock<DescriptorPool> = LazyLock::new(|| {
    DescriptorPool::decode(quorate_proto::DESCRIPTORS).expect("the build wrote these descriptors")
});

/// Returns the descriptor of a method, which has those of its request and response.
pub(crate) fn descriptor(method: Method) -> MethodDescriptor {
    let service = DESCRIPTOR_POOL.get_service_by_name(method.service());
    let found = service.and_then(|all| all.methods().find(|one| one.name() == method.name()));
    found.expect("the methods are generated from these descriptors")
}

/// Executes a call of the Inspect service, which has passed the checks of its [`Policy`]. Gets the
/// request without its prefix, and returns the [`framed`] response.
pub type InspectHandler = for<'a> fn(
    &'a Api,
    InspectMethod,
    &'a Requester,
    Bytes,
) -> BoxFuture<'a, Result<Bytes, Status>>;

/// Admits the v3 calls of one connection, and routes each to its handler.
///
/// The handlers of a store get only its [`StoreApi`]. Those of the cluster get a [`ClusterApi`],
/// which cannot be made for a tenant.
#[derive(Clone)]
pub struct Api {
    pub(crate) store: StoreApi,
    /// Present only in the default store.
    pub(crate) cluster: Option<ClusterHandle>,
}

impl Api {
    /// The member with its cluster; `None` in a tenant.
    pub fn cluster_node(&self) -> Option<&Node> {
        self.cluster.as_ref().map(|cluster| &cluster.node)
    }
}

impl Deref for Api {
    type Target = StoreApi;

    fn deref(&self) -> &StoreApi {
        &self.store
    }
}

/// What only the operator's calls may use.
#[derive(Clone)]
pub(crate) struct ClusterHandle {
    node: Node,
    /// The domain below which host names select tenants.
    pub(crate) tenant_domain: Option<crate::TenantDomain>,
    exposure_check: Arc<LastCheck>,
    tenants: Arc<resources::Tenants>,
}

/// One store, for the calls of one connection. Has the handlers of keys, watches and leases, and
/// what those of the other services share.
#[derive(Clone)]
pub struct StoreApi {
    /// The member, as far as this store may use it.
    pub node: StoreHandle,
    /// How the calls have reached this member, for the log.
    source: Source,
    /// Maximum request size, in bytes.
    receive_bytes: usize,
    progress_interval: Duration,
    /// Limits of a range response that is sent as a whole. Larger ones are sent in pieces.
    range_limits: RangeLimits,
    /// How the clients have selected the store.
    pub(crate) selection: Selection,
    /// Whether their connection proves no right to use it: they have selected a tenant only by its
    /// host name, or reach the default store from the network without a certificate.
    pub(crate) is_untrusted: bool,
    /// Those of the tenant's clients, or else of the operator.
    pub(crate) allowance: Arc<resources::Allowance>,
    pub(crate) resources: Arc<resources::Resources>,
    inspect: InspectHandler,
}

impl StoreApi {
    /// Whether clients without a user are refused, even while authentication is disabled.
    pub(crate) fn needs_login(&self) -> bool {
        self.is_untrusted && !self.node.logins().identities().is_open()
    }

    /// The permits of the caller's calls that collect their response in several steps.
    pub fn collecting(&self) -> &Semaphore {
        &self.allowance.collecting
    }

    /// The queue of the caller's calls that decode values.
    pub fn decoder(&self) -> &Decoder {
        &self.allowance.decoder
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
    pub async fn view<T>(&self, look: impl FnOnce(&Store) -> T) -> Result<T, Status> {
        self.node.reader().view(look).await.map_err(status::closed)
    }

    /// Waits until this member has applied every write acknowledged by any member before this call.
    pub async fn linearize(&self) -> Result<(), Status> {
        let caught_up = self.node.reader().read_index().await;
        caught_up.map_err(status::unavailable)
    }

    /// Waits until the member stops or the store is closed.
    fn closed(&self) -> impl Future<Output = Status> + Send + use<> {
        let (closed, scope) = (self.node.closed(), self.node.scope().clone());
        async move {
            closed.await;
            // The same future resolves for both causes. An active store means the member stopped.
            status::unavailable(if scope.is_active() {
                Unavailable::Stopped
            } else {
                Unavailable::TenantClosed
            })
        }
    }

    /// Waits for the error that ends a stream from the server side: that of [`Self::closed`], or
    /// the stream needs a leader and there has been none for a while, or it needs changes and this
    /// member is stalled.
    fn over(
        &self,
        needs_leader: bool,
        needs_apply: bool,
    ) -> impl Future<Output = Status> + Send + 'static {
        let closed = self.closed();
        let isolated = self.node.cluster().isolated(move |raft| {
            if raft.ends_stream(needs_apply) {
                return Some(Unavailable::Stalled);
            }
            (needs_leader && raft.lacks_leader()).then_some(Unavailable::NoLeader)
        });
        async move {
            tokio::select! {
                status = closed => status,
                error = isolated => status::unavailable(error),
            }
        }
    }

    /// Proposes a command. `request_bytes` is the size of the client's request, checked first.
    pub async fn propose(
        &self,
        requester: &Requester,
        request_bytes: usize,
        operation: Operation,
    ) -> Result<(ResponseHeader, Reply), Status> {
        let (api, proposer) = (self.source.name(), self.node.proposer());
        if let Err(refusal) = limits::check_request(request_bytes, self.node.config()) {
            // The proposer normally writes the audit line, but it never sees this request.
            if let Some(log) = self.node.process().audit_log() {
                let client = proposer.audit_client(api, requester);
                log.refuse(client, operation, &refusal.to_string());
            }
            return Err(status::refused(refusal));
        }
        let proposed = proposer.propose_for_client(api, requester, operation).await;
        // There are two kinds of failure: no outcome from the cluster, or a rejection by the store.
        let Outcome { revision, result } = proposed.map_err(status::unavailable)?;
        let reply = result.map_err(status::refused)?;
        Ok((self.header(revision), reply))
    }
}
