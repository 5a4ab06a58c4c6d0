//! Conversion between HTTP/2's header blocks and the types of the crate `http`.

use std::time::SystemTime;

use axum_core::body::Body;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Uri, Version, response};
use quorate_http2::hpack::{put_field, put_status};

/// Converts the head of a request. Returns `None` if the method, the path or a header is invalid.
pub(super) fn request(head: &quorate_http2::Request, body: Body) -> Option<Request<Body>> {
    let mut request = Request::new(body);
    *request.method_mut() = Method::from_bytes(head.method()).ok()?;
    *request.uri_mut() = Uri::try_from(head.path()).ok()?;
    *request.version_mut() = Version::HTTP_2;
    let headers = request.headers_mut();
    headers.reserve(head.fields().count() + 1);
    // `:authority` takes precedence over `Host` (RFC 9113 §8.3.1), so it is the first value.
    if !head.authority().is_empty() {
        let host = HeaderValue::from_bytes(head.authority()).ok()?;
        headers.insert(header::HOST, host);
    }
    for (name, value) in head.fields() {
        let name = HeaderName::from_bytes(name).ok()?;
        headers.append(name, HeaderValue::from_bytes(value).ok()?);
    }
    Some(request)
}

/// The header block of a response. Unless it is a gRPC response, it has a date, and its length if
/// that is known.
pub(super) fn head(parts: &response::Parts, length: Option<u64>, is_grpc: bool) -> Vec<u8> {
    let status = parts.status.as_u16();
    let headers = &parts.headers;
    let mut head = Vec::with_capacity(256);
    put_status(&mut head, status);
    head.extend(fields(headers));
    if is_grpc {
        return head;
    }
    if let Some(length) = length
        && !headers.contains_key(header::CONTENT_LENGTH)
        && !matches!(status, 204 | 304)
    {
        put_field(&mut head, b"content-length", length.to_string().as_bytes());
    }
    if !headers.contains_key(header::DATE) {
        let date = httpdate::fmt_http_date(SystemTime::now());
        put_field(&mut head, b"date", date.as_bytes());
    }
    head
}

/// Encodes a header block, without the fields that exist only in HTTP/1.1.
pub(super) fn fields(headers: &HeaderMap) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        if *name != header::CONNECTION && *name != header::TRANSFER_ENCODING {
            put_field(&mut block, name.as_str().as_bytes(), value.as_bytes());
        }
    }
    block
}
