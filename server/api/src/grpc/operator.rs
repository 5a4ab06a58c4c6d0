//! Serves the calls of the operator in a tenant: those with the header `quorate-tenant: NAME`.
//! With `NAME/INSTANCE`, in hexadecimal, a call reaches no later store of that name: copies that
//! are not jobs need that, such as a migration from etcd and `make-mirror`.
//! With `quorate-job: ID` instead, in hexadecimal, a call reaches the store of a running job.
//!
//! OPERATOR-1: only root of the default store reaches a tenant this way. Nobody else learns from
//!     the response whether the tenant exists.
//! OPERATOR-2: a call ends when the tenant's store is deleted, and at most [`RECHECK_INTERVAL`]
//!     after this member has applied the loss of the operator's rights.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::body::Frame;
use quorate_net::tls::ClientCertificate;
use quorate_node::{Access, StoreHandle, Unavailable};
use quorate_proto::convert;
use quorate_proto::method::Method;
use quorate_store::auth::{ROOT, Refusal};
use quorate_store::job::{self, JobId};
use quorate_store::{Requester, Store};
use tonic::Status;

use super::cluster::ClusterApi;
use super::policy::{Effect, Permission, Policy, Tenancy};
use super::{Api, StoreApi, status, unary};
use crate::audit::{AuditEntry, Outcome};
use crate::tenant::{self, Selection};

/// How often the rights of the operator are checked during a call.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

impl Api {
    /// Serves a call that has one of the headers.
    pub(super) async fn serve_operator(
        &self,
        method: Method,
        request: Request<Body>,
    ) -> Response<Body> {
        let (headers, certificate) = (request.headers(), request.extensions().get());
        let (api, operator) = match self.enter(method, headers, certificate).await {
            Ok(Some(entered)) => entered,
            Ok(None) => return self.serve_in_store(method, request).await,
            Err(status) => return status.into_http(),
        };
        let (closed, revoked) = (api.closed(), self.clone().revoked(operator));
        let mut over = async move {
            tokio::select! {
                status = closed => status,
                status = revoked => status,
            }
        }
        .boxed();
        let response = tokio::select! {
            biased;
            response = api.serve_in_store(method, request) => response,
            status = &mut over => return status.into_http(),
        };
        // A stream outlives this function, so its body has to keep watching `over` (OPERATOR-2).
        response.map(|body| Body::new(Until(Some((body, over)))))
    }

    /// Returns the API of the tenant and the operator; `None` if the method ignores the header.
    async fn enter(
        &self,
        method: Method,
        headers: &HeaderMap,
        certificate: Option<&ClientCertificate>,
    ) -> Result<Option<(Self, Requester)>, Status> {
        let Ok(cluster) = self.cluster_api() else {
            return Err(Status::permission_denied(
                "the quorate-tenant header (--tenant) is only for the operator, but this \
                 connection belongs to a tenant: remove the header",
            ));
        };
        if !acts_in_tenant(method)? {
            return Ok(None);
        }
        let mut selectors = Vec::new();
        for name in tenant::HEADERS {
            selectors.extend(headers.get_all(name).iter().map(|value| (name, value)));
        }
        let [(selector, name)] = selectors[..] else {
            let reason = "the request selects a store more than once: send one quorate-tenant or \
                 quorate-job header";
            return Err(Status::invalid_argument(reason));
        };
        let name = String::from_utf8_lossy(name.as_bytes());
        let header = |name: &str| headers.get(name).map(HeaderValue::as_bytes);
        let caller = self.caller(header, certificate);
        // OPERATOR-1: check for root before the lookup, whose error reveals whether the tenant
        // exists.
        let permitted = async {
            let requester = self.requester(&caller).await?;
            self.permit_root(&requester).await.map(|()| requester)
        };
        let operator = match permitted.await {
            Ok(operator) => operator,
            Err(status) => {
                let entry = AuditEntry::new(self.source, method.name()).with_audit_log(&self.node);
                let mut entry = self.begin_audit(entry, &caller).await;
                entry.describe(format_args!("{selector}={name:?}"));
                entry.finish(Outcome::Refused(status.message()));
                return Err(status);
            }
        };
        let api = cluster.operator_api(selector, &name).await?;
        // Finding it may have applied entries that have enabled authentication.
        self.permit_root(&operator).await?;
        if let Requester::User { name, .. } = &operator {
            api.node.logins().identities().name_operator(name);
        }
        Ok(Some((api, operator)))
    }

    /// Waits until `operator` is no longer root. A token that expires meanwhile does not end a
    /// call, since a snapshot may take longer than its TTL.
    async fn revoked(self, operator: Requester) -> Status {
        let is_root = |store: &Store| match (&operator, store.auth()) {
            (_, auth) if !auth.is_enabled() => !self.needs_login(),
            (Requester::User { name, revision }, auth) => {
                let user = auth.users().get(&**name);
                auth.is_logged_in(name, *revision)
                    && user.is_some_and(|user| user.roles.contains(ROOT))
            }
            (
                Requester::Anonymous | Requester::Guest | Requester::Member | Requester::Job(_),
                _,
            ) => false,
        };
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if !matches!(self.view(is_root).await, Ok(true)) {
                return status::auth(Refusal::Denied);
            }
        }
    }
}

impl ClusterApi<'_> {
    /// The API for the clients of a tenant. `node` serves its store.
    pub(crate) fn for_tenant(
        &self,
        node: StoreHandle,
        selection: Selection,
        is_untrusted: bool,
    ) -> Api {
        let resources = self.cluster.tenants.get(&node, &self.api.allowance);
        // The clients of a tenant must not use up the permits that the operator needs in it.
        let is_operator = matches!(selection, Selection::Operator);
        let allowance = if is_operator { &self.api.allowance } else { &resources.allowance };
        let store = StoreApi {
            allowance: allowance.clone(),
            resources,
            node,
            selection,
            is_untrusted,
            ..self.api.clone()
        };
        Api {
            store,
            // Without this handle, no handler can reach the cluster from inside a tenant.
            cluster: None,
        }
    }

    /// `name` is the value of the header `selector`.
    async fn operator_api(&self, selector: &str, name: &str) -> Result<Api, Status> {
        // Always: through another member, the name may have been given to a new store just now.
        self.api.linearize().await?;
        let (store, access) = if selector == tenant::HEADER {
            // Instance 0 matches whichever store has the name now.
            let (name, instance) = name.split_once('/').unwrap_or((name, "0"));
            let instance = u64::from_str_radix(instance, 16).map_err(|_| {
                Status::invalid_argument("the quorate-tenant header must be NAME or NAME/INSTANCE")
            })?;
            let store = self.node.view_cluster(|state| {
                let store = convert::tenant::find(state, name)?;
                let tenant = state.get(store).and_then(Store::tenant);
                if instance != 0 && tenant.is_some_and(|tenant| tenant.instance != instance) {
                    return Err(job::Refusal::OtherInstance(name.to_owned()).into());
                }
                Ok(store)
            });
            (store.await, Access::Operator)
        } else {
            let job = u64::from_str_radix(name, 16).map(JobId).map_err(|_| {
                Status::invalid_argument("the quorate-job header must be a hexadecimal job ID")
            })?;
            let store = self.node.view_cluster(|state| state.job_store(job));
            (store.await.map_err(Into::into), Access::Job(job))
        };
        let store = store.map_err(status::refused)?;
        let node = self.node.for_tenant(store, access);
        let node = node.ok_or_else(|| status::unavailable(Unavailable::TenantClosed))?;
        Ok(self.for_tenant(node, Selection::Operator, false))
    }
}

/// Whether the header applies to a method. Clients send it with all their calls: they log in as a
/// user of the default store, and may read the state of the cluster.
fn acts_in_tenant(method: Method) -> Result<bool, Status> {
    let policy = Policy::of(method);
    match Tenancy::of(method) {
        Tenancy::Store | Tenancy::Operator => Ok(policy.permission != Permission::Login),
        Tenancy::Tenants => Ok(false),
        Tenancy::Cluster if policy.effect == Effect::Read => Ok(false),
        Tenancy::Cluster => Err(Status::invalid_argument(format!(
            "{} applies to the whole cluster: remove the quorate-tenant header (--tenant)",
            method.name()
        ))),
    }
}

/// The body of a response, which ends early with the status of a future (OPERATOR-2).
struct Until(Option<(Body, BoxFuture<'static, Status>)>);

impl hyper::body::Body for Until {
    type Data = Bytes;
    type Error = axum_core::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let Some((body, over)) = &mut self.0 else {
            return Poll::Ready(None);
        };
        let frame = match over.poll_unpin(context) {
            Poll::Ready(status) => Some(Ok(Frame::trailers(unary::trailers(&status)))),
            Poll::Pending => std::task::ready!(Pin::new(body).poll_frame(context)),
        };
        // Nothing may follow trailers or an error, and a finished `over` must not be polled again.
        if !matches!(&frame, Some(Ok(frame)) if frame.is_data()) {
            self.0 = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.0.as_ref().is_none_or(|(body, _)| body.is_end_stream())
    }
}
