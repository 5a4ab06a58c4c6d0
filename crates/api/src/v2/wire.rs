//! Parses plain requests for keys directly from HTTP/1.1, without hyper, and writes their responses.
//!
//! A plain request is small, completely received, for `/v2/keys`, and not a watch. Nearly all v2 requests are plain.
//! hyper handles the others. `keys` creates the responses for both.
//!
//! PLAIN-1: a plain request gets the same bytes as it would through hyper.
//! PLAIN-2: a request with anything that this module does not understand is not plain.

use std::cell::RefCell;
use std::io::Write as _;
use std::time::{SystemTime, UNIX_EPOCH};

use axum_core::body::Body;
use http::Method;

use super::access::Credentials;
use super::keys::{self, KeysRequest};
use super::request::{BodyKind, parameters};
use super::response::Content;
use crate::Config;
use crate::origin::{PAGE_HEADERS, is_host_allowed};
use crate::web::path::{self, below};
use quorate_net::Parsed;
use quorate_net::plain::MAX_BYTES;
use quorate_net::tls::ClientCertificate;
use quorate_node::Node;

const MAX_HEADERS: usize = 32;

/// Checks that a first request has the same path as in hyper, and that no prefix of it is a request.
#[cfg(fuzzing)]
pub(crate) fn fuzz(input: &[u8]) {
    let config = Config::default();
    let Parsed::Plain(plain, length) = read(&config, input) else {
        return;
    };
    let alone = read(&config, &input[..length]);
    assert!(matches!(alone, Parsed::Plain(_, again) if again == length));
    for cut in 0..length {
        assert!(!matches!(read(&config, &input[..cut]), Parsed::Plain(..)));
    }
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    assert!(
        request
            .parse(input)
            .is_ok_and(|parsed| parsed.is_complete())
    );
    let uri = request
        .path
        .and_then(|target| target.parse::<http::Uri>().ok());
    let uri = uri.expect("hyper takes it, too");
    let path = path::unescape(uri.path().as_bytes(), false);
    assert_eq!(
        path.as_deref(),
        Ok(&[b"/v2/keys", &plain.0.key[..]].concat()[..])
    );
}

/// A plain request, without the client's certificate.
pub struct Plain(KeysRequest);

/// Head of a plain request.
struct Head<'a> {
    method: Method,
    key: Vec<u8>,
    query: &'a [u8],
    kind: Option<&'a [u8]>,
    body_bytes: usize,
    authorization: Option<&'a [u8]>,
}

/// Reads the first request of `input`.
pub(crate) fn read(config: &Config, input: &[u8]) -> Parsed<Plain> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut request = httparse::Request::new(&mut headers);
    let begin = match request.parse(input) {
        Ok(httparse::Status::Complete(begin)) => begin,
        Ok(httparse::Status::Partial) if input.len() < MAX_BYTES => return Parsed::Partial,
        _ => return Parsed::Other,
    };
    let Some(head) = Head::of(config, &request) else {
        return Parsed::Other;
    };
    let end = begin + head.body_bytes;
    let Some(body) = input.get(begin..end) else {
        return Parsed::Partial;
    };
    let form =
        BodyKind::of(&head.method, head.kind).and_then(|kind| parameters(kind, body, head.query));
    if form.as_ref().is_ok_and(|form| form.get("wait").is_some()) {
        return Parsed::Other;
    }
    let credentials = Credentials {
        authorization: head.authorization.map(<[u8]>::to_vec),
        certificate: None,
    };
    let request = KeysRequest {
        method: head.method,
        key: head.key,
        credentials,
        form,
        event_source: None,
    };
    Parsed::Plain(Plain(request), end)
}

impl<'a> Head<'a> {
    /// Returns `None` unless every relevant part is understood (PLAIN-2).
    fn of(config: &Config, request: &httparse::Request<'_, 'a>) -> Option<Self> {
        let method = match request.method? {
            "GET" => Method::GET,
            "PUT" => Method::PUT,
            "POST" => Method::POST,
            "DELETE" => Method::DELETE,
            _ => return None,
        };
        let target = request.path?.as_bytes();
        let is_known =
            |byte: &u8| byte.is_ascii_alphanumeric() || b"/-_.~%?=&+,:;@!$*".contains(byte);
        if request.version != Some(1) || !config.enable_v2 || !target.iter().all(is_known) {
            return None;
        }
        let mark = target.iter().position(|&byte| byte == b'?');
        let (path, query) = target.split_at(mark.unwrap_or(target.len()));
        let path = path::unescape(path, false).ok()?;
        let key = below(&path, b"/v2/keys").filter(|_| path::is_clean(&path))?;
        let (mut host, mut kind, mut body_bytes) = (None, None, None);
        let mut authorization = None;
        for header in &*request.headers {
            let (name, value) = (header.name, header.value);
            let is = |known: &str| name.eq_ignore_ascii_case(known);
            if is("host") {
                host = host.or(Some(value));
            } else if is("content-type") {
                kind = kind.or(Some(value));
            } else if is("authorization") {
                authorization = authorization.or(Some(value));
            } else if is("content-length") && body_bytes.is_none() {
                body_bytes = Some(length(value)?);
            } else if is("content-length")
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
        let is_grpc = kind.is_some_and(|kind| kind.starts_with(b"application/grpc"));
        if is_grpc || !host.is_ascii() || !is_host_allowed(config, host) {
            return None;
        }
        Some(Self {
            key: key.to_vec(),
            query: query.get(1..).unwrap_or_default(),
            kind,
            body_bytes: body_bytes.unwrap_or_default(),
            authorization,
            method,
        })
    }
}

/// Returns the length of a body, if it is valid and not too long.
fn length(digits: &[u8]) -> Option<usize> {
    let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
    let length = std::str::from_utf8(digits).ok().filter(|_| is_number)?;
    length.parse().ok().filter(|length| *length <= MAX_BYTES)
}

impl Plain {
    /// Executes the request, and returns the bytes of the response. If there is also a body, it must be sent after them
    /// in chunks. `is_last` returns whether the connection will end after the response.
    pub(crate) async fn answer(
        self,
        node: &Node,
        certificate: Option<&ClientCertificate>,
        is_last: impl Fn() -> bool,
    ) -> (Vec<u8>, Option<Body>) {
        let Self(mut request) = self;
        request.credentials.certificate = certificate.cloned();
        let answer = keys::answer(node, request).await;
        let mut out = Vec::with_capacity(1024);
        out.extend_from_slice(b"HTTP/1.1 ");
        out.extend_from_slice(answer.status.as_str().as_bytes());
        out.push(b' ');
        let reason = answer.status.canonical_reason().unwrap_or_default();
        out.extend_from_slice(reason.as_bytes());
        out.extend_from_slice(b"\r\n");
        answer.headers(node, |name, value| {
            write!(out, "{name}: {value}\r\n").expect("a vector takes all");
        });
        if is_last() {
            line(&mut out, "Connection", b"close");
        }
        let (whole, body) = match answer.body {
            Content::Whole(bytes) => {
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
        out.extend_from_slice(&whole);
        (out, body)
    }
}

fn line(out: &mut Vec<u8>, name: &str, value: &[u8]) {
    for part in [name.as_bytes(), b": ", value, b"\r\n"] {
        out.extend_from_slice(part);
    }
}

/// Passes the current time in HTTP's format, which is computed once a second.
fn with_date(give: impl FnOnce(&str)) {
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
        give(date);
    });
}
