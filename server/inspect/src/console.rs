//! The console: web pages below `/ui/` that show and change a cluster.
//!
//! The pages are in `server/inspect/console`. They are ES modules without a build step, and
//! `main.js` is the first. They call the v3 API as JSON, below `/ui/v3/`. `quorate_api` decides who
//! may load them and what they may call.

mod files;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::header::{self, HeaderName};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use quorate_api::{Console, ConsolePages};

/// Has the value of [`access`] in all responses, so that open pages notice when a restart has
/// changed it.
const ACCESS: HeaderName = HeaderName::from_static("quorate-console");

/// Headers of all responses. Scripts and styles come only from files, so text from the cluster is
/// never executed.
const HEADERS: [(&str, &str); 6] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("referrer-policy", "same-origin"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
];

/// The pages that are part of the binary.
#[derive(Debug)]
pub struct Pages;

impl ConsolePages for Pages {
    fn respond(&self, console: Console, request: &Request<Body>) -> Option<Response<Body>> {
        match request.uri().path() {
            // Not permanent: without the console, `/` is not found.
            "/" => Some(redirect(StatusCode::TEMPORARY_REDIRECT)),
            "/ui" => Some(redirect(StatusCode::PERMANENT_REDIRECT)),
            path => files::respond(path.strip_prefix("/ui/")?, access(console), request.headers()),
        }
    }

    fn add_headers(&self, console: Console, headers: &mut HeaderMap) {
        headers.insert(ACCESS, HeaderValue::from_static(access(console)));
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
    }
}

fn redirect(status: StatusCode) -> Response<Body> {
    let headers = [(header::LOCATION, "/ui/"), (header::VARY, "accept")];
    (status, headers).into_response()
}

/// What the console's users may do.
fn access(console: Console) -> &'static str {
    match console {
        Console::Write => "write",
        Console::Off | Console::ReadLocally | Console::Read => "read",
    }
}
