//! HTTP as Go's standard library speaks it, for the router and all APIs that are not gRPC: paths,
//! forms, JSON, logins, the responses that do not depend on an API, and unread bodies.

pub(crate) mod form;
pub(crate) mod json;
pub(crate) mod login;
pub(crate) mod path;
pub(crate) mod response;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Method, Request, Response, StatusCode};
use hyper::body::Body as _;
use quorate_net::body::next_frame;
use quorate_proto::Reason;

/// Number of bytes of an unneeded body that are discarded. A larger one closes the connection.
const MAX_UNNEEDED_BYTES: usize = 256 << 10;

pub(crate) const NOSNIFF: [(HeaderName, &str); 1] = [(header::X_CONTENT_TYPE_OPTIONS, "nosniff")];

/// The parts of a request that probes and metrics depend on. Unlike a request, it is `Sync`.
#[derive(Clone, Copy)]
pub(crate) struct RequestLine<'a> {
    pub(crate) method: &'a Method,
    pub(crate) path: &'a [u8],
    pub(crate) query: Option<&'a str>,
    pub(crate) headers: &'a HeaderMap,
}

impl<'a> RequestLine<'a> {
    /// `path` replaces the request's own, which may be escaped.
    pub(crate) fn of(request: &'a Request<Body>, path: &'a [u8]) -> Self {
        Self {
            method: request.method(),
            path,
            query: request.uri().query(),
            headers: request.headers(),
        }
    }

    /// Whether `Accept-Encoding` allows gzip. Source: RFC 9110 §12.5.3.
    pub(crate) fn accepts_gzip(&self) -> bool {
        let values = self.headers.get_all(header::ACCEPT_ENCODING).iter();
        let lists = values.filter_map(|value| value.to_str().ok());
        let mut accepts_any = false;
        for item in lists.flat_map(|list| list.split(',')) {
            let (coding, weight) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight =
                weight.trim().strip_prefix(['q', 'Q']).and_then(|rest| rest.strip_prefix('='));
            let is_allowed =
                weight.is_some_and(|weight| weight.parse().is_ok_and(|q: f32| q > 0.0));
            if coding.trim().eq_ignore_ascii_case("gzip") {
                return is_allowed;
            }
            accepts_any |= coding.trim() == "*" && is_allowed;
        }
        accepts_any
    }
}

/// Returns a text response. For client errors, `nosniff` stops browsers from guessing another type.
pub(crate) fn text_response(status: StatusCode, text: impl Into<Body>) -> Response<Body> {
    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    let response = (status, kind, text.into()).into_response();
    if status.is_client_error() { (NOSNIFF, response).into_response() } else { response }
}

/// Adds the header by which our programs recognize an error.
pub(crate) fn with_reason(mut response: Response<Body>, reason: Option<Reason>) -> Response<Body> {
    if let Some(reason) = reason {
        let name = HeaderValue::from_static(reason.name());
        response.headers_mut().insert(Reason::HEADER, name);
    }
    response
}

/// Returns Go's response for an unknown path.
pub(crate) fn not_found() -> Response<Body> {
    text_response(StatusCode::NOT_FOUND, "404 page not found\n")
}

/// Refuses an invalid request and closes the connection.
pub(crate) fn bad_request() -> Response<Body> {
    let close = [(header::CONNECTION, "close")];
    (StatusCode::BAD_REQUEST, close, "400 Bad Request").into_response()
}

pub(crate) fn method_not_allowed(allow: &'static str) -> Response<Body> {
    let text = text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
    ([(header::ALLOW, allow)], text).into_response()
}

/// Redirects to the clean path. As in Go, only GET has a body, and only GET and HEAD a content
/// type.
pub(crate) fn redirect(clean: &[u8], request: &Request<Body>) -> Response<Body> {
    let query = request.uri().query().filter(|query| !query.is_empty());
    let query = query.map(|query| format!("?{query}")).unwrap_or_default();
    let target = path::escape(clean) + &query;
    let mut body = Body::empty();
    if request.method() == Method::GET {
        // The query comes from the client. Escape `&` first, since the other escapes contain it.
        let html = target.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
        let html = html.replace('"', "&#34;").replace('\'', "&#39;");
        body = Body::from(format!("<a href=\"{html}\">Moved Permanently</a>.\n\n"));
    }
    let headers = [(header::LOCATION, path::escape_non_ascii(&target))];
    let response = (StatusCode::MOVED_PERMANENTLY, headers, body).into_response();
    match *request.method() {
        Method::GET | Method::HEAD => {
            let kind = [(header::CONTENT_TYPE, "text/html; charset=utf-8")];
            (kind, response).into_response()
        }
        _ => response,
    }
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

/// Discards up to about `limit` bytes of the rest of a body, so that the connection's next request
/// can be read. If that fails, only the connection ends.
pub(crate) async fn discard(body: &mut Body, limit: usize) {
    let mut left = limit;
    while left > 0
        && let Some(Ok(frame)) = next_frame(body).await
    {
        left = left.saturating_sub(frame.data_ref().map_or(0, Bytes::len));
    }
}
