//! Selects the API that answers a request.
//!
//! Looks only at a request's content type, path and origin. gRPC goes to `v3`, `/ui/` to `console`, everything else to
//! `v2`, which also serves endpoints such as `/health` and passes JSON requests for v3 to the gateway.

pub mod learner;
mod peers;

use std::pin::Pin;
use std::sync::Arc;

use axum_core::BoxError;
use axum_core::body::Body;
use bytes::Bytes;
use http::header::{CONTENT_TYPE, ORIGIN};
use http::{Request, Response, Version};
use http_body_util::Empty;
use hyper::body::Body as HttpBody;
use quorate_net::limits::Role;
use quorate_net::tls::ClientCertificate;
use quorate_net::{CallResponse, ClientThreads, Handler, Listener, Parsed, Port};
use quorate_node::{Node, peer};
use quorate_proto::method::{Method, UnaryMethod};
use tokio::sync::watch;

use crate::gateway::{self, Gateway};
use crate::grpc::{Effect, Payload, Policy};
use crate::v2::wire::{self, Plain};
use crate::{Config, console, grpc, origin, v2};

/// Answers the requests of one port.
pub struct Routes {
    role: Role,
    config: Config,
    node: Node,
    v3: grpc::Api,
    /// Present on ports for clients.
    gateway: Option<Gateway>,
}

impl Routes {
    /// The routes of a port with this role.
    pub fn new(role: Role, config: Config, node: Node, v3: grpc::Api) -> Self {
        Self {
            role,
            config,
            node,
            gateway: (role == Role::Client).then(|| Gateway::new(v3.clone())),
            v3,
        }
    }

    async fn answer_http(&self, request: Request<Body>) -> Response<Body> {
        if self.role == Role::Peer && peer::is_upgrade(request.headers()) {
            return peers::handle_peer(&self.node, request).await;
        }
        let allowed_origin = match origin::check(&self.config, &request, || only_reads(&request)) {
            Ok(allowed_origin) => allowed_origin,
            Err((status, text)) => return v2::plain(status, text),
        };
        let mut response = match self.role {
            Role::Client if is_grpc(&request) => self.v3.respond(request).await,
            Role::Client => self.answer_client(request).await,
            Role::Peer => peers::handle_peer(&self.node, request).await,
            Role::Metrics => {
                let observed = v2::observe(&self.node, request.method(), request.uri()).await;
                observed.unwrap_or_else(v2::not_found)
            }
        };
        if let Some(allowed_origin) = allowed_origin {
            origin::allow(allowed_origin, response.headers_mut());
        }
        response
    }

    async fn answer_client(&self, request: Request<Body>) -> Response<Body> {
        let (node, config) = (&self.node, &self.config);
        let gateway = self.gateway.as_ref();
        if let Some(gateway) = gateway.filter(|_| console::takes(config.console, &request)) {
            return console::answer(config.console, gateway, request).await;
        }
        let gateway = gateway.filter(|_| config.enable_grpc_gateway);
        let Some(span) = v2::trace(node, &request) else {
            return v2::handle_with(node.clone(), config, gateway, request).await;
        };
        let response = v2::handle_with(node.clone(), config, gateway, request);
        let response = Box::pin(span.run(response)).await;
        span.end_http(response.status().as_u16());
        response
    }
}

/// Serves the connections of a listener on `threads` until the server stops, then waits for those that are open.
///
/// Returns a boxed future, so that the code for requests is compiled only once, in this crate.
pub fn accept(
    listener: Listener,
    port: Arc<Port<Routes>>,
    threads: Arc<ClientThreads>,
    stopping: watch::Receiver<bool>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(quorate_net::accept(listener, port, threads, stopping))
}

impl Handler for Routes {
    type Method = UnaryMethod;
    type Plain = Plain;

    async fn answer<B>(&self, request: Request<B>) -> Response<Body>
    where
        B: HttpBody<Data = Bytes> + Send + Unpin + 'static,
        B::Error: Into<BoxError> + Send,
    {
        let is_from_page = request.headers().contains_key(ORIGIN);
        if self.role == Role::Client && is_grpc(&request) && !is_from_page {
            return self.v3.respond(request).await;
        }
        // Boxed, because otherwise the future of each v3 call would reserve space for this one.
        Box::pin(self.answer_http(request.map(Body::new))).await
    }

    fn method(path: &[u8]) -> Option<UnaryMethod> {
        match Method::find(std::str::from_utf8(path).ok()?)? {
            Method::Unary(method) => Some(method),
            Method::Stream(_) => None,
        }
    }

    fn is_write(method: UnaryMethod) -> bool {
        Policy::of(Method::Unary(method)).effect == Effect::Write
    }

    fn call(
        self: &Arc<Self>,
        method: UnaryMethod,
        request: &quorate_http2::Request,
        client: Option<&ClientCertificate>,
        message: Bytes,
    ) -> impl Future<Output = CallResponse> + Send + use<> {
        let header = |name: &str| request.get(name.as_bytes());
        let admitted = self.v3.admit(Method::Unary(method), header, client);
        let (router, payload) = (self.clone(), Payload::<Empty<Bytes>>::Received(message));
        async move {
            match admitted {
                Ok(admitted) => router.v3.unary(method, admitted, payload).await,
                Err(status) => CallResponse::Http(status.into_http()),
            }
        }
    }

    fn read_plain(&self, input: &[u8]) -> Parsed<Plain> {
        match self.node.tracer() {
            None => wire::read(&self.config, input),
            // `answer_client` traces requests.
            Some(_) => Parsed::Other,
        }
    }

    async fn answer_plain(
        &self,
        request: Plain,
        client: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        request.answer(&self.node, client, is_last).await
    }
}

/// gRPC requires HTTP/2, so a request over HTTP/1.1 is never gRPC, whatever its content type.
fn is_grpc<B>(request: &Request<B>) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == http::Method::POST
        && request
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a request cannot change anything. `GET /new` can, and checks for itself who sent it.
fn only_reads(request: &Request<Body>) -> bool {
    let path = request.uri().path();
    matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS")
        || gateway::only_reads(path.strip_prefix("/ui").unwrap_or(path))
}
