//! Refuses the requests that select a tenant, which would otherwise reach the only store.
//!
//! Source: docs/decisions/020-tenants.md.

use axum_core::body::Body;
use http::{HeaderMap, Request, Response, StatusCode};
use quorate_store::retired::TENANTS_REMOVED;
use tonic::Status;

use crate::web;

/// The headers that selected a tenant, or the copy of one.
const HEADERS: [&str; 2] = ["quorate-tenant", "quorate-job"];
/// The JSON gateway also accepted them under these names.
const GATEWAY_HEADERS: [&str; 2] = ["grpc-metadata-quorate-tenant", "grpc-metadata-quorate-job"];

/// Whether a request with a header of this name is refused.
pub(crate) fn is_header(name: &str) -> bool {
    HEADERS.iter().chain(&GATEWAY_HEADERS).any(|retired| name.eq_ignore_ascii_case(retired))
}

/// Checks the headers of a request.
pub(crate) fn check_headers(headers: &HeaderMap) -> Result<(), Status> {
    match headers.keys().find(|name| is_header(name.as_str())) {
        Some(name) => Err(refusal(name.as_str())),
        None => Ok(()),
    }
}

/// Checks the metadata of a gRPC call, which has no [`HeaderMap`].
#[inline]
pub(crate) fn check_call<'a>(header: impl Fn(&str) -> Option<&'a [u8]>) -> Result<(), Status> {
    match HEADERS.into_iter().find(|name| header(name).is_some()) {
        Some(name) => Err(refusal(name)),
        None => Ok(()),
    }
}

#[cold]
fn refusal(name: &str) -> Status {
    Status::invalid_argument(format!("the request has the header {name}: {TENANTS_REMOVED}"))
}

/// Responds to a request that [`check_headers`] has refused.
pub(crate) async fn respond(
    mut request: Request<Body>,
    is_grpc: bool,
    status: Status,
) -> Response<Body> {
    if is_grpc {
        return status.into_http();
    }
    let text = format!("{}\n", status.message());
    let mut response = web::text_response(StatusCode::BAD_REQUEST, text);
    web::discard_unneeded(&mut request, &mut response).await;
    response
}
