//! Lists and changes the members: `/v2/members`, `/v2/machines`.
//!
//! Source: docs/spec/v2-api.md §3.1, §3.2.

use std::collections::BTreeSet;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{Method, Request, Response, StatusCode};
use quorate_net::memory::CallMemory;
use quorate_store::{MemberChange, MemberInfo, Refusal, Requester};
use serde_json::Value;
use serde_json::error::Category;

use super::request::{check_list, read_body};
use crate::audit::AuditEntry;
use crate::web::json::{encode, list};
use crate::web::login::{self, Credentials};
use crate::web::response::{V2Error, cluster_id, json_response};
use crate::web::{method_not_allowed, text_response};
use quorate_net::Url;
use quorate_node::Node;

/// `/v2/machines`: the client URLs of the members.
pub(super) async fn machines(node: &Node, method: &Method) -> Response<Body> {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return method_not_allowed("GET,HEAD");
    }
    let members = node.members().list().await;
    let urls = members.iter().flat_map(|member| &member.client_urls);
    let urls: Vec<_> = urls.map(String::as_str).collect::<BTreeSet<_>>().into_iter().collect();
    text_response(StatusCode::OK, urls.join(", "))
}

fn member(member: &MemberInfo) -> String {
    let id = member.id;
    let name = encode(&member.name);
    let peers = encode(&member.peer_urls);
    let clients = encode(&member.client_urls);
    format!(r#"{{"id":"{id:x}","name":{name},"peerURLs":{peers},"clientURLs":{clients}}}"#)
}

/// Answers `/v2/members` and the paths below it.
pub(super) async fn members(
    node: &Node,
    memory: &CallMemory<'_>,
    path: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    let name = path.strip_prefix(b"/v2/members").and_then(|rest| rest.strip_prefix(b"/"));
    let name = name.filter(|name| !name.is_empty());
    let method = request.method().clone();
    match (&method, name) {
        (&Method::GET, name) => {
            let listed = get(node, &node.members().list().await, name);
            listed.unwrap_or_else(|error| error.into_response(node))
        }
        (&Method::POST, _) | (&Method::PUT | &Method::DELETE, Some(_)) => {
            audited_change(node, memory, name.unwrap_or_default(), request).await
        }
        (&Method::PUT | &Method::DELETE, None) => {
            // etcd sends no `Allow` header here.
            let text = text_response(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
            (cluster_id(node), text).into_response()
        }
        _ => method_not_allowed("GET,POST,DELETE,PUT"),
    }
}

fn get(
    node: &Node,
    members: &[MemberInfo],
    name: Option<&[u8]>,
) -> Result<Response<Body>, V2Error> {
    let leader = node.cluster().status().leader;
    let body = match name {
        None => format!("{{\"members\":{}}}\n", list(members.iter().map(member))),
        Some(b"leader") => {
            let leader = members.iter().find(|member| Some(member.id) == leader);
            let no_leader = || V2Error(503, "During election".to_owned());
            member(leader.ok_or_else(no_leader)?) + "\n"
        }
        Some(_) => return Err(V2Error(404, "Not found".to_owned())),
    };
    Ok(json_response(node, StatusCode::OK, body))
}

/// Runs [`change`] if the client is root, and logs it.
async fn audited_change(
    node: &Node,
    memory: &CallMemory<'_>,
    name: &[u8],
    request: &mut Request<Body>,
) -> Response<Body> {
    let call = match *request.method() {
        Method::POST => "MemberAdd",
        Method::PUT => "MemberUpdate",
        _ => "MemberRemove",
    };
    let credentials = Credentials::of(request);
    let id = String::from_utf8_lossy(name);
    match login::root_change(node, credentials, call, &id).await {
        Ok((root, mut entry)) => {
            let result = change(node, memory, &root, name, request, &mut entry).await;
            login::finish(node, entry, result).await
        }
        Err(response) => response,
    }
}

/// Adds a member, or updates or removes the one with the id `name`. As in etcd, the errors have few
/// details.
async fn change(
    node: &Node,
    memory: &CallMemory<'_>,
    requester: &Requester,
    name: &[u8],
    request: &mut Request<Body>,
    entry: &mut AuditEntry,
) -> Result<Response<Body>, V2Error> {
    let (id, change, added) = match *request.method() {
        Method::POST => {
            let urls = peer_urls(node, memory, request).await?;
            let id = node.members().new_member_id();
            // The response has the added member, even if it has already been removed.
            let added = MemberInfo {
                id,
                peer_urls: urls.iter().map(Url::to_string).collect(),
                ..MemberInfo::default()
            };
            (id, node.members().addition(&urls, false), Some(added))
        }
        Method::PUT => {
            let id = parse_id(name)?;
            let urls = peer_urls(node, memory, request).await?;
            let peer_urls = urls.iter().map(Url::to_string).collect();
            (id, MemberChange::Update { peer_urls }, None)
        }
        _ => (parse_id(name)?, MemberChange::Remove, None),
    };
    if let MemberChange::Add { peer_urls, .. } | MemberChange::Update { peer_urls } = &change {
        entry.describe(format_args!("peerURLs={peer_urls:?}"));
    }
    let is_removal = change == MemberChange::Remove;
    node.cluster().check_writable().map_err(V2Error::not_changed)?;
    let changed = node.members().change_members(requester, id, change).await;
    let changed = changed.map_err(V2Error::not_changed)?;
    changed.map_err(|refusal| match refusal {
        Refusal::MemberExists => V2Error(409, "membership: ID exists".to_owned()),
        Refusal::PeerUrlExists => V2Error(409, "membership: peerURL exists".to_owned()),
        Refusal::MemberNotFound { id } => V2Error(404, format!("No such member: {id:x}")),
        Refusal::MemberRemoved { id } if is_removal => {
            V2Error(410, format!("Member permanently removed: {id:x}"))
        }
        refusal @ Refusal::MembersTooLarge(_) => V2Error(400, refusal.to_string()),
        refusal => V2Error::not_changed(refusal),
    })?;
    if let Some(added) = added {
        let body = member(&added) + "\n";
        return Ok(json_response(node, StatusCode::CREATED, body));
    }
    Ok((StatusCode::NO_CONTENT, cluster_id(node)).into_response())
}

fn parse_id(name: &[u8]) -> Result<u64, V2Error> {
    let text = String::from_utf8_lossy(name);
    let not_found = || V2Error(404, format!("No such member: {text}"));
    // `from_str_radix` alone would accept a leading `+`.
    if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(not_found());
    }
    u64::from_str_radix(&text, 16).map_err(|_| not_found())
}

/// Reads the peer URLs from a request's body.
async fn peer_urls(
    node: &Node,
    memory: &CallMemory<'_>,
    request: &mut Request<Body>,
) -> Result<Vec<Url>, V2Error> {
    let kind = request.headers().get(CONTENT_TYPE);
    let kind = kind.map_or_else(Default::default, |kind| String::from_utf8_lossy(kind.as_bytes()));
    // As in etcd, the media type is normalized only if it has parameters.
    let kind = match kind.split_once(';') {
        Some((kind, _)) => kind.to_lowercase().trim().to_owned(),
        None => kind.into_owned(),
    };
    if kind != "application/json" {
        return Err(V2Error(415, format!("Bad Content-Type {kind}, accept application/json")));
    }
    let body = read_body(node, memory, request).await?;
    let texts = json_urls(&body).map_err(V2Error::bad_request)?;
    check_list(&texts)?;
    Url::parse_all(&texts).map_err(V2Error::bad_request)
}

/// Returns the URLs in `{"peerURLs":[..]}`. The error texts are Go's, because clients may look for
/// them.
fn json_urls(body: &[u8]) -> Result<Vec<String>, String> {
    let value = serde_json::from_slice::<Value>(body).map_err(|error| match error.classify() {
        Category::Eof => "unexpected end of JSON input".to_owned(),
        _ => error.to_string(),
    })?;
    let type_error = |value: &Value, target: &str| {
        let kind = match value {
            Value::Null => "null",
            Value::Bool(_) => "bool",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        format!("json: cannot unmarshal {kind} into Go {target}")
    };
    let fields = match value {
        Value::Object(fields) => fields,
        Value::Null => return Ok(Vec::new()),
        other => {
            let target = r#"value of type struct { PeerURLs []string "json:\"peerURLs\"" }"#;
            return Err(type_error(&other, target));
        }
    };
    // Go's decoder ignores the case of field names.
    let urls = fields.into_iter().rfind(|(name, _)| name.eq_ignore_ascii_case("peerURLs"));
    let urls = match urls {
        Some((_, Value::Array(urls))) => urls,
        None | Some((_, Value::Null)) => return Ok(Vec::new()),
        Some((_, other)) => {
            return Err(type_error(&other, "struct field .peerURLs of type []string"));
        }
    };
    let texts = urls.into_iter().map(|url| match url {
        Value::String(text) => Ok(text),
        other => Err(type_error(&other, "struct field .peerURLs of type string")),
    });
    texts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_peer_urls_get_gos_error_texts() {
        let strct = r#"struct { PeerURLs []string "json:\"peerURLs\"" }"#;
        for (body, expected) in [
            (r#"{"peerURLs":["a","b"]}"#, Ok(vec!["a", "b"])),
            (r#"{"PEERurls":["a"]}"#, Ok(vec!["a"])),
            ("null", Ok(vec![])),
            ("{}", Ok(vec![])),
            ("{", Err("unexpected end of JSON input".to_owned())),
            ("", Err("unexpected end of JSON input".to_owned())),
            ("[]", Err(format!("json: cannot unmarshal array into Go value of type {strct}"))),
            (
                r#"{"peerURLs":5}"#,
                Err(
                    "json: cannot unmarshal number into Go struct field .peerURLs of type []string"
                        .to_owned(),
                ),
            ),
            (
                r#"{"peerURLs":[true]}"#,
                Err("json: cannot unmarshal bool into Go struct field .peerURLs of type string"
                    .to_owned()),
            ),
        ] {
            let expected = expected.map(|urls| urls.into_iter().map(String::from).collect());
            assert_eq!(json_urls(body.as_bytes()), expected, "{body}");
        }
    }

    #[test]
    fn an_id_is_hexadecimal_digits_and_nothing_else() {
        assert!(matches!(parse_id(b"00aB"), Ok(0xab)));
        for name in ["+1", "0x1", "a/b", "zz", "12345678901234567"] {
            let Err(V2Error(404, text)) = parse_id(name.as_bytes()) else {
                panic!("{name} is an id");
            };
            assert_eq!(text, format!("No such member: {name}"));
        }
    }
}
