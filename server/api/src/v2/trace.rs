//! Traces v2 requests, whichever parser has read them.

use http::{Method, StatusCode};
use quorate_net::CONNECTION;
use quorate_node::Node;
use quorate_node::trace::RequestSpan;

/// The paths whose requests are traced, without the part that varies.
const TRACED: [&str; 5] = ["/v2/keys", "/v2/members", "/v2/machines", "/v2/stats", "/v2/auth"];

/// Starts the span of a request, if it is traced.
pub(crate) fn begin<'a>(
    node: &Node,
    method: &Method,
    path: &str,
    header: impl Fn(&str) -> Option<&'a [u8]>,
) -> Option<RequestSpan> {
    let tracer = node.process().tracer()?;
    let route = TRACED.into_iter().find(|route| path.starts_with(route))?;
    let is_tls = CONNECTION.try_with(|open| open.is_tls()).unwrap_or(false);
    let scheme = if is_tls { "https" } else { "http" };
    tracer.http(method.as_str(), route, scheme, path, header)
}

/// Runs a handler within the span of its request, if there is one, and ends the span.
pub(crate) async fn run<F: Future>(
    span: Option<RequestSpan>,
    handler: impl FnOnce() -> F,
    status: fn(&F::Output) -> StatusCode,
) -> F::Output {
    let Some(span) = span else {
        return handler().await;
    };
    // Boxed to keep the future of requests that are not traced small.
    let response = Box::pin(span.run(handler())).await;
    span.end_http(status(&response).as_u16());
    response
}
