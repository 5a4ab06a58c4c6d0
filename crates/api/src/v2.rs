//! etcd's v2 API over HTTP: the tree of keys, the discovery service built on it, and endpoints for members, users,
//! statistics and monitoring.
//!
//! Defines what v2 clients see: paths, methods, redirects, parameters, headers, status codes, JSON,
//! and how watches and long listings are sent. `quorate_store::tree` defines what a command does.
//!
//! Paths are handled as bytes, not by a pattern router, because keys may contain any byte, and an
//! escaped slash is a slash.
//!
//! Source: docs/spec/v2-api.md §1 to §4, one-store.md.

pub(crate) mod access;
mod discovery;
mod error;
mod events;
pub(crate) mod form;
pub(crate) mod json;
mod keys;
mod listing;
pub(crate) mod members;
mod params;
mod path;
mod render;
pub(crate) mod stats;
mod users;
mod watch;
pub(crate) mod wire;

use std::fmt::Display;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::header::{self, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode, Uri};
use hyper::body::Body as _;

use crate::admin::health::{health, probe};
use crate::admin::{debug, metrics};
use crate::gateway::{CallOptions, Gateway};
use crate::{Config, MAX_LIST_ITEMS};
use quorate_net::body::{ArrivingBytes, next_frame};
use quorate_net::tls::Secured;
use quorate_node::Node;
use quorate_node::trace::RequestSpan;

use members::version;

/// Parses the parts of a request like the handlers do.
#[cfg(fuzzing)]
pub(crate) fn fuzz(bytes: &[u8]) {
    let mut parts = bytes.splitn(4, |byte| *byte == b'\n');
    let mut part = || parts.next().unwrap_or_default();
    if let Ok(path) = path::unescape(part(), false) {
        let clean = path::clean(&path);
        assert_eq!(path::is_clean(&path), clean == path);
        assert!(path::is_clean(&clean), "clean is clean");
        let escaped = path::escape(&clean);
        assert_eq!(
            path::unescape(escaped.as_bytes(), false).as_ref(),
            Ok(&clean)
        );
        let key = clean.strip_suffix(b"/").unwrap_or(&clean);
        drop(quorate_store::tree::Path::parse(Bytes::copy_from_slice(
            key,
        )));
    }
    let mut form = form::Form::default();
    let query = part();
    drop(form::media_type(&String::from_utf8_lossy(part())));
    if form.add(part()).and(form.add(query)).is_ok() {
        if let Err(error) =
            params::Params::parse(form, [&Method::GET, &Method::PUT][query.len() % 2])
        {
            let body: Result<serde_json::Value, _> = serde_json::from_slice(error.body().as_ref());
            body.expect("an error is JSON");
        }
    }
}

/// Number of bytes of an unneeded body that are discarded. A larger one closes the connection.
const MAX_UNNEEDED_BYTES: usize = 256 << 10;

/// The paths whose requests are traced, without the part that varies.
const TRACED: [&str; 5] = [
    "/v2/keys",
    "/v2/members",
    "/v2/machines",
    "/v2/stats",
    "/v2/auth",
];

/// Starts the span of a request, if it is traced.
pub(crate) fn trace(node: &Node, request: &Request<Body>) -> Option<RequestSpan> {
    let tracer = node.tracer()?;
    let path = request.uri().path();
    let route = TRACED.into_iter().find(|route| path.starts_with(route))?;
    let scheme = match request.extensions().get::<Secured>() {
        Some(_) => "https",
        None => "http",
    };
    let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    tracer.http(request.method().as_str(), route, (scheme, path), header)
}

/// Answers one request.
pub async fn handle(node: Node, request: Request<Body>) -> Response<Body> {
    handle_with(node, &Config::default(), None, request).await
}

/// Answers one request. `gateway` answers v3's JSON requests, if there is one.
pub(crate) async fn handle_with(
    node: Node,
    config: &Config,
    gateway: Option<&Gateway>,
    mut request: Request<Body>,
) -> Response<Body> {
    let Ok(path) = path::unescape(request.uri().path().as_bytes(), false) else {
        return bad_request();
    };
    let mut response = if request.method() == Method::OPTIONS {
        Response::new(Body::empty())
    } else {
        dispatch(&node, config, gateway, &path, &mut request).await
    };
    discard_unneeded(&mut request, &mut response).await;
    response
}

/// Discards the part of a request's body that its response did not need, or else announces that the
/// connection closes.
pub(crate) async fn discard_unneeded(request: &mut Request<Body>, response: &mut Response<Body>) {
    if request.body().size_hint().lower() > MAX_UNNEEDED_BYTES as u64 {
        let close = HeaderValue::from_static("close");
        response.headers_mut().insert(header::CONNECTION, close);
    } else if !request.headers().contains_key(header::EXPECT) {
        // A client that waits for `100 Continue` is not asked for an unneeded body.
        discard(request.body_mut(), MAX_UNNEEDED_BYTES).await;
    }
}

async fn dispatch(
    node: &Node,
    config: &Config,
    gateway: Option<&Gateway>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    match path {
        b"" => return not_found(),
        b"*" => {
            let close = [(header::CONNECTION, "close")];
            return (StatusCode::BAD_REQUEST, close).into_response();
        }
        _ => {}
    }
    if !path::is_clean(path) {
        return redirect(&path::clean(path), request);
    }
    if let Some(gateway) = gateway.filter(|_| crate::gateway::serves(path)) {
        return gateway
            .respond(path, request, &CallOptions::default())
            .await;
    }
    let token_key = discovery::key(path);
    let is_v2 = path.starts_with(b"/v2/") || path == b"/new" || token_key.is_some();
    if is_v2 && !config.enable_v2 {
        return not_found();
    }
    if let Some(key) = token_key {
        return keys::handle(node, &key, request).await;
    }
    if let Some(response) = observe(node, request.method(), request.uri()).await {
        return response;
    }
    match path {
        b"/new" => discovery::new(node, request).await,
        b"/version" => version(request.method()),
        b"/debug/vars" if request.method() != Method::GET => method_not_allowed("GET"),
        b"/debug/vars" => debug::vars(node, access::Credentials::of(request)).await,
        b"/config/local/log" => debug::log_level(node, config.set_log_level, request).await,
        b"/v2/machines" => members::machines(node, request.method()),
        _ if below(path, b"/v2/members").is_some() => members::members(node, path, request).await,
        _ if path.starts_with(b"/v2/stats/") => stats::stats(node, request.method(), path),
        _ => match (below(path, b"/v2/keys"), path.strip_prefix(b"/v2/auth/")) {
            (Some(key), _) => keys::handle(node, key, request).await,
            (None, Some(path)) => {
                let answer = users::handle(node, path, request).await;
                answer.unwrap_or_else(not_found)
            }
            (None, None) => not_found(),
        },
    }
}

/// Answers the monitoring endpoints, which the metrics URLs also serve.
pub(crate) async fn observe(node: &Node, method: &Method, uri: &Uri) -> Option<Response<Body>> {
    Some(match uri.path() {
        "/metrics" => metrics::respond(node).await,
        "/health" => health(node, method, uri.query()).await,
        path if path.starts_with("/livez") || path.starts_with("/readyz") => {
            probe(node, method, path, uri.query()).await
        }
        _ => return None,
    })
}

/// Returns the part of `path` after `prefix`, if it is empty or begins with a slash.
fn below<'a>(path: &'a [u8], prefix: &[u8]) -> Option<&'a [u8]> {
    path.strip_prefix(prefix)
        .filter(|rest| rest.is_empty() || rest.starts_with(b"/"))
}

/// Discards up to about `limit` bytes of the rest of a body, so that the connection's next request
/// can be read. If that fails, only the connection ends.
async fn discard(body: &mut Body, limit: usize) {
    let mut left = limit;
    while left > 0
        && let Some(Ok(frame)) = next_frame(body).await
    {
        left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
    }
}

/// Redirects to the clean path. As in Go, only GET has a body, and only GET and HEAD a content type.
fn redirect(clean: &[u8], request: &Request<Body>) -> Response<Body> {
    let query = request.uri().query().filter(|query| !query.is_empty());
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let target = path::escape(clean) + &query;
    let mut body = Body::empty();
    if request.method() == Method::GET {
        let shown = target
            .replace('&', "&amp;")
            .replace('<', "&lt;")
            .replace('>', "&gt;");
        let shown = shown.replace('"', "&#34;").replace('\'', "&#39;");
        body = Body::from(format!("<a href=\"{shown}\">Moved Permanently</a>.\n\n"));
    }
    let headers = [(header::LOCATION, path::escape_non_ascii(&target))];
    let response = (StatusCode::MOVED_PERMANENTLY, headers, body).into_response();
    match *request.method() {
        Method::GET | Method::HEAD => {
            let html = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
            (html, response).into_response()
        }
        _ => response,
    }
}

pub(crate) const NOSNIFF: [(HeaderName, &str); 1] = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")];

/// Returns a text response. For client errors, `nosniff` stops browsers from guessing another type.
pub(crate) fn plain(status: StatusCode, text: impl Into<Body>) -> Response<Body> {
    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    let response = (status, kind, text.into()).into_response();
    match status.is_client_error() {
        true => (NOSNIFF, response).into_response(),
        false => response,
    }
}

/// Returns Go's response for an unknown path.
pub(crate) fn not_found() -> Response<Body> {
    plain(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Refuses an invalid request and closes the connection.
fn bad_request() -> Response<Body> {
    let close = [(header::CONNECTION, "close")];
    (StatusCode::BAD_REQUEST, close, "400 Bad Request").into_response()
}

pub(crate) fn method_not_allowed(allow: &'static str) -> Response<Body> {
    let text = plain(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    ([(header::ALLOW, allow)], text).into_response()
}

/// Returns a JSON response without the cluster id.
pub(crate) fn json_only(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let kind = [(header::CONTENT_TYPE, "application/json")];
    (status, kind, body.into()).into_response()
}

/// Returns a JSON response whose headers contain the cluster id.
fn json_response(node: &Node, status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    (cluster_id(node), json_only(status, body)).into_response()
}

/// HTTP status and text of an error outside `/v2/keys`.
struct V2Error(u16, String);

impl V2Error {
    /// Returns the response. Its body has no newline at the end.
    fn into_response(self, node: &Node) -> Response<Body> {
        let status = StatusCode::from_u16(self.0).expect("a constant of this API");
        let text = json::encode(&self.1);
        json_response(node, status, format!("{{\"message\":{text}}}"))
    }

    fn bad_request(why: impl ToString) -> Self {
        Self(400, why.to_string())
    }

    /// The error of a change that was not made. As in etcd, the details are only in the log.
    fn not_changed(why: impl Display) -> Self {
        tracing::warn!(%why, "a v2 request to change members or users failed");
        Self(500, "Internal Server Error".to_owned())
    }
}

/// Reads the body of a request outside `/v2/keys`.
async fn read_body(node: &Node, request: &mut Request<Body>) -> Result<Vec<u8>, V2Error> {
    let body = std::mem::take(request.body_mut());
    let arriving = ArrivingBytes::new(&node.metrics().network);
    let body = keys::read_body(body, node.config().max_request_bytes, arriving).await;
    body.map_err(V2Error::bad_request)
}

/// Refuses a list that has more than [`MAX_LIST_ITEMS`].
fn check_list<T>(list: &[T]) -> Result<(), V2Error> {
    if list.len() <= MAX_LIST_ITEMS {
        return Ok(());
    }
    Err(V2Error::bad_request(format!(
        "a list in the request has {} items: send at most {MAX_LIST_ITEMS} at once",
        list.len()
    )))
}

/// Returns the header with the cluster id.
fn cluster_id(node: &Node) -> [(HeaderName, String); 1] {
    let name = HeaderName::from_static("x-etcd-cluster-id");
    [(name, format!("{:x}", node.cluster_id()))]
}
