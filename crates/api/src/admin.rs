//! What operators use: monitoring and debugging over HTTP.

mod debug;
mod health;
mod metrics;
mod process;

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode};
use quorate_net::limits::Role;
use quorate_node::Node;

use crate::version::{API_VERSION, CLUSTER_VERSION};
use crate::web::response::json_only;
use crate::web::{method_not_allowed, not_found, text_response};
use crate::{Config, tenant};

/// Serves a request to a client port that belongs to no API. `path` is unescaped and clean.
pub(crate) async fn respond(
    node: &Node,
    config: &Config,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    match path {
        b"/metrics" | b"/debug/vars" | b"/config/local/log" if tenant::is_tenant(node) => {
            text_response(
                StatusCode::FORBIDDEN,
                format!("{}\n", tenant::OPERATOR_ONLY),
            )
        }
        _ if tenant::is_tenant(node) && !is_probe(path) => not_found(),
        b"/version" => version(request.method()),
        b"/debug/vars" => debug::vars(node, request).await,
        b"/config/local/log" => debug::log_level(node, config.set_log_level, request).await,
        _ => {
            monitor(
                node,
                config,
                Role::Client,
                request.method(),
                &String::from_utf8_lossy(path),
                request.uri().query(),
            )
            .await
        }
    }
}

/// Whether a path shows only the version, or whether this member serves. Every client may ask that.
pub(crate) fn is_probe(path: &[u8]) -> bool {
    matches!(path, b"/version" | b"/health")
        || path.starts_with(b"/livez")
        || path.starts_with(b"/readyz")
}

/// Serves the monitoring endpoints, which are all that a metrics port serves.
pub(crate) async fn monitor(
    node: &Node,
    config: &Config,
    port: Role,
    method: &Method,
    path: &str,
    query: Option<&str>,
) -> Response<Body> {
    match path {
        "/metrics" => metrics::respond(node, config, port).await,
        "/health" => health::health(node, method, query).await,
        path if path.starts_with("/livez") || path.starts_with("/readyz") => {
            health::probe(node, method, path, query).await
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
