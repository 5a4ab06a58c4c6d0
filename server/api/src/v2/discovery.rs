//! The discovery service: the members of a new cluster find one another with a token.
//!
//! `/new` creates a token and returns its URL. A token is a directory of v2 keys. A request for
//! `/TOKEN` is a request for that directory, with the same rules and permissions. Members that use
//! a token send no credentials, so they are guests.
//!
//! DISCOVERY-1: a token expires, with everything below it.
//! DISCOVERY-2: there are at most [`MAX_TOKENS`] tokens, unless several are created at the same
//! moment.
//!
//! Source: docs/spec/v2-api.md §4.3.

use axum_core::body::Body;
use http::uri::Authority;
use http::{Method, Request, Response, StatusCode};
use quorate_net::memory::CallMemory;
use quorate_store::Store;
use quorate_store::tree::{Lister, WalkStep};

use super::keys::{self, KeysRequest};
use super::request::{BodyKind, parameters, read_form};
use crate::origin::{host, is_cross_origin, is_loopback, may_be_link};
use crate::web::form::{Form, FormError};
use crate::web::login::Credentials;
use crate::web::{method_not_allowed, text_response};
use quorate_net::body::MAX_ANONYMOUS_BYTES;
use quorate_net::{Scheme, Url};
use quorate_node::Node;
use quorate_node::random;

/// Directory of the tokens, as in etcd's own service. v2's listings do not show it.
const REGISTRY: &str = "/_etcd/registry";
/// Length of a token in hexadecimal digits.
const DIGITS: usize = 32;
/// Lifetime of a token in seconds: a week.
const TTL_S: u32 = 7 * 24 * 3600;
/// Maximum number of tokens: more than users need, and few enough to count them for each new one.
const MAX_TOKENS: usize = 1000;

/// Returns the key for a path that begins with a token; `None` for other paths.
pub(super) fn key(path: &[u8]) -> Option<Vec<u8>> {
    let (token, rest) = path.strip_prefix(b"/")?.split_at_checked(DIGITS)?;
    let is_token = token.iter().all(|digit| b"0123456789abcdef".contains(digit));
    let is_complete = rest.is_empty() || rest.starts_with(b"/");
    (is_token && is_complete).then(|| [REGISTRY.as_bytes(), path].concat())
}

/// Creates a token for a cluster of `?size=` members, by default 3, and returns its URL.
pub(super) async fn new(
    node: &Node,
    memory: &CallMemory<'_>,
    request: &mut Request<Body>,
) -> Response<Body> {
    if !matches!(*request.method(), Method::GET | Method::POST) {
        return method_not_allowed("GET,POST");
    }
    // This GET writes, but the router's origin check treats every GET as a read.
    let is_link = request.method() == Method::GET && may_be_link(request.headers());
    if is_link || is_cross_origin(request.headers()) {
        let text = "web pages cannot create tokens: request this URL with curl\n";
        return text_response(StatusCode::FORBIDDEN, text);
    }
    let form = read_form(memory, request, MAX_ANONYMOUS_BYTES as u64).await;
    if let Err(error @ FormError::NoMemory(_)) = &form {
        return text_response(StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n"));
    }
    let form = form.map_err(|error| format!("{error}\n"));
    let size = match form.and_then(|form| size(&form)) {
        Ok(size) => size,
        Err(reason) => return text_response(StatusCode::BAD_REQUEST, reason),
    };
    if !node.reader().view(has_room).await {
        let text = format!(
            "too many discovery tokens: the limit is {MAX_TOKENS}, and tokens expire after a \
             week\n"
        );
        return text_response(StatusCode::TOO_MANY_REQUESTS, text);
    }
    let token = format!("{:032x}", u128::from_ne_bytes(random()));
    let directory = format!("{REGISTRY}/{token}");
    let size_key = format!("{directory}/_config/size");
    // The directory comes first, so that its TTL covers the size key (DISCOVERY-1). Both writes use
    // the caller's credentials.
    for (key, form) in [
        (directory, format!("dir=true&prevExist=false&ttl={TTL_S}")),
        (size_key, format!("value={size}")),
    ] {
        let put = KeysRequest {
            method: Method::PUT,
            key: key.into_bytes(),
            credentials: Credentials::of(request),
            form: parameters(BodyKind::Form, form.as_bytes(), b""),
            event_source: None,
            needs_disconnect: false,
        };
        let response = keys::execute(node, memory, put).await;
        if response.status != StatusCode::CREATED {
            return response.into_response(node);
        }
    }
    let address = address(&node.config().advertise_client_urls, host(request));
    text_response(StatusCode::OK, format!("{address}/{token}"))
}

fn size(form: &Form) -> Result<u32, String> {
    let text = String::from_utf8_lossy(form.get("size").unwrap_or_default());
    match text.parse() {
        _ if text.is_empty() => Ok(3),
        Ok(size) if size > 0 => Ok(size),
        _ => Err(format!("size={text} is invalid: a cluster needs at least 1 member\n")),
    }
}

/// Whether another token may be created (DISCOVERY-2).
fn has_room(store: &Store) -> bool {
    let mut lister = Lister::new(REGISTRY.as_bytes(), store.revision(), false);
    let mut walk = lister.resume(store);
    let mut tokens = 0;
    while tokens < MAX_TOKENS {
        match walk.step() {
            WalkStep::Open { .. } => tokens += 1,
            WalkStep::Skip(_) | WalkStep::Close => {}
            WalkStep::End => return true,
        }
    }
    false
}

/// Returns the URL at which other machines reach this member: that of the client's `Host` or, if
/// that is a loopback address, an advertised one.
fn address(advertised: &[Url], host: &str) -> String {
    let public = advertised.iter().find(|url| !is_loopback(&url.host) && !url.scheme.is_unix());
    let url = public.unwrap_or(&advertised[0]);
    let Ok(authority) = host.parse::<Authority>() else {
        return url.to_string();
    };
    if public.is_some() && is_loopback(authority.host()) {
        return url.to_string();
    }
    // The advertised URL with the same port has the scheme. Any other port is probably forwarded to
    // this member.
    let has_same_port = |url: &&Url| authority.port_u16() == Some(url.port);
    let scheme = match advertised.iter().find(has_same_port).unwrap_or(url).scheme {
        Scheme::Https | Scheme::Unixs => Scheme::Https,
        Scheme::Http | Scheme::Unix => Scheme::Http,
    };
    format!("{scheme}://{authority}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_url_is_reachable_from_other_machines() {
        let local = "http://localhost:2379";
        let public = "http://localhost:2379,https://n1.example:2380";
        for (advertised, host, url) in [
            (local, "127.0.0.1:2379", "http://127.0.0.1:2379"),
            (local, "n1.example:80", "http://n1.example:80"),
            (local, "", "http://localhost:2379"),
            (public, "localhost:2379", "https://n1.example:2380"),
            (public, "[::1]:2379", "https://n1.example:2380"),
            (public, "10.0.0.1:2379", "http://10.0.0.1:2379"),
            (public, "10.0.0.1:2380", "https://10.0.0.1:2380"),
            (public, "discovery.example", "https://discovery.example"),
            (public, "no host", "https://n1.example:2380"),
        ] {
            let advertised = Url::parse_list(advertised).expect("URLs");
            assert_eq!(address(&advertised, host), url, "{host}");
        }
    }
}
