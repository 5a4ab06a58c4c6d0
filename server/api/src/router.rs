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
//! A connection has a router of its own, which first selects its store (`router::target`). Requests
//! of a tenant must then be within its limits (`router::metered`), and those of web pages must pass
//! `origin`.

pub(crate) mod fast_path;
pub mod join;
pub mod learner;
mod members;
mod metered;
mod peers;
mod route;
mod target;

use std::pin::Pin;
use std::sync::Arc;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::header::{CONNECTION, CONTENT_TYPE, ORIGIN};
use http::{Request, Response, StatusCode, Version};
use quorate_net::limits::Role;
use quorate_net::tls::ClientCertificate;
use quorate_net::websocket;
use quorate_net::{CallResponse, ClientInfo, ClientThreads, Handler, Listener, Parsed, Port};
use quorate_node::peer;
use quorate_proto::method::{Method, UnaryMethod};
use tokio::sync::watch;

use crate::audit::Source;
use crate::grpc::{Effect, Payload, Policy};
use crate::web::login::{self, Credentials, Untrusted};
use crate::web::{self, RequestLine, path};
use crate::{Config, admin, console, exposure, gateway, grpc, origin, tenant, v2};
use fast_path::FastRequest;
use metered::Format;
use route::Route;
use target::{Hosts, Refusal, Selector, Target};

/// Serves the requests of one connection.
pub struct Router {
    role: Role,
    config: Arc<Config>,
    selector: Selector,
}

impl Router {
    /// The router of a port with this role, from which those of its connections are made. It
    /// serves requests like that of a local connection without TLS.
    pub fn new(role: Role, mut config: Config, mut grpc: grpc::Api) -> Self {
        // Only client ports serve tenants.
        if role != Role::Client {
            config.tenant_domain = None;
        }
        if let Some(cluster) = &mut grpc.cluster {
            cluster.tenant_domain.clone_from(&config.tenant_domain);
        }
        let config = Arc::new(config);
        Self {
            role,
            selector: Selector::new(config.clone(), Arc::new(grpc), ClientInfo::default()),
            config,
        }
    }

    fn target(&self) -> &Target {
        self.selector.target().expect("`takes_call` has found it")
    }

    /// Whether a request is a gRPC call that no web page has sent, and so skips [`origin::check`].
    fn is_plain_grpc(&self, request: &Request<Body>) -> bool {
        self.role == Role::Client && is_grpc(request) && !request.headers().contains_key(ORIGIN)
    }

    /// Serves a request that a web page may have sent.
    async fn respond_http(&self, target: &Target, request: Request<Body>) -> Response<Body> {
        // Only for the other ports, which serve no tenants.
        let node = self.selector.node();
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
        let allowed_origin = match origin::check(&self.config, &request, || only_reads(&request)) {
            Ok(allowed_origin) => allowed_origin,
            Err((status, text)) => return web::text_response(status, text),
        };
        let mut response = match self.role {
            Role::Client if is_grpc(&request) => target.grpc.respond(request).await,
            Role::Client => self.respond_client(target, request).await,
            Role::Peer => peers::respond(node, request).await,
            Role::Metrics => {
                let line = RequestLine::of(&request, request.uri().path().as_bytes());
                admin::monitor(node, &self.config, self.role, line).await
            }
        };
        if let Some(allowed_origin) = allowed_origin {
            origin::allow(allowed_origin, response.headers_mut());
        }
        response
    }

    async fn respond_client(&self, target: &Target, mut request: Request<Body>) -> Response<Body> {
        // v2 and the admin endpoints do not get the API, and read this from the request.
        if target.grpc.is_untrusted {
            request.extensions_mut().insert(Untrusted);
        }
        let console = self.config.console;
        let mut response = if let Some(pages) = self.config.console_pages
            && console::serves(console, &request)
        {
            console::respond(console, pages, &target.gateway(), &mut request).await
        } else if let Ok(path) = path::unescape(request.uri().path().as_bytes(), false) {
            self.respond_by_path(target, &path, &mut request).await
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
        target: &Target,
        path: &[u8],
        request: &mut Request<Body>,
    ) -> Response<Body> {
        let (api, config) = (&target.grpc, &*self.config);
        let cluster = api.cluster_node();
        let route = Route::of(config, request.method(), path);
        if matches!(route, Route::V2 | Route::Admin)
            && let Some(refusal) = refuse_without_policy(api, path, request).await
        {
            return refusal;
        }
        match route {
            Route::Options => Response::new(Body::empty()),
            Route::Asterisk => (StatusCode::BAD_REQUEST, [(CONNECTION, "close")]).into_response(),
            Route::Redirect => web::redirect(&path::clean(path), request),
            Route::V2 => v2::respond(&api.node, cluster, &api.selection, path, request).await,
            Route::Gateway if websocket::is_upgrade(request) => {
                target.gateway().upgrade(path, request, &config.cors).await
            }
            Route::Gateway => {
                let gateway = target.gateway();
                gateway.respond(path, request, Source::Gateway).await
            }
            Route::Admin => match cluster {
                Some(node) => admin::respond(node, config, path, request).await,
                None => admin::respond_in_tenant(&api.node, RequestLine::of(request, path)).await,
            },
        }
    }
}

/// Protects tenants on the paths that are not methods of v3, whose [`Policy`] does that.
async fn refuse_without_policy(
    api: &grpc::Api,
    path: &[u8],
    request: &mut Request<Body>,
) -> Option<Response<Body>> {
    if tenant::has_header(request.headers()) {
        let text = "the quorate-tenant and quorate-job headers are only for the v3 API: use the \
            tenant's host name or certificate\n";
        return Some(web::text_response(StatusCode::BAD_REQUEST, text));
    }
    // The rest enforces EXPOSURE-1, which concerns only the default store. Probes stay open, since
    // load balancers and the kubelet do not log in.
    if api.cluster.is_none() || !api.needs_login() || admin::is_probe(path) {
        return None;
    }
    if !api.node.logins().identities().is_enabled() {
        let text = format!("{}\n", exposure::UNPROTECTED);
        return Some(web::text_response(StatusCode::FORBIDDEN, text));
    }
    // Keys have their own permissions. The rest shows the load of the cluster.
    if path::below(path, b"/v2/keys").is_some() {
        return None;
    }
    login::root(&api.node, Credentials::of(request)).await.err()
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
    type FastRequest = FastRequest;

    fn for_connection(self: &Arc<Self>, client: ClientInfo) -> Arc<Self> {
        Arc::new(Self {
            role: self.role,
            config: self.config.clone(),
            selector: self.selector.for_connection(match self.role {
                Role::Client => client,
                // Ignore the certificate and server name, so that they cannot select a tenant.
                Role::Peer | Role::Metrics => ClientInfo::default(),
            }),
        })
    }

    async fn connected(&self) {
        self.selector.charge_handshake().await;
    }

    async fn respond(&self, request: Request<Body>) -> Response<Body> {
        // Usually the connection's store is already known, and no lock is needed.
        let target = match self.selector.selected(|| Hosts::of(&request).single()) {
            Some(target) => target,
            None => {
                let format = Format::of(&request, is_grpc(&request));
                let is_keep_alive = format.method(&request) == Some(metered::KEEP_ALIVE);
                // Boxed, like the following, to keep the future of each gRPC call small.
                let selecting = Box::pin(self.selector.select(Hosts::of(&request), is_keep_alive));
                match selecting.await {
                    Ok(target) => target,
                    Err(Refusal::Exceeded(refusal)) => {
                        return Box::pin(format.refuse(refusal)).await;
                    }
                    Err(refusal) => return refusal.into_response(is_grpc(&request)),
                }
            }
        };
        if let Some(scope) = target.metered_scope() {
            let format = Format::of(&request, is_grpc(&request));
            let respond = |request| async move {
                if self.is_plain_grpc(&request) {
                    return target.grpc.respond(request).await;
                }
                self.respond_http(target, request).await
            };
            return Box::pin(metered::serve(scope, format, request, respond)).await;
        }
        if self.is_plain_grpc(&request) {
            return target.grpc.respond(request).await;
        }
        Box::pin(self.respond_http(target, request)).await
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

    fn takes_call(&self, request: &quorate_http2::Request) -> bool {
        let host = || request.get(b"host").is_none().then(|| request.authority());
        let lacks = |name: &str| request.get(name.as_bytes()).is_none();
        // `call` cannot wait for a store lookup, so any request that needs one goes to `respond`.
        self.selector.selected(host).is_some() && tenant::HEADERS.into_iter().all(lacks)
    }

    fn call(
        self: &Arc<Self>,
        method: UnaryMethod,
        request: &quorate_http2::Request,
        client: Option<&ClientCertificate>,
        message: Bytes,
    ) -> impl Future<Output = CallResponse> + Send + use<> {
        // The future cannot borrow the request, so everything that reads headers runs before it.
        let header = |name: &str| request.get(name.as_bytes());
        let api = &self.target().grpc;
        let scope = self.target().metered_scope();
        let charge = scope.map(|scope| scope.meter.begin_request(false, message.len()));
        // A refused message is freed at once.
        let admitted = charge.transpose().map(|charge| {
            let admitted = api.admit(Method::Unary(method), header, client);
            (charge, admitted, Payload::Received(message))
        });
        let router = self.clone();
        async move {
            match admitted {
                Ok((charge, Ok(admitted), payload)) => {
                    let response = router.target().grpc.unary(method, admitted, payload).await;
                    metered::finish_call(charge, response)
                }
                Ok((_, Err(status), _)) => CallResponse::Http(status.into_http()),
                Err(refusal) => CallResponse::Http(Box::pin(Format::Grpc.refuse(refusal)).await),
            }
        }
    }

    fn parse_fast(&self, input: &[u8]) -> Parsed<FastRequest> {
        let node = &self.selector.default.node;
        let takes_host = |host: &[u8]| self.selector.is_default(host);
        fast_path::parse(&self.config, Some(node), takes_host, input)
    }

    async fn respond_fast(
        &self,
        request: FastRequest,
        client: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool + Send,
    ) -> (Vec<u8>, Option<Body>) {
        let node = &self.selector.default.node;
        request.respond(node, client, is_last).await
    }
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
        || gateway::only_reads(path.strip_prefix("/ui").unwrap_or(path))
}
