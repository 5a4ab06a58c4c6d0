//! Requests of the v2 API, over plain HTTP.
//!
//! Source: docs/spec/v2-api.md §1.4 to §1.8 (requests), §1.13 (timeouts), §2 (error codes).

use anyhow::{Context, Result, bail};
use hyper_util::client::legacy::Error as ClientError;
use quorate_model::Name;
use quorate_model::history::{Nodes, Observation, ObservedNode, Outcome, Request};
use quorate_store::command::Operation;
use quorate_store::tree;
use serde_json::Value;

use super::http::Http;
use super::shared::REQUEST_TIMEOUT;
use crate::http::HttpResponse;

/// Errors after which the request was certainly not executed.
const NOT_DONE: [&str; 3] = [
    "etcdserver: no leader",
    "etcdserver: too many requests",
    "etcdserver: this member is not receiving updates from the cluster: use another endpoint",
];

/// Sends a request and reads its response.
pub(super) async fn call(http: &Http, request: &Request) -> Result<Outcome> {
    let (method, path, form) = encode(request);
    let response = http.request(method, &path, &form);
    match tokio::time::timeout(REQUEST_TIMEOUT, response).await {
        Ok(Ok(response)) => decode(request, &response)
            .with_context(|| format!("{method} {path} {form}: {response:?}")),
        Ok(Err(error)) => {
            let text = format!("{error:#}");
            let is_unsent = error.downcast_ref().is_some_and(ClientError::is_connect);
            Ok(if is_unsent { Outcome::NotDone(text) } else { Outcome::Unknown(text) })
        }
        Err(error) => Ok(Outcome::Unknown(error.to_string())),
    }
}

fn encode(request: &Request) -> (&'static str, String, String) {
    let tree::Request { path, op } = match request {
        Request::List { path, is_local } => {
            let quorum = if *is_local { "" } else { "&quorum=true" };
            let path = format!("/v2/keys{}?recursive=true{quorum}", path.escape_ascii());
            return ("GET", path, String::new());
        }
        Request::Command(Operation::Tree(request)) => request,
        other => unreachable!("v2 has no {other:?}"),
    };
    let path = format!("/v2/keys{}", path.as_bytes().escape_ascii());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let value = |write: &tree::Write| format!("value={}", text(&write.value.bytes));
    match op {
        tree::Op::Set { write, .. } => ("PUT", path, value(write)),
        tree::Op::Create { dir: true, .. } => ("PUT", path, "dir=true&prevExist=false".into()),
        tree::Op::Create { write, .. } => {
            ("PUT", path, format!("{}&prevExist=false", value(write)))
        }
        tree::Op::Update { write } => ("PUT", path, format!("{}&prevExist=true", value(write))),
        tree::Op::CompareAndSwap { condition, write } => {
            let expected = text(condition.value.as_deref().unwrap_or_default());
            ("PUT", path, format!("{}&prevValue={expected}", value(write)))
        }
        tree::Op::Delete { dir, recursive } => {
            let path = format!("{path}?dir={dir}&recursive={recursive}");
            ("DELETE", path, String::new())
        }
        other @ tree::Op::CompareAndDelete { .. } => unreachable!("no client sends {other:?}"),
    }
}

fn decode(request: &Request, response: &HttpResponse) -> Result<Outcome> {
    let body: Value = serde_json::from_str(&response.body).unwrap_or_default();
    let is_read = matches!(request, Request::List { .. });
    let done = |revision, succeeded, results| {
        let observation = Observation { revision, succeeded, results };
        Ok(Outcome::Ok(observation))
    };
    if matches!(response.status, 200 | 201) {
        let mut nodes = Nodes::new();
        if is_read {
            gather(&body["node"], &mut nodes)?;
            nodes.sort_by(|(a, _), (b, _)| a.cmp(b));
            return done(response.index.cast_unsigned(), true, vec![nodes]);
        }
        let before = &body["prevNode"];
        if !before.is_null() && before["dir"] != true {
            nodes.push(node(before)?);
        }
        let (_, written) = node(&body["node"])?;
        return done(written.modified, true, vec![nodes]);
    }
    let index = body["index"].as_u64().unwrap_or(0);
    let cause = body["cause"].as_str().unwrap_or_default();
    match body["errorCode"].as_i64() {
        Some(100) if is_read => done(index, true, vec![Nodes::new()]),
        // Not found, compare failed, not a file, not a directory, exists, not empty.
        Some(100 | 101 | 102 | 104 | 105 | 108) => done(index, false, Vec::new()),
        Some(300) if NOT_DONE.contains(&cause) => Ok(Outcome::NotDone(cause.to_owned())),
        Some(300) => Ok(Outcome::Unknown(cause.to_owned())),
        _ => bail!("no answer of a v2 member"),
    }
}

/// Collects all files below a node.
fn gather(json: &Value, into: &mut Nodes) -> Result<()> {
    if json["dir"] != true {
        into.push(node(json)?);
        return Ok(());
    }
    for json in json["nodes"].as_array().into_iter().flatten() {
        if json["dir"] == true {
            into.push(node(json)?);
        }
        gather(json, into)?;
    }
    Ok(())
}

/// Converts a node of a response or an event.
pub(super) fn node(node: &Value) -> Result<(Name, ObservedNode)> {
    let key = node["key"].as_str().context("a node without a key")?;
    let index = |name: &str| {
        let index = node[name].as_u64();
        index.with_context(|| format!("no {name} in {node}"))
    };
    let value = node["value"].as_str().unwrap_or_default().to_owned();
    let observed = ObservedNode {
        value: (node["dir"] != true).then(|| value.into()),
        created: index("createdIndex")?,
        modified: index("modifiedIndex")?,
        version: None,
        lease: None,
    };
    Ok((key.into(), observed))
}
