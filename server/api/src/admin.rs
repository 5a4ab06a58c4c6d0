//! What operators use: monitoring and debugging over HTTP.

mod debug;
mod diagnosis;
mod health;
mod metrics;
mod process;
mod renderer;

use std::sync::Arc;

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode};
use quorate_node::Node;

pub(crate) use renderer::Renderer;

use crate::Config;
use crate::version::{API_VERSION, CLUSTER_VERSION};
use crate::web::response::json_only;
use crate::web::{RequestLine, method_not_allowed, not_found};

/// Serves a request to a client port that belongs to no API. `path` is unescaped and clean.
pub(crate) async fn respond(
    node: &Node,
    config: &Config,
    renderer: &Arc<Renderer>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    match path {
        b"/version" => version(request.method()),
        b"/diagnosis" => diagnosis::respond(node, request.method()).await,
        b"/debug/vars" => debug::vars(node, request).await,
        b"/config/local/log" => debug::log_level(node, config.set_log_level, request).await,
        _ => monitor(node, renderer, RequestLine::of(request, path)).await,
    }
}

/// Serves the monitoring endpoints, which are all that a metrics port serves.
pub(crate) async fn monitor(
    node: &Node,
    renderer: &Arc<Renderer>,
    line: RequestLine<'_>,
) -> Response<Body> {
    match line.path {
        b"/metrics" => renderer.respond(node, line.accepts_gzip()).await,
        b"/health" => health::health(node, line).await,
        path if path.starts_with(b"/livez") || path.starts_with(b"/readyz") => {
            health::probe(node, line).await
        }
        _ => not_found(),
    }
}

/// `/version`: the etcd version that this server reports.
pub(crate) fn version(method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let text = format!(
        "{{\"etcdserver\":\"{API_VERSION}\",\"etcdcluster\":\"{CLUSTER_VERSION}\",\
         \"storage\":\"{CLUSTER_VERSION}\"}}"
    );
    json_only(StatusCode::OK, text)
}
