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

mod access;
mod discovery;
mod error;
pub(crate) mod events;
pub(crate) mod keys;
mod listing;
mod members;
mod params;
mod render;
pub(crate) mod request;
pub(crate) mod response;
mod stats;
pub(crate) mod trace;
mod users;
mod values;
mod watch;

use axum_core::body::Body;
use http::header::HeaderValue;
use http::{Request, Response};
use quorate_net::memory::CallMemory;
use quorate_node::Node;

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
        assert_eq!(path::unescape(escaped.as_bytes(), false).as_ref(), Ok(&clean));
        let key = clean.trim_suffix(b"/");
        drop(quorate_store::tree::Path::parse(Bytes::copy_from_slice(key)));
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

/// Whether a path belongs to this API.
pub(crate) fn serves(path: &[u8]) -> bool {
    path.starts_with(b"/v2/") || path == b"/new" || discovery::key(path).is_some()
}

/// Serves a request to one of this API's paths. `path` is unescaped and clean.
pub(crate) async fn respond(
    node: &Node,
    memory: &CallMemory<'_>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    let header = |name: &str| request.headers().get(name).map(HeaderValue::as_bytes);
    let span = trace::begin(node, request.method(), request.uri().path(), header);
    let status = Response::status;
    trace::run(span, move || dispatch(node, memory, path, request), status).await
}

async fn dispatch(
    node: &Node,
    memory: &CallMemory<'_>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    if let Some(key) = below(path, b"/v2/keys") {
        return keys::handle(node, memory, key, request).await;
    }
    // A discovery URL is an alias for the token's directory.
    if let Some(key) = discovery::key(path) {
        return keys::handle(node, memory, &key, request).await;
    }
    if let Some(path) = path.strip_prefix(b"/v2/auth/") {
        let response = users::handle(node, memory, path, request).await;
        return response.unwrap_or_else(not_found);
    }
    match path {
        b"/new" => discovery::new(node, memory, request).await,
        b"/v2/machines" => members::machines(node, request.method()).await,
        _ if below(path, b"/v2/members").is_some() => {
            members::members(node, memory, path, request).await
        }
        _ if path.starts_with(b"/v2/stats/") => stats::stats(node, request.method(), path),
        _ => not_found(),
    }
}
