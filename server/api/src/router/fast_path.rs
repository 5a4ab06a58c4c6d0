//! A second parser for the most frequent v2 requests: reads them from HTTP/1.1 without hyper, and
//! writes their responses. docs/decisions/015-http1-fast-path.md has the reason.
//!
//! It takes a request that is small, completely received, for `/v2/keys`, and not a watch; hyper
//! parses all others. It decides nothing: the route, the allowed hosts, the span and the handler
//! are those of a request that hyper has parsed.
//!
//! FASTPATH-1: a request gets the same bytes as it would through hyper.
//! FASTPATH-2: a request with anything that this module does not understand is left to hyper.

use std::cell::RefCell;
use std::io::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use axum_core::body::Body;
use http::Method;

use super::route::Route;
use crate::Config;
use crate::origin::{PAGE_HEADERS, is_host_allowed};
use crate::v2::keys::{self, KeysRequest};
use crate::v2::request::{BodyKind, parameters};
use crate::v2::response::{Content, needs_disconnect};
use crate::v2::trace;
use crate::web::login::Credentials;
use crate::web::path::{self, below};
use quorate_net::Parsed;
use quorate_net::fast_path::MAX_BYTES;
use quorate_net::memory::CallMemory;
use quorate_net::tls::ClientCertificate;
use quorate_node::Node;
use quorate_node::trace::RequestSpan;

const MAX_HEADERS: usize = 32;

/// Checks that a first request has the same path as in hyper, and that no prefix of it is a
/// request.
#[cfg(fuzzing)]
pub(crate) fn fuzz(input: &[u8]) {
    let config = Config::default();
    let Parsed::Complete(parsed, length) = parse(&config, None, input) else {
        return;
    };
    let alone = parse(&config, None, &input[..length]);
    assert!(matches!(alone, Parsed::Complete(_, again) if again == length));
    for cut in 0..length {
        assert!(!matches!(parse(&config, None, &input[..cut]), Parsed::Complete(..)));
    }
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    assert!(request.parse(input).is_ok_and(|parsed| parsed.is_complete()));
    let uri = request.path.and_then(|target| target.parse::<http::Uri>().ok());
    let uri = uri.expect("hyper takes it, too");
    let path = path::unescape(uri.path().as_bytes(), false);
    assert_eq!(path.as_deref(), Ok(&[b"/v2/keys", &parsed.request.key[..]].concat()[..]));
}

/// A parsed request.
pub struct FastRequest {
    /// Does not have the client's certificate yet.
    request: KeysRequest,
    span: Option<RequestSpan>,
}

/// Head of a request.
struct Head<'a> {
    method: Method,
    /// As the client sent it.
    path: &'a str,
    key: Vec<u8>,
    query: &'a [u8],
    content_type: Option<&'a [u8]>,
    body_bytes: usize,
    authorization: Option<&'a [u8]>,
}

/// Parses the first request of `input`, and starts its span on `node`, which only the fuzzer lacks.
pub(super) fn parse(config: &Config, node: Option<&Node>, input: &[u8]) -> Parsed<FastRequest> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let begin = match request.parse(input) {
        Ok(httparse::Status::Complete(begin)) => begin,
        Ok(httparse::Status::Partial) if input.len() < MAX_BYTES => return Parsed::Partial,
        // Leave malformed and oversized heads to hyper, so that the errors match (FASTPATH-1).
        _ => return Parsed::Other,
    };
    let Some(head) = Head::of(config, &request) else {
        return Parsed::Other;
    };
    let end = begin + head.body_bytes;
    let Some(body) = input.get(begin..end) else {
        return Parsed::Partial;
    };
    let form = BodyKind::of(&head.method, head.content_type)
        .and_then(|kind| parameters(kind, body, head.query));
    // A watch can wait indefinitely, so it is left to hyper.
    if form.as_ref().is_ok_and(|form| form.get("wait").is_some()) {
        return Parsed::Other;
    }
    let header = |name: &str| {
        let header = request.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        header.map(|header| header.value)
    };
    let span = node.and_then(|node| trace::begin(node, &head.method, head.path, header));
    let credentials =
        Credentials { authorization: head.authorization.map(<[u8]>::to_vec), certificate: None };
    let request = KeysRequest {
        method: head.method,
        key: head.key,
        credentials,
        form,
        event_source: None,
        needs_disconnect: needs_disconnect(header("user-agent")),
    };
    Parsed::Complete(FastRequest { request, span }, end)
}

impl<'a> Head<'a> {
    /// Returns `None` unless every relevant part is understood (FASTPATH-2).
    fn of(config: &Config, request: &httparse::Request<'_, 'a>) -> Option<Self> {
        let method = match request.method? {
            "GET" => Method::GET,
            "PUT" => Method::PUT,
            "POST" => Method::POST,
            "DELETE" => Method::DELETE,
            _ => return None,
        };
        let target = request.path?;
        let is_known =
            |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.~%?=&+,:;@!$*".contains(byte);
        // httparse reports only the minor version: 1 is HTTP/1.1.
        if request.version != Some(1) || !target.as_bytes().iter().all(is_known) {
            return None;
        }
        let (escaped, query) = target.split_once('?').unwrap_or((target, ""));
        let path = path::unescape(escaped.as_bytes(), false).ok()?;
        if Route::of(config, &method, &path) != Route::V2 {
            return None;
        }
        let key = below(&path, b"/v2/keys")?;
        let mut host = None;
        let mut content_type = None;
        let mut body_bytes = None;
        let mut authorization = None;
        for header in &*request.headers {
            let name = header.name;
            let value = header.value;
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            // The first Content-Type or Authorization wins, as with `HeaderMap::get`. A second Host
            // or Content-Length is ambiguous, and goes to hyper.
            if is("host") && host.is_none() {
                host = Some(value);
            } else if is("content-type") {
                content_type = content_type.or(Some(value));
            } else if is("authorization") {
                authorization = authorization.or(Some(value));
            } else if is("content-length") && body_bytes.is_none() {
                body_bytes = Some(length(value)?);
            } else if is("content-length")
                || is("host")
                || is("transfer-encoding")
                || is("expect")
                || is("upgrade")
                || PAGE_HEADERS.into_iter().any(is)
                || (is("connection") && !value.eq_ignore_ascii_case(b"keep-alive"))
            {
                return None;
            }
        }
        let host = std::str::from_utf8(host.unwrap_or_default()).ok()?;
        let is_grpc =
            content_type.is_some_and(|content_type| content_type.starts_with(b"application/grpc"));
        // The regular path produces the error for a host that is not allowed.
        if is_grpc || !host.is_ascii() || !is_host_allowed(config, host) {
            return None;
        }
        Some(Self {
            path: escaped,
            key: key.to_vec(),
            query: query.as_bytes(),
            content_type,
            body_bytes: body_bytes.unwrap_or_default(),
            authorization,
            method,
        })
    }
}

/// Returns the length of a body, if it is valid and not too long.
fn length(digits: &[u8]) -> Option<usize> {
    // `parse` alone would accept a leading `+`.
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let length = std::str::from_utf8(digits).ok()?;
    length.parse().ok().filter(|length| *length <= MAX_BYTES)
}

impl FastRequest {
    /// Executes the request, and returns the bytes of the response. If there is also a body, it
    /// must be sent after them in chunks. `is_last` returns whether the connection will end then.
    pub(super) async fn respond(
        self,
        node: &Node,
        memory: &CallMemory<'_>,
        certificate: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool,
    ) -> (Vec<u8>, Option<Body>) {
        let Self { mut request, span } = self;
        request.credentials.certificate = certificate.cloned();
        let handler = || keys::execute(node, memory, request);
        let response = trace::run(span, handler, |response| response.status).await;
        let mut out = Vec::with_capacity(1024);
        out.extend_from_slice(b"HTTP/1.1 ");
        out.extend_from_slice(response.status.as_str().as_bytes());
        out.push(b' ');
        let reason = response.status.canonical_reason().unwrap_or_default();
        out.extend_from_slice(reason.as_bytes());
        out.extend_from_slice(b"\r\n");
        response.headers(node, |name, value| {
            write!(out, "{name}: {value}\r\n").expect("a vector takes all");
        });
        // Evaluated only now, since a shutdown may have begun while the request ran.
        if is_last() {
            line(&mut out, "Connection", b"close");
        }
        let (buffered, body) = match response.body {
            Content::Buffered(bytes) => {
                write!(out, "Content-Length: {}\r\n", bytes.len()).expect("a vector takes all");
                (bytes, None)
            }
            Content::Stream(body) => {
                line(&mut out, "Transfer-Encoding", b"chunked");
                (Vec::new(), Some(body))
            }
        };
        with_date(|date| line(&mut out, "Date", date.as_bytes()));
        out.extend_from_slice(b"\r\n");
        out.extend_from_slice(&buffered);
        (out, body)
    }
}

fn line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

/// Passes the current time in HTTP's format, which is computed once a second.
fn with_date(use_date: impl FnOnce(&str)) {
    thread_local! {
        static LAST: RefCell<(u64, String)> = const { RefCell::new((0, String::new())) };
    }
    let now = SystemTime::now();
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    LAST.with_borrow_mut(|(written, date)| {
        if *written != second || date.is_empty() {
            *written = second;
            *date = httpdate::fmt_http_date(now);
        }
        use_date(date);
    });
}
