//! Selects the API that serves a request. Every request to every port passes here.
//!
//! | port | request | module |
//! |---|---|---|
//! | client | HTTP/2 with the content type of gRPC | `grpc` |
//! | client | `/ui/` | `console`, which passes calls on to `gateway`, and the rest to the pages |
//! | client | `/v3/`, `/v3beta/` | `gateway`, which passes calls on to `grpc` |
//! | client | `/v2/`, `/new`, a discovery token | `v2` |
//! | client | any other path, such as `/health` or `/version` | `admin` |
//! | metrics | any | `admin::monitor` |
//! | peer | any | `router::peers` |
//!
//! Requests of web pages must first pass `origin`.

pub(crate) mod fast_path;
pub mod join;
pub mod learner;
mod members;
mod peers;
mod route;

use std::pin::Pin;
use std::sync::Arc;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, ORIGIN};
use http::{Request, Response, StatusCode, Version};
use quorate_net::limits::Role;
use quorate_net::memory::{CallMemory, Purpose};
use quorate_net::tls::ClientCertificate;
use quorate_net::websocket;
use quorate_net::{CallResponse, ClientThreads, Handler, Listener, Parsed, Port};
use quorate_node::peer;
use quorate_proto::method::{Method, UnaryMethod};
use tokio::sync::watch;
use tonic::Status;

use crate::audit::Source;
use crate::gateway::Gateway;
use crate::grpc::{Admitted, Payload};
use crate::web::{self, RequestLine, path};
use crate::{Config, admin, console, gateway, grpc, origin, v2};
use fast_path::FastRequest;
use route::Route;

/// Serves the requests to one port.
pub struct Router {
    role: Role,
    config: Config,
    grpc: grpc::Api,
    gateway: Gateway,
    metrics: Arc<admin::Renderer>,
}

impl Router {
    /// Creates the router of a port with this role.
    pub fn new(role: Role, config: Config, grpc: grpc::Api) -> Self {
        Self { role, config, gateway: Gateway::new(grpc.clone()), grpc, metrics: Arc::default() }
    }

    /// Whether a request is a gRPC call that no web page has sent, and so skips [`origin::check`].
    fn is_plain_grpc(&self, request: &Request<Body>) -> bool {
        self.role == Role::Client && is_grpc(request) && !request.headers().contains_key(ORIGIN)
    }

    /// Serves a request that a web page may have sent.
    async fn respond_http(
        &self,
        memory: &CallMemory<'_>,
        mut request: Request<Body>,
    ) -> Response<Body> {
        let node = &self.grpc.node;
        // A web page can send neither a peer upgrade nor proof of the join secret, so these
        // requests skip the origin check.
        if self.role == Role::Peer && peer::is_upgrade(request.headers()) {
            return peers::respond(node, request).await;
        }
        if self.role == Role::Peer && join::is_trusted(&request) {
            return join::respond(node, request).await;
        }
        if let Some(survivor) = &self.config.survivor
            && join::is_rescue(self.role, &request)
        {
            return join::respond_to_rescue(survivor.clone(), request).await;
        }
        if websocket::is_upgrade(&request) {
            origin::remove_library_origin(request.headers_mut());
        }
        let allowed_origin = match origin::check(&self.config, &request, || only_reads(&request)) {
            Ok(allowed_origin) => allowed_origin,
            Err((status, text)) => return web::text_response(status, text),
        };
        let mut response = match self.role {
            Role::Client if is_grpc(&request) => self.grpc.respond(memory, request).await,
            Role::Client => self.respond_client(memory, request).await,
            Role::Peer if is_grpc(&request) => wrong_port("peer"),
            Role::Peer => peers::respond(node, request).await,
            Role::Metrics if is_grpc(&request) => wrong_port("metrics"),
            Role::Metrics => {
                let line = RequestLine::of(&request, request.uri().path().as_bytes());
                admin::monitor(node, &self.metrics, line).await
            }
        };
        if let Some(allowed_origin) = allowed_origin {
            origin::allow(allowed_origin, response.headers_mut());
        }
        response
    }

    async fn respond_client(
        &self,
        memory: &CallMemory<'_>,
        mut request: Request<Body>,
    ) -> Response<Body> {
        let console = self.config.console;
        let mut response = if let Some(pages) = self.config.console_pages
            && console::serves(console, &request)
        {
            console::respond(memory, console, pages, &self.gateway, &mut request).await
        } else if let Ok(path) = path::unescape(request.uri().path().as_bytes(), false) {
            self.respond_by_path(memory, &path, &mut request).await
        } else {
            return web::bad_request();
        };
        // On HTTP/1.1, an unread body would block the connection's next request.
        web::discard_unneeded(&mut request, &mut response).await;
        response
    }

    /// `path` is unescaped.
    async fn respond_by_path(
        &self,
        memory: &CallMemory<'_>,
        path: &[u8],
        request: &mut Request<Body>,
    ) -> Response<Body> {
        let node = &self.grpc.node;
        match Route::of(&self.config, request.method(), path) {
            Route::Options => Response::new(Body::empty()),
            Route::Asterisk => (StatusCode::BAD_REQUEST, [(CONNECTION, "close")]).into_response(),
            Route::Redirect => web::redirect(&path::clean(path), request),
            Route::V2 => v2::respond(node, memory, path, request).await,
            Route::Gateway if websocket::is_upgrade(request) => {
                self.gateway.upgrade(path, request, &self.config.cors).await
            }
            Route::Gateway => self.gateway.respond(memory, path, request, Source::Gateway).await,
            Route::Admin => admin::respond(node, &self.config, &self.metrics, path, request).await,
        }
    }
}

/// Serves the connections of a listener on `threads` until the server stops, then waits for those
/// that are open.
///
/// Returns a boxed future, so that the code for requests is compiled only once, in this crate.
pub fn accept(
    listener: Listener,
    port: Arc<Port<Router>>,
    threads: Arc<ClientThreads>,
    stopping: watch::Receiver<bool>,
) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(quorate_net::accept(listener, port, threads, stopping))
}

impl Handler for Router {
    type Method = UnaryMethod;
    type Admitted = Admitted;
    type FastRequest = FastRequest;

    async fn respond(&self, memory: &CallMemory<'_>, request: Request<Body>) -> Response<Body> {
        if self.is_plain_grpc(&request) {
            return self.grpc.respond(memory, request).await;
        }
        // Boxed, to keep the future of each gRPC call small.
        let mut response = Box::pin(self.respond_http(memory, request)).await;
        if self.role == Role::Peer {
            peer::write_protocol(response.headers_mut());
        }
        response
    }

    fn method(path: &[u8]) -> Option<UnaryMethod> {
        match Method::find(std::str::from_utf8(path).ok()?)? {
            Method::Unary(method) => Some(method),
            Method::Stream(_) => None,
        }
    }

    fn input_purpose(path: &[u8]) -> Purpose {
        let method = std::str::from_utf8(path).ok().and_then(Method::find);
        method.or_else(|| gateway::method(path)).map_or(Purpose::Input, grpc::input_purpose)
    }

    fn admit(
        &self,
        method: UnaryMethod,
        request: &quorate_http2::Request,
        client: Option<&ClientCertificate>,
    ) -> Result<Admitted, Box<Response<Body>>> {
        let header = |name: &str| request.get(name.as_bytes());
        let admitted = self.grpc.admit(Method::Unary(method), header, client);
        admitted.map_err(|status| Box::new(status.into_http()))
    }

    fn call(
        &self,
        memory: &CallMemory<'_>,
        method: UnaryMethod,
        admitted: Admitted,
        message: Bytes,
    ) -> impl Future<Output = CallResponse> + Send {
        self.grpc.unary(memory, method, admitted, Payload::Received(message))
    }

    fn parse_fast(&self, input: &[u8]) -> Parsed<FastRequest> {
        fast_path::parse(&self.config, Some(&self.grpc.node), input)
    }

    async fn respond_fast(
        &self,
        memory: &CallMemory<'_>,
        request: FastRequest,
        client: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        request.respond(&self.grpc.node, memory, client, is_last).await
    }
}

/// Refuses a gRPC call to a port that is not for clients. Clients do not retry after this status.
fn wrong_port(kind: &str) -> Response<Body> {
    let text = format!("this is a {kind} port: connect to one of the member's client URLs");
    Status::unimplemented(text).into_http()
}

/// gRPC requires HTTP/2, so a request over HTTP/1.1 is never gRPC, whatever its content type.
fn is_grpc(request: &Request<Body>) -> bool {
    request.version() == Version::HTTP_2
        && request.method() == http::Method::POST
        && request
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}

/// Whether a request cannot change anything. `GET /new` can, and checks for itself who sent it.
fn only_reads(request: &Request<Body>) -> bool {
    if websocket::is_upgrade(request) {
        return false;
    }
    let path = request.uri().path();
    matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS")
        || gateway::only_reads(path.trim_prefix("/ui"))
}
