//! Refuses requests from web pages of other sites, on every port.
//!
//! A page can send requests to any server that its browser reaches. Browsers add the page's
//! `Origin`. An attacker can make the page's own host name resolve to this machine (DNS rebinding),
//! but its requests still have that name as `Host`. Most other clients send no `Origin`, so only
//! their `Host` is checked. Some WebSocket libraries do.
//!
//! A listener on a public address accepts any `Host`, since it cannot know all names of its
//! machine.
//!
//! ORIGIN-1: a browser changes nothing for a page of another origin, or under a host name that an
//!     attacker could own, unless `--cors` or `--host-whitelist` allows it.
//!
//! The host of gRPC requests is not checked here: browsers use HTTP/2 only with TLS, and gRPC
//! clients put arbitrary names into `:authority`.

use std::net::IpAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use axum_core::body::Body;
use http::header::{self, HeaderMap, HeaderValue};
use http::{Request, StatusCode, Version};

use crate::{AllowList, Config};
use quorate_net::tls::Secured;
use quorate_net::{CONNECTION, RecentErrors};

/// The paths that accept any `Host`.
const PROBES: [&str; 3] = ["/health", "/livez", "/readyz"];
/// Minimum time between two log lines about a refused `Host`.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Checks a request; `only_reads` returns whether it cannot change anything. Returns the value of
/// `Access-Control-Allow-Origin` if `--cors` allows the page to read the response.
///
/// # Errors
/// The status and text of the refusal.
pub(crate) fn check(
    config: &Config,
    request: &Request<Body>,
    only_reads: impl Fn() -> bool,
) -> Result<Option<HeaderValue>, (StatusCode, &'static str)> {
    let host = host(request);
    // With TLS, DNS rebinding fails: this server has no valid certificate for the attacker's host
    // name.
    let is_secured = request.extensions().get::<Secured>().is_some();
    // Load balancers probe by any name, and a page learns nothing from a probe.
    let is_probe = || PROBES.contains(&request.uri().path()) && only_reads();
    if !is_secured && !is_host_allowed(config, host) && !is_probe() {
        log_refused_host(host);
        let text = "the request's host name is not allowed: add it to --host-whitelist\n";
        return Err((StatusCode::MISDIRECTED_REQUEST, text));
    }
    let headers = request.headers();
    let is_foreign = match headers.get(header::ORIGIN) {
        Some(_) if config.cors == AllowList::All => return Ok(Some(HeaderValue::from_static("*"))),
        Some(origin) if config.cors.allows(origin.to_str().unwrap_or_default()) => {
            return Ok(Some(origin.clone()));
        }
        Some(_) => is_foreign(request),
        // Old browsers send forms without an `Origin`.
        None => !only_reads() && is_foreign_without_origin(headers, host),
    };
    if is_foreign {
        let text = "cross-origin requests are not allowed: add the origin to --cors\n";
        return Err((StatusCode::FORBIDDEN, text));
    }
    // After DNS rebinding, the attacker's page looks same-origin. Only the host name gives it away
    // (ORIGIN-1).
    let is_from_page = PAGE_HEADERS.iter().any(|name| headers.contains_key(*name));
    if is_from_page && !is_secured && !only_reads() && !is_trusted_host(config, host) {
        let text = "web pages cannot make changes through an unrecognized host name: add the \
            host name to --host-whitelist, or add the page's origin to --cors\n";
        return Err((StatusCode::FORBIDDEN, text));
    }
    Ok(None)
}

/// Removes an `Origin` that cannot be a page's. Some WebSocket libraries require one, and their
/// users pass any URL, such as `http://localhost/`. A browser never sends a path (RFC 6454, 6.2).
pub(crate) fn remove_library_origin(headers: &mut HeaderMap) {
    let has_path = |origin: &HeaderValue| {
        let origin = origin.to_str().unwrap_or_default();
        let site = origin.strip_prefix("http://").or_else(|| origin.strip_prefix("https://"));
        site.is_some_and(|site| site.contains('/'))
    };
    if headers.get_all(header::ORIGIN).iter().all(has_path) && !may_be_link(headers) {
        headers.remove(header::ORIGIN);
    }
}

fn log_refused_host(host: &str) {
    static RECENT: Mutex<RecentErrors<()>> = Mutex::new(RecentErrors::new());
    let mut recent = RECENT.lock().unwrap_or_else(PoisonError::into_inner);
    // A client chooses the name, so it must not choose how much is logged.
    if recent.is_new((), LOG_INTERVAL, Instant::now()) {
        let host: String = host.chars().take(255).collect();
        tracing::warn!(host, "rejected a request for its Host header: see --host-whitelist");
    }
}

/// Headers that only browsers send. A request that could change something has at least one.
pub(crate) const PAGE_HEADERS: [&str; 3] = ["origin", "referer", "sec-fetch-site"];

fn is_foreign_without_origin(headers: &HeaderMap, host: &str) -> bool {
    let is_same_host = |referer: &HeaderValue| {
        // The third part of `scheme://host/path`.
        let site = referer.to_str().unwrap_or_default().split('/').nth(2);
        site.is_some_and(|site| site.eq_ignore_ascii_case(host))
    };
    is_cross_origin(headers) || !headers.get(header::REFERER).is_none_or(is_same_host)
}

/// Whether a page may have caused a GET request, for example with an image. Browsers report the
/// cause only to `https` and loopback URLs, so any other request of a browser counts.
pub(crate) fn may_be_link(headers: &HeaderMap) -> bool {
    // `none` means that the user typed the URL or opened a bookmark.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "none";
    }
    let begins = |name, prefix: &str| {
        let value = headers.get(name).map(HeaderValue::as_bytes);
        value.is_some_and(|value| value.starts_with(prefix.as_bytes()))
    };
    headers.contains_key(header::REFERER)
        || begins(header::USER_AGENT, "Mozilla/")
        || begins(header::ACCEPT, "image/")
        || begins(header::ACCEPT, "text/html")
        // A script can replace the headers above, but cannot remove this one.
        || headers.contains_key(header::ACCEPT_LANGUAGE)
}

/// Whether a proxy has forwarded a request. With its default settings, nginx adds no header, but it
/// sends `Connection: close` over HTTP/1.0, which browsers do not.
pub(crate) fn is_forwarded(request: &Request<Body>) -> bool {
    let is_of_proxy = |name: &str| {
        name == "via"
            || name.contains("forwarded")
            || name.ends_with("-ip")
            || name.starts_with("x-envoy-")
    };
    let mut names = request.headers().keys();
    let connection = request.headers().get(header::CONNECTION);
    let is_nginx =
        request.version() == Version::HTTP_10 && connection.is_some_and(|value| value == "close");
    is_nginx || names.any(|name| is_of_proxy(name.as_str()))
}

/// Returns the host to which a request was sent, with its port.
pub(crate) fn host(request: &Request<Body>) -> &str {
    let header = || request.headers().get(header::HOST)?.to_str().ok();
    // The URL's own host comes first, as RFC 9112 §3.2.2 requires.
    let in_url = request.uri().authority().map(|name| name.as_str());
    in_url.or_else(header).unwrap_or_default()
}

/// Whether the listener of this task's connection accepts requests to `host`.
pub(crate) fn is_host_allowed(config: &Config, host: &str) -> bool {
    let AllowList::Only(names) = &config.host_whitelist else {
        return true;
    };
    let name = without_port(host);
    if is_configured(config, name) {
        return true;
    }
    // Requests within this process have no connection.
    let is_local = CONNECTION.try_with(|connection| connection.has_loopback_listener);
    // A loopback listener knows its possible names.
    if is_local.unwrap_or(true) {
        return name.is_empty() || is_loopback(name);
    }
    // A public one accepts any name unless `--host-whitelist` is set.
    names.is_empty()
}

/// Whether an attacker's page cannot have `host`: DNS rebinding needs a name that the attacker
/// owns.
fn is_trusted_host(config: &Config, host: &str) -> bool {
    let name = without_port(host);
    let is_address = name.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    is_address || is_loopback(name) || is_configured(config, name)
}

/// Whether a host name is advertised, or listed in `--host-whitelist`.
fn is_configured(config: &Config, name: &str) -> bool {
    config.host_whitelist.allows(name.trim_matches(['[', ']']))
        || config.advertise_urls.iter().any(|url| url.host.eq_ignore_ascii_case(name))
}

/// Removes the port from a host, if it has one.
pub(crate) fn without_port(host: &str) -> &str {
    let parts = host.rsplit_once(':');
    // In `[::1]`, the last colon belongs to the address.
    let parts = parts.filter(|(_, port)| !port.ends_with(']'));
    parts.map_or(host, |(name, _)| name)
}

/// Whether a host is a loopback name or address; IPv6 in brackets.
pub(crate) fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || ip.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// Whether a page of another origin caused a request, even one that `--cors` allows.
pub(crate) fn is_foreign(request: &Request<Body>) -> bool {
    let origin = request.headers().get(header::ORIGIN);
    let is_same_host = |origin: &HeaderValue| {
        // Sandboxed pages send the origin `null`, which has no scheme and so counts as foreign.
        let site = origin.to_str().unwrap_or_default().split_once("://");
        site.is_some_and(|(_, site)| site.eq_ignore_ascii_case(host(request)))
    };
    !origin.is_none_or(is_same_host)
}

/// Whether a page of another origin caused a request for which browsers send no `Origin`, such as a
/// link or an image.
pub(crate) fn is_cross_origin(headers: &HeaderMap) -> bool {
    let site = headers.get("sec-fetch-site");
    site.is_some_and(|site| site != "none" && site != "same-origin")
}

/// Adds the headers that allow pages of an origin to read the response.
pub(crate) fn allow(origin: HeaderValue, headers: &mut HeaderMap) {
    let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
    let names = HeaderValue::from_static("accept, content-type, authorization");
    headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
}
