//! Sends requests to the cluster. Tries the endpoints in turn until the request timeout.
//!
//! Reads are retried after any failure. Writes are retried only if they certainly were not
//! executed: no connection existed yet, or the server says so. Otherwise only the caller can decide
//! whether to repeat the write, so the error says that it may have been executed.
//!
//! A member that is cut off accepts connections, and would hold a request until it times out. So a
//! request requires a leader until it has been tried as often as there are endpoints. After that it
//! does not, because some requests work without one.
//!
//! CLIENT-1: A write that may have been executed is never retried automatically.
//! CLIENT-4: A member without a leader holds no request or login while another endpoint is untried.

#[cfg(test)]
mod tests;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use quorate_net::tls::CertificateFile;
use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::{Reason, Unary};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::{Response, Status};

use crate::error::{Error, ErrorKind};
use crate::links::{Link, Links, RETRY_PAUSE, deadline_after};
use crate::login::Connection;
use crate::settings::{Notice, Settings};
use crate::transport::Transport;
use crate::unary::{AnyResponse, UnaryCall};

/// A client of a cluster, or of one of its members.
///
/// Clones are cheap, and share one connection and one login. A request whose future is dropped may
/// still be executed.
#[derive(Clone)]
pub struct Client {
    pub(crate) links: Arc<Links>,
    /// The request timeout of this clone.
    pub(crate) timeout: Duration,
}

/// Where a call may be sent, and how often.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum CallKind {
    /// It must not be executed twice.
    Once,
    /// It is retried after any failure.
    Repeatable,
    /// A serializable read. It stays on a member without a leader, because a new login would fail
    /// if the cluster has lost its quorum.
    Local,
}

impl CallKind {
    fn of(is_repeatable: bool) -> Self {
        if is_repeatable { Self::Repeatable } else { Self::Once }
    }
}

impl Client {
    /// Creates a client and reads the certificate files. It connects when the first request is
    /// sent.
    ///
    /// # Errors
    /// [`ErrorKind::InvalidSettings`] if there is no endpoint, or a file is invalid.
    pub fn new(settings: Settings) -> Result<Self, Error> {
        Ok(Self {
            timeout: settings.request_timeout,
            links: Arc::new(Links::new(Transport::new(settings)?)),
        })
    }

    /// The settings that it was created with.
    pub fn settings(&self) -> &Settings {
        &self.links.transport.settings
    }

    /// Creates a client of the member at this endpoint, with the same settings.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn member(&self, endpoint: &str) -> Result<Self, Error> {
        Self::new(Settings { endpoints: vec![endpoint.to_owned()], ..self.settings().clone() })
    }

    /// Returns a clone with another request timeout.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { links: self.links.clone(), timeout }
    }

    /// Connects and logs in now, unless it has already.
    ///
    /// # Errors
    /// If no member is reached, or the login fails.
    pub async fn connect(&self) -> Result<(), Error> {
        self.links.connect(deadline_after(self.timeout), false).await.map(drop)
    }

    /// Sends later requests to the next endpoint, after a new login. Those in flight continue.
    pub fn disconnect(&self) {
        self.links.fail_over(&self.links.current());
    }

    /// Describes the files of [`Settings::cacert`] and [`Settings::cert`].
    pub fn certificates(&self) -> Vec<CertificateFile> {
        self.links.transport.certificates()
    }

    /// Warnings about certificates that etcd accepts and Quorate cannot verify: in those files, and
    /// in the chain of the server that it last connected to. `None` if it does not use TLS.
    pub fn unsupported_certificates(&self) -> Option<Vec<String>> {
        self.links.transport.unsupported_certificates()
    }

    /// Sends a request that is safe to repeat.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn read<R: Unary>(&self, request: R) -> Result<R::Response, Error> {
        self.request(request, true).await
    }

    /// Sends a request that must not be executed twice.
    ///
    /// # Errors
    /// Check [`Error::may_be_executed`]. The text says it, too.
    pub async fn write<R: Unary>(&self, request: R) -> Result<R::Response, Error> {
        self.request(request, false).await.map_err(|mut error| {
            if error.may_be_executed() {
                error.message += "; the write may have been executed: check before retrying";
            }
            error
        })
    }

    /// Sends a request, and retries after any failure only if `is_repeatable`.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn request<R: Unary>(
        &self,
        request: R,
        is_repeatable: bool,
    ) -> Result<R::Response, Error> {
        self.check_length(&request)?;
        let range = (&request as &dyn Any).downcast_ref::<RangeRequest>();
        let is_local = range.is_some_and(|range| range.serializable);
        let kind = if is_local { CallKind::Local } else { CallKind::of(is_repeatable) };
        let response = self.call_unary(UnaryCall::new(&request), kind).await?;
        Ok(*response.downcast().expect("the call decodes the response type of its request"))
    }

    /// Not generic, and boxed, so that the retry loop and tonic's client are compiled only once.
    fn call_unary(
        &self,
        call: UnaryCall,
        kind: CallKind,
    ) -> BoxFuture<'_, Result<AnyResponse, Error>> {
        let limit = self.settings().receive_limit();
        let rpc = move |connection| call.clone().send(connection, limit);
        Box::pin(async move { Ok(self.call_on_link(rpc, kind).await?.0) })
    }

    /// Checks a request against [`Settings::max_request_bytes`].
    ///
    /// # Errors
    /// If it is longer.
    pub fn check_length(&self, request: &impl Unary) -> Result<(), Error> {
        let limit = self.settings().max_request_bytes;
        if limit == 0 || request.encoded_len() <= limit {
            return Ok(());
        }
        let status = Status::out_of_range(format!(
            "trying to send message larger than max ({} vs. {limit}): raise `max_request_bytes`",
            request.encoded_len()
        ));
        Err(Reason::RequestTooLarge.attach(status).into())
    }

    /// Calls any gRPC method, including streaming ones. Retries after any failure only if
    /// `is_repeatable`.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub async fn call<T, F>(
        &self,
        rpc: impl Fn(Connection) -> F,
        is_repeatable: bool,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        Ok(self.call_on_link(rpc, CallKind::of(is_repeatable)).await?.0)
    }

    /// Also returns the link, for a stream that may fail later.
    pub(crate) async fn call_on_link<T, F>(
        &self,
        rpc: impl Fn(Connection) -> F,
        kind: CallKind,
    ) -> Result<(T, Arc<Link>), Error>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let deadline = deadline_after(self.timeout);
        let is_repeatable = kind != CallKind::Once;
        let endpoint_count = self.settings().endpoints.len();
        let prefers_leader = kind != CallKind::Local && endpoint_count > 1;
        let mut attempts = 0;
        let mut may_be_executed = false;
        let error = loop {
            assert!(
                is_repeatable || !may_be_executed,
                "CLIENT-1: a write is executed at most once"
            );
            let requires_leader = prefers_leader && attempts < endpoint_count;
            attempts += 1;
            let (link, connection) = match self.links.connect(deadline, requires_leader).await {
                Ok(connected) => connected,
                Err(error) => break error,
            };
            let status = match timeout_at(deadline, rpc(connection)).await {
                Ok(Ok(response)) => return Ok((response.into_inner(), link)),
                Ok(Err(status)) => status,
                Err(_) => Status::deadline_exceeded("context deadline exceeded"),
            };
            let error = self.links.fail(&link, status);
            may_be_executed |= error.may_be_executed();
            let can_retry = error.fails_over && (is_repeatable || !may_be_executed);
            if !can_retry || Instant::now() + RETRY_PAUSE >= deadline {
                break error;
            }
            self.settings().notify(Notice::Debug(&format!("{error}; retrying")));
            sleep(RETRY_PAUSE).await;
        };
        Err(if may_be_executed { error.possibly_executed() } else { error })
    }

    /// Returns the body at a path of the first endpoint, such as `/metrics`.
    ///
    /// # Errors
    /// If the server does not respond.
    pub async fn http_get(&self, path: &str) -> Result<String, Error> {
        let request = hyper::Request::get(path).body(String::new());
        let invalid = |error| Error::new(ErrorKind::Refused, None, format!("{path}: {error}"));
        let request = request.map_err(invalid)?;
        let response = self.http(&self.settings().endpoints[0], request).await?;
        Ok(String::from_utf8_lossy(response.body()).into_owned())
    }

    /// Sends a request to an endpoint with HTTP/1.1, on a new connection. Its URI has only a path
    /// and a query.
    ///
    /// # Errors
    /// If there is no complete response within the request timeout.
    pub async fn http(
        &self,
        endpoint: &str,
        request: hyper::Request<String>,
    ) -> Result<hyper::Response<Bytes>, Error> {
        let action = format!("{} {} at {endpoint}", request.method(), request.uri());
        let response = timeout(self.timeout, self.links.transport.http(endpoint, request)).await;
        let response = response.unwrap_or_else(|_| Err("timed out".into()));
        response.map_err(|error| {
            Error::new(ErrorKind::OutcomeUnknown, None, format!("cannot {action}: {error}"))
        })
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Client")
            .field("endpoints", &self.settings().endpoints)
            .finish_non_exhaustive()
    }
}
