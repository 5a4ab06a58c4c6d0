//! Admits the requests of the console, which are below `/ui/`.
//!
//! After its own checks, it passes JSON calls below `/ui/v3/` to the gateway, and the rest to the
//! [`ConsolePages`]. A user can do nothing here that the same user cannot do over gRPC.
//!
//! CONSOLE-1: pages of other origins cannot call anything, whatever `--cors` allows: a browser adds
//! its client certificate to their requests, too.
//! CONSOLE-2: unless [`Console::Write`] is configured, only methods that read are called.
//! CONSOLE-3: all other calls are logged with their outcome, without values and passwords.
//! CONSOLE-4: a request that a proxy has forwarded is not from this machine.

use std::net::IpAddr;

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode, header};
use quorate_net::CONNECTION;
use quorate_net::memory::CallMemory;

use crate::audit::{AuditEntry, Source};
use crate::gateway::{self, Gateway};
use crate::{Console, ConsolePages, origin, web};

/// Whether the console answers a request. At `/`, it redirects browsers; other clients get what
/// etcd answers.
pub(crate) fn serves(console: Console, request: &Request<Body>) -> bool {
    let accept = || request.headers().get(header::ACCEPT);
    match request.uri().path() {
        "/" if console != Console::Off && request.method() == Method::GET => {
            accept().is_some_and(|kinds| kinds.as_bytes().starts_with(b"text/html"))
        }
        path => path == "/ui" || path.starts_with("/ui/"),
    }
}

/// Answers a request to one of the console's paths.
pub(crate) async fn respond(
    memory: &CallMemory<'_>,
    console: Console,
    pages: &dyn ConsolePages,
    gateway: &Gateway,
    request: &mut Request<Body>,
) -> Response<Body> {
    let path = request.uri().path().to_owned();
    let refusal = refusal(console, client_ip(), request);
    // Rejected API calls are security events. Rejected requests for static files are not.
    let mut response = match (refusal, path.strip_prefix("/ui")) {
        (Some((status, reason)), Some(call)) if call.starts_with("/v3/") => {
            refuse_call(gateway, call, status, reason)
        }
        (Some((status, reason)), _) => web::text_response(status, reason),
        (None, Some(call)) if call.starts_with("/v3/") => {
            self::call(memory, console, gateway, call, request).await
        }
        (None, Some(_)) if !matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS") => {
            web::method_not_allowed("GET, HEAD")
        }
        (None, _) => pages.respond(console, request).unwrap_or_else(web::not_found),
    };
    pages.add_headers(console, response.headers_mut());
    response
}

/// The status and text for a client that may not use the console.
fn refusal(
    console: Console,
    client: Option<IpAddr>,
    request: &Request<Body>,
) -> Option<(StatusCode, &'static str)> {
    let is_call = request.uri().path().starts_with("/ui/v3/");
    // Other sites may link to the console's pages, so `Sec-Fetch-Site` is checked only for API
    // calls (CONSOLE-1).
    let is_foreign =
        origin::is_foreign(request) || is_call && origin::is_cross_origin(request.headers());
    match console {
        Console::Off => Some((
            StatusCode::NOT_FOUND,
            "the console is disabled: start this member with --console=read or --console=write\n",
        )),
        Console::ReadLocally if !is_local(client, request) => Some((
            StatusCode::FORBIDDEN,
            "the console is only available on this member's machine, via localhost and without a \
             proxy: start the member with --console=read or --console=write to allow remote \
             access\n",
        )),
        _ if is_foreign => {
            Some((StatusCode::FORBIDDEN, "cross-origin requests to the console are not allowed\n"))
        }
        Console::ReadLocally | Console::Read | Console::Write => None,
    }
}

/// Whether a request comes from this machine (CONSOLE-4). Any other host name than a loopback one
/// was passed on by a proxy, or belongs to an attacker's page.
fn is_local(client: Option<IpAddr>, request: &Request<Body>) -> bool {
    client.is_some_and(|client| client.is_loopback())
        && origin::is_loopback(origin::without_port(origin::host(request)))
        && !origin::is_forwarded(request)
}

/// Logs a call that the console does not pass on, and returns its response.
fn refuse_call(
    gateway: &Gateway,
    path: &str,
    status: StatusCode,
    reason: &'static str,
) -> Response<Body> {
    let entry = AuditEntry::new(Source::ConsoleRead, "ConsoleCall");
    let mut entry = entry.with_audit_log(&gateway.api.node);
    entry.describe(format_args!("{path}"));
    entry.refuse(reason.trim_end());
    web::text_response(status, reason)
}

/// The address of the client whose connection this task serves.
fn client_ip() -> Option<IpAddr> {
    CONNECTION.try_with(|open| open.address.ip().to_canonical()).ok()
}

async fn call(
    memory: &CallMemory<'_>,
    console: Console,
    gateway: &Gateway,
    path: &str,
    request: &mut Request<Body>,
) -> Response<Body> {
    // An unknown path counts as a write (CONSOLE-2).
    let is_read = gateway::only_reads(path);
    if !is_read && console != Console::Write {
        let reason =
            "the console is read-only: start this member with --console=write to allow changes\n";
        return refuse_call(gateway, path, StatusCode::FORBIDDEN, reason);
    }
    let source = if is_read { Source::ConsoleRead } else { Source::ConsoleChange };
    gateway.respond(memory, path.as_bytes(), request, source).await
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The status for a request, if it is refused.
    fn refused(console: Console, from: &str, path: &str, headers: &[(&str, &str)]) -> Option<u16> {
        let mut request = Request::get(path).header("host", "localhost:2379");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Body::empty()).expect("a request");
        let from = from.parse::<IpAddr>().expect("an address");
        let refused = refusal(console, Some(from), &request);
        refused.map(|(status, _)| status.as_u16())
    }

    #[test]
    fn only_an_explicit_setting_lets_other_machines_in() {
        for (console, local, remote) in [
            (Console::Off, Some(404), Some(404)),
            (Console::ReadLocally, None, Some(403)),
            (Console::Read, None, None),
            (Console::Write, None, None),
        ] {
            for from in ["127.0.0.1", "::1"] {
                assert_eq!(refused(console, from, "/ui/", &[]), local, "{console:?} {from}");
            }
            for from in ["10.0.0.1", "fe80::1"] {
                assert_eq!(refused(console, from, "/ui/", &[]), remote, "{console:?} {from}");
            }
        }
    }

    #[test]
    fn console_1_pages_of_other_origins_cannot_call() {
        let refused = |path, headers: &[_]| refused(Console::Write, "127.0.0.1", path, headers);
        let file = "/ui/main.js";
        let call = "/ui/v3/kv/put";
        for path in [file, call] {
            assert_eq!(refused(path, &[("origin", "https://localhost:2379")]), None);
            for origin in ["http://page.example", "http://localhost:1", "null", ""] {
                assert_eq!(refused(path, &[("origin", origin)]), Some(403), "{origin}");
            }
        }
        // A link on another page may open the console.
        let link = [("sec-fetch-site", "cross-site")];
        assert_eq!(refused(file, &link), None);
        assert_eq!(refused(call, &link), Some(403));
    }

    #[test]
    fn console_4_a_forwarded_request_is_not_local() {
        for name in ["forwarded", "x-forwarded-for", "x-forwarded-proto", "x-real-ip", "via"] {
            let refused = |console| refused(console, "127.0.0.1", "/ui/", &[(name, "a")]);
            assert_eq!(refused(Console::ReadLocally), Some(403), "{name}");
            assert_eq!(refused(Console::Read), None, "{name}");
        }
        let client = Some(IpAddr::from([127, 0, 0, 1]));
        for (host, version) in
            [("db.example", http::Version::HTTP_11), ("localhost", http::Version::HTTP_10)]
        {
            let request = Request::get("/ui/").header("host", host).version(version);
            let request = request.header("connection", "close");
            assert!(!is_local(client, &request.body(Body::empty()).unwrap()), "{host}");
        }
    }
}
