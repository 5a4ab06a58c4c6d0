//! etcd's v2 API over HTTP: the tree of keys, the discovery service built on it, and endpoints for
//! members, users and statistics.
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
mod keys;
mod listing;
pub(crate) mod members;
mod params;
mod render;
mod request;
mod response;
pub(crate) mod stats;
mod users;
mod watch;
pub(crate) mod wire;

use axum_core::body::Body;
use http::header::HeaderValue;
use http::{Request, Response};
use quorate_net::tls::Secured;
use quorate_node::Node;
use quorate_node::trace::RequestSpan;

use crate::web::not_found;
use crate::web::path::below;

/// Parses the parts of a request like the handlers do.
#[cfg(fuzzing)]
pub(crate) fn fuzz(bytes: &[u8]) {
    use crate::web::{form, path};
    use bytes::Bytes;
    use http::Method;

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

/// The paths whose requests are traced, without the part that varies.
const TRACED: [&str; 5] = [
    "/v2/keys",
    "/v2/members",
    "/v2/machines",
    "/v2/stats",
    "/v2/auth",
];

/// Starts the span of a request, if it is traced.
fn trace(node: &Node, request: &Request<Body>) -> Option<RequestSpan> {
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

/// Whether a path belongs to this API.
pub(crate) fn serves(path: &[u8]) -> bool {
    path.starts_with(b"/v2/") || path == b"/new" || discovery::key(path).is_some()
}

/// Serves a request to one of this API's paths. `path` is unescaped and clean.
pub(crate) async fn respond(
    node: &Node,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    let Some(span) = trace(node, request) else {
        return dispatch(node, path, request).await;
    };
    let response = Box::pin(span.run(dispatch(node, path, request))).await;
    span.end_http(response.status().as_u16());
    response
}

async fn dispatch(node: &Node, path: &[u8], request: &mut Request<Body>) -> Response<Body> {
    if let Some(key) = below(path, b"/v2/keys") {
        return keys::handle(node, key, request).await;
    }
    if let Some(key) = discovery::key(path) {
        return keys::handle(node, &key, request).await;
    }
    if let Some(path) = path.strip_prefix(b"/v2/auth/") {
        let response = users::handle(node, path, request).await;
        return response.unwrap_or_else(not_found);
    }
    match path {
        b"/new" => discovery::new(node, request).await,
        b"/v2/machines" => members::machines(node, request.method()),
        _ if below(path, b"/v2/members").is_some() => members::members(node, path, request).await,
        _ if path.starts_with(b"/v2/stats/") => stats::stats(node, request.method(), path),
        _ => not_found(),
    }
}
