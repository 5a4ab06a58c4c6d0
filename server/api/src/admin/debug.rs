//! Endpoints for operators: `/debug/vars` and `/config/local/log`.
//!
//! Source: docs/spec/v2-api.md §3.2.

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use serde_json::Value;
use tracing::Level;

use crate::audit::Outcome;
use crate::web::login::{self, Credentials};
use crate::web::response::{json_message, raft_state};
use crate::web::{json, method_not_allowed};
use quorate_net::limits::max_open_files;
use quorate_node::Node;

/// Maximum body size of a request to change the log level, which needs only a few bytes.
const MAX_BODY_BYTES: usize = 4 << 10;

/// `/debug/vars`: the variables of Go's `expvar`, without the memory statistics. While
/// authentication is enabled, only root sees the command line. Passwords in it are masked.
pub(super) async fn vars(node: &Node, request: &mut Request<Body>) -> Response<Body> {
    if request.method() != Method::GET {
        return method_not_allowed("GET");
    }
    let is_root = login::root(node, Credentials::of(request)).await.is_ok();
    // Other clients get an empty command line rather than an error.
    let arguments: Vec<_> = if is_root { std::env::args_os().collect() } else { Vec::new() };
    let arguments = arguments.into_iter().map(|argument| argument.to_string_lossy().into_owned());
    let arguments = json::encode(quorate_net::redact_arguments(arguments));
    let status = node.cluster().status();
    let state = raft_state(node, status.leader);
    let out = format!(
        "{{\n\"cmdline\": {arguments},\n\"file_descriptor_limit\": {},\n\"raft.status\": {{\"id\":\"{:x}\",\"term\":{},\
         \"commit\":{},\"lead\":\"{:x}\",\"raftState\":\"{state}\",\"applied\":{}}}\n}}\n",
        max_open_files().unwrap_or(0),
        node.member_id(),
        status.term,
        status.committed,
        status.leader.unwrap_or(0),
        status.applied,
    );
    ([(CONTENT_TYPE, "application/json; charset=utf-8")], out).into_response()
}

/// `/config/local/log`: changes the log level until it is changed again. While authentication is
/// enabled, only root may do this.
pub(super) async fn log_level(
    node: &Node,
    set_level: fn(Level),
    request: &mut Request<Body>,
) -> Response<Body> {
    if request.method() != Method::PUT {
        return method_not_allowed("PUT");
    }
    let root = login::root_change(node, Credentials::of(request), "SetLogLevel", "").await;
    let mut entry = match root {
        Ok((_, entry)) => entry,
        Err(response) => return response,
    };
    let body = std::mem::take(request.body_mut());
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
    let name = body.ok().and_then(|body| level_name(&body.to_bytes()));
    let parsed = match name {
        Some(name) => level(&name).ok_or_else(|| format!("Invalid log level {name}")),
        None => Err("Invalid json body".to_owned()),
    };
    let level = match parsed {
        Ok(level) => level,
        Err(message) => {
            entry.refuse(&message);
            return json_message(StatusCode::BAD_REQUEST, &message);
        }
    };
    entry.describe(format_args!("level={level}"));
    // Neither the old level nor the new one may hide this line.
    set_level(level.max(Level::INFO));
    let logged = entry.finish(Outcome::Done);
    set_level(level);
    logged.await;
    StatusCode::NO_CONTENT.into_response()
}

/// Returns the field `Level` of the first JSON value in a body, ignoring the case of the name. If
/// it is missing, the text is empty.
fn level_name(body: &[u8]) -> Option<String> {
    let mut values = serde_json::Deserializer::from_slice(body).into_iter::<Value>();
    let Ok(Value::Object(fields)) = values.next()? else {
        return None;
    };
    let mut named = fields.into_iter().filter(|(name, _)| name.eq_ignore_ascii_case("level"));
    match named.next().map(|(_, value)| value) {
        None | Some(Value::Null) => Some(String::new()),
        Some(Value::String(level)) => Some(level),
        Some(_) => None,
    }
}

/// Parses the names and numbers that etcd 3.4 accepts.
fn level(name: &str) -> Option<Level> {
    Some(match &name.to_uppercase()[..] {
        "CRITICAL" | "C" | "ERROR" | "0" | "E" => Level::ERROR,
        "WARNING" | "1" | "W" => Level::WARN,
        "NOTICE" | "2" | "N" | "INFO" | "3" | "I" => Level::INFO,
        "DEBUG" | "4" | "D" | "TRACE" | "5" | "T" => Level::DEBUG,
        _ => return None,
    })
}
