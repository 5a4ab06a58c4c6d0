//! The client library of a worker. Each scenario carries the requests, and injects their faults.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use quorate_migrate::{Cluster, Request, RequestError, Response, Side, Snapshot, Stop, Watch};
use quorate_proto::etcdserverpb::LeaseKeepAliveResponse;
use quorate_store::job::JobId;

/// The client library's timeout for a request with all its attempts, in milliseconds.
pub(crate) const REQUEST_TIMEOUT_MS: u64 = 30_000;

/// Any request of a worker.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all calls use gRPC")]
pub(crate) enum Call {
    Grpc(Request),
    Http(http::Request<String>),
    Snapshot,
    Renew(Vec<i64>),
}

pub(crate) type CallResult = Result<Response, RequestError>;

/// Receives the response to a call.
pub(crate) type ResponseSlot = Rc<RefCell<Option<CallResult>>>;

/// The header with which the operator selects a store.
#[derive(Clone, Debug)]
pub(crate) enum Header {
    None,
    Tenant(String),
    Job(JobId),
}

/// The way from a worker to the clusters.
pub(crate) trait Transport {
    /// Sends a call, and repeats it after a lost connection if it `is_repeatable`.
    fn call(
        &self,
        side: Side,
        header: Header,
        call: Call,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, CallResult>;

    /// Watches all keys from `start_revision` on.
    fn watch(&self, side: Side, header: Header, start_revision: i64) -> Box<dyn Watch>;
}

#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) transport: Rc<dyn Transport>,
    pub(crate) side: Side,
    pub(crate) header: Header,
    /// Empty if the scenario has only gRPC.
    pub(crate) endpoints: Vec<String>,
}

impl Connection {
    async fn call_for<T: 'static>(&self, call: Call) -> Result<T, RequestError> {
        let response = self.transport.call(self.side, self.header.clone(), call, false).await?;
        Ok(*response.downcast().expect("the type of the call"))
    }
}

impl Cluster for Connection {
    fn send(&self, request: Request, is_repeatable: bool) -> LocalBoxFuture<'_, CallResult> {
        self.transport.call(self.side, self.header.clone(), Call::Grpc(request), is_repeatable)
    }

    fn http<'a>(
        &'a self,
        _: &'a str,
        request: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>> {
        Box::pin(async { self.call_for(Call::Http(request)).await.map_err(|error| error.text) })
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        self.transport.watch(self.side, self.header.clone(), start_revision)
    }

    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        Box::pin(async move {
            let snapshot = self.call_for(Call::Snapshot).await?;
            on_progress();
            Ok(snapshot)
        })
    }

    fn renew<'a>(
        &'a self,
        ids: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        Box::pin(async move { self.call_for(Call::Renew(ids.to_vec())).await.unwrap_or(None) })
    }

    fn disconnect(&self) {}

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        Ok(Box::new(self.clone()))
    }

    fn select(&self, job: Option<u64>) -> Result<Box<dyn Cluster>, String> {
        let header = job.map_or(Header::None, |id| Header::Job(JobId(id)));
        Ok(Box::new(Self { header, ..self.clone() }))
    }

    fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    fn login(&self) -> Option<(&str, &str)> {
        None
    }
}
