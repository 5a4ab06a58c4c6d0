//! Answers v3 calls: checks their metadata, counts them, and passes them to the module of their service.
//!
//! [`Api::call`] answers unary calls, [`Api::stream`] all others.

use std::convert::Infallible;
use std::future::ready;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum_core::body::Body;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http::{HeaderValue, Request, Response};
use hyper::body::Body as HttpBody;
use quorate_net::body::ArrivingBytes;
use quorate_net::tls::ClientCertificate;
use quorate_net::{CallResponse, Continuous};
use tokio::sync::Semaphore;
use tonic::{Code, Status};
use tower::Service;

use super::messages::{self, Messages, Responses};
use super::unary::{self, PREFIX_BYTES, UnaryResponse, decode};
use super::{Api, admission, health, kv, lease, limits, snapshot, status};
use crate::audit::Source;
use quorate_node::Node;
use quorate_node::auth::Caller;
use quorate_node::metrics::{
    AUTH, CLUSTER, Call, ELECTION, INSPECT, KV, Kind, LEASE, LOCK, MAINTENANCE, MIRROR, MethodId,
    Metrics, WATCH,
};
use quorate_node::trace::RequestSpan;

impl Api {
    /// Creates the v3 API of a member. `progress_interval` is etcd's `watch-progress-notify-interval`.
    pub fn new(node: Node, progress_interval: Duration) -> Self {
        Self {
            receive_bytes: limits::receive_bytes(node.config()),
            lease_ids: Arc::new(lease::Ids::new(node.member_id())),
            node,
            source: Source::Grpc,
            hashes: Arc::default(),
            progress_interval,
            whole: kv::Bounds::DEFAULT,
            recent_events: Arc::default(),
            snapshots: Arc::new(Semaphore::new(snapshot::MAX_SNAPSHOTS)),
            mirror_proposed: Default::default(),
        }
    }

    /// Sets the largest range response, in keys and bytes, that is sent as a whole. Larger ones are
    /// sent in pieces.
    #[must_use]
    pub fn with_unsplit_range_limits(mut self, keys: usize, bytes: usize) -> Self {
        (self.whole.keys, self.whole.bytes) = (keys, bytes);
        self
    }

    /// The same API for calls from another source.
    pub(crate) fn with_source(&self, source: Source) -> Self {
        Self {
            source,
            ..self.clone()
        }
    }

    /// Maximum request size, in bytes.
    pub(crate) fn receive_bytes(&self) -> usize {
        self.receive_bytes
    }

    /// Maximum size of a unary request, in bytes.
    fn limit(&self, method: MethodId) -> usize {
        match method.get().0 {
            MIRROR => limits::MIRROR_REQUEST_BYTES,
            _ => self.receive_bytes,
        }
    }

    /// Counts the bytes of a request while it is being received.
    pub(crate) fn arriving(&self) -> ArrivingBytes {
        ArrivingBytes::new(&self.node.metrics().network)
    }

    /// Answers a call.
    pub async fn answer<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<axum_core::BoxError>,
    {
        let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
        let path = request.uri().path();
        if let Err(status) = self.admit(path, header) {
            return status.into_http();
        }
        let Some(method) = MethodId::find(path) else {
            return status::unknown_path(path).into_http();
        };
        let caller = caller(header, request.extensions().get());
        let span = self.trace(method, header);
        if method.get().2 != Kind::Unary {
            // Boxed to keep the future of the frequent calls small.
            return Box::pin(self.stream(method, caller, span, request.map(Body::new))).await;
        }
        let request = self.receive(method, &caller, request.into_body());
        match self.call(method, &caller, span, request).await {
            CallResponse::Message(message) => unary::respond(message),
            CallResponse::Http(response) => response,
        }
    }

    /// Receives the body of a call that has one message.
    fn receive<'a, B>(
        &'a self,
        method: MethodId,
        caller: &'a Caller,
        body: B,
    ) -> impl Future<Output = Result<Bytes, Status>>
    where
        B: HttpBody<Data = Bytes> + Unpin,
        B::Error: Into<axum_core::BoxError>,
    {
        let network = &self.node.metrics().network;
        let admit_long = move || self.admit_long(method, caller).boxed();
        unary::receive(body, self.limit(method), network, admit_long)
    }

    /// Checks whether the call is allowed now, by its method and headers.
    ///
    /// # Errors
    /// The status to respond with.
    pub(crate) fn admit<'a>(
        &self,
        path: &str,
        header: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Result<(), Status> {
        admission::check(path, header, &self.node)
    }

    /// Starts the span of a call, if it is traced.
    pub(crate) fn trace<'a>(
        &self,
        method: MethodId,
        header: impl Fn(&str) -> Option<&'a [u8]>,
    ) -> Option<RequestSpan> {
        let (service, name, _) = method.get();
        self.node.tracer()?.call(service, name, header)
    }

    /// Answers a unary call. The caller has checked the headers with [`Self::admit`].
    pub(crate) async fn call(
        &self,
        method: MethodId,
        caller: &Caller,
        span: Option<RequestSpan>,
        request: impl Future<Output = Result<Bytes, Status>>,
    ) -> CallResponse {
        let metrics = self.node.metrics();
        let call = Call::begin(&**metrics, method, span);
        let message = |received| unary::message(received, self.limit(method));
        let answer = match request.await.and_then(message) {
            Ok(message) => {
                metrics.received_bytes.add(message.len() as u64);
                match &call.span {
                    None => self.execute(method, caller, message).await,
                    // Boxed to keep the future of calls that are not traced small.
                    Some(span) => Box::pin(span.run(self.execute(method, caller, message))).await,
                }
            }
            Err(status) => Err(status),
        };
        match answer {
            Ok(UnaryResponse::Whole(message)) => {
                let bytes = message.len() - PREFIX_BYTES;
                metrics.sent_bytes.add(bytes as u64);
                self.report_if_slow(method, call.end(Code::Ok));
                CallResponse::Message(message)
            }
            Ok(UnaryResponse::Pieces(listing)) => {
                let call = call.handed_to(metrics.clone());
                CallResponse::Http(unary::grpc(listing.into_body(call)))
            }
            Err(status) => {
                self.report_if_slow(method, call.end(status.code()));
                CallResponse::Http(status.into_http())
            }
        }
    }

    /// Logs a call that took long, unless it waits for something by design.
    fn report_if_slow(&self, method: MethodId, took: Duration) {
        let (service, name, _) = method.get();
        let waits = service == LOCK || service == ELECTION || name == "Compact";
        if !waits {
            self.node.report_if_slow(name, took);
        }
    }

    async fn execute(
        &self,
        method: MethodId,
        caller: &Caller,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        match self.is_audited(method) {
            // Boxed to keep the future of the frequent calls small.
            true => Box::pin(self.execute_audited(method, caller, message)).await,
            false => self.dispatch(method, caller, message).await,
        }
    }

    /// Passes a unary call to the module of its service.
    pub(super) async fn dispatch(
        &self,
        method: MethodId,
        caller: &Caller,
        message: Bytes,
    ) -> Result<UnaryResponse, Status> {
        let (service, name, _) = method.get();
        // Boxed to keep the future of the frequent calls small.
        let answer: Pin<Box<dyn Future<Output = Result<Bytes, Status>> + Send>> = match service {
            KV => return self.kv(name, caller, message).await,
            LEASE => Box::pin(self.lease(name, caller, message)),
            CLUSTER => Box::pin(self.cluster(name, caller, message)),
            MAINTENANCE => Box::pin(self.maintenance(name, caller, message)),
            AUTH => Box::pin(self.auth(name, caller, message)),
            INSPECT => Box::pin(self.inspect(name, caller, message)),
            MIRROR => Box::pin(self.mirror(name, caller, message)),
            LOCK | ELECTION => Box::pin(self.recipe(name, caller, message)),
            _ => Box::pin(ready(self.health(name, message))),
        };
        answer.await.map(UnaryResponse::Whole)
    }

    /// Answers a streaming call.
    async fn stream(
        &self,
        method: MethodId,
        caller: Caller,
        span: Option<RequestSpan>,
        request: Request<Body>,
    ) -> Response<Body> {
        let call = Call::begin(self.node.metrics().clone(), method, span);
        let over = self.over(admission::needs_leader(request.headers()));
        let body = request.into_body();
        let responses = match method.get() {
            (WATCH, ..) => {
                let requests = self.messages(&caller, body, &call);
                return self.watch(call, caller, requests, over).await;
            }
            (LEASE, ..) => {
                let requests = self.messages(&caller, body, &call);
                Ok(self.keep_alives(caller, requests))
            }
            (service, ..) => self.responses(service, caller, body, &call).await,
        };
        match responses {
            Ok(responses) => {
                let mut response = messages::respond(call, over, responses);
                if method.get().2 == Kind::BidiStream {
                    response.extensions_mut().insert(Continuous);
                }
                response
            }
            Err(status) => {
                call.end(status.code());
                status.into_http()
            }
        }
    }

    /// Returns the requests of a call that has several.
    fn messages<Q: prost::Message + Default>(
        &self,
        caller: &Caller,
        body: Body,
        call: &Call<Arc<Metrics>>,
    ) -> Messages<Q> {
        let (api, caller) = (self.clone(), caller.clone());
        let admit_long = Box::new(move || api.check_login(&caller));
        Messages::new(body, self.receive_bytes, call, admit_long)
    }

    /// Starts a server-streaming call. Each service has at most one method of this kind.
    async fn responses(
        &self,
        service: &str,
        caller: Caller,
        body: Body,
        call: &Call<Arc<Metrics>>,
    ) -> Result<Responses, Status> {
        let received = self.receive(call.method, &caller, body).await?;
        let message = unary::message(received, self.receive_bytes)?;
        call.metrics.received(call.method, message.len());
        match service {
            KV => self.range_stream(&caller, decode(message)?).await,
            MAINTENANCE => self.snapshot(&caller).await,
            ELECTION => Ok(self.observe(caller, decode(message)?)),
            _ => Ok(health::watch(self.node.clone(), decode(message)?)),
        }
    }
}

/// Reads the caller's credentials. gRPC clients send their token in the header `token`, clients of
/// the HTTP gateway in `authorization`.
pub(crate) fn caller<'a>(
    header: impl Fn(&str) -> Option<&'a [u8]>,
    certificate: Option<&ClientCertificate>,
) -> Caller {
    let shown = header("token").or_else(|| header("authorization"));
    Caller::of(shown, certificate)
}

/// Lets a client in the same process use this instead of a connection.
impl<B> Service<Request<B>> for Api
where
    B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
    B::Error: Into<axum_core::BoxError> + Send,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Body>, Infallible>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let api = self.clone();
        Box::pin(async move { Ok(api.answer(request).await) })
    }
}
