//! `/health`, `/livez` and `/readyz`, as etcd 3.7 answers them.
//!
//! Source: docs/spec/v3-api.md §3.4.

use std::collections::BTreeSet;
use std::time::Duration;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::{Method, Response, StatusCode};
use quorate_store::{Alarm, AlarmKind, Store};

use crate::web::form::Form;
use crate::web::{NOSNIFF, RequestLine, json, method_not_allowed, not_found, text_response};
use quorate_node::metrics::CHECKS;
use quorate_node::{Node, Unavailable, describe};
use quorate_proto::convert;

/// Timeout of a linearizable read.
const READ_TIMEOUT: Duration = Duration::from_secs(1);

/// Answers `/health`. `?serializable=true` checks only this member; `?exclude=` names an alarm to
/// ignore, and may be repeated.
pub(super) async fn health(node: &Node, line: RequestLine<'_>) -> Response<Body> {
    if line.method != Method::GET {
        return method_not_allowed("GET");
    }
    let form = form(line.query);
    let alarm = alarm(&node.reader().alarms().await, &form);
    let health = match (node.state().quarantine().map(describe), alarm) {
        (Some(cause), _) => Err(format!("QUARANTINE {cause}")),
        (None, Some(alarm)) => Err(format!("ALARM {alarm}")),
        (None, None) => check_read(node, form.get("serializable") == Some(b"true")).await,
    };
    node.metrics().health.add(health.is_ok());
    match health {
        Ok(()) => text_response(StatusCode::OK, "{\"health\":\"true\",\"reason\":\"\"}"),
        Err(reason) => {
            let reason = json::encode(reason);
            let body = format!("{{\"health\":\"false\",\"reason\":{reason}}}\n");
            text_response(StatusCode::SERVICE_UNAVAILABLE, body)
        }
    }
}

fn form(query: Option<&str>) -> Form {
    let mut form = Form::default();
    // As in etcd, invalid parts of the query are ignored.
    let _ = form.add(query.unwrap_or_default().as_bytes());
    form
}

/// Returns the first raised alarm that is not excluded.
fn alarm(alarms: &BTreeSet<Alarm>, form: &Form) -> Option<&'static str> {
    let mut names = alarms.iter().map(|alarm| convert::alarm(alarm).alarm().as_str_name());
    names.find(|name| !form.has("exclude", name))
}

/// Checks that a read works: a local one if `is_local`, else a linearizable one.
async fn check_read(node: &Node, is_local: bool) -> Result<(), String> {
    // Without a leader, fail right away instead of waiting for the read to time out.
    let read = if is_local {
        local_read(node).await
    } else if node.cluster().status().leader.is_none() {
        return Err("RAFT NO LEADER".to_owned());
    } else {
        linearizable_read(node).await
    };
    read.map_err(|reason| format!("RANGE ERROR:{reason}"))
}

/// Checks that the store can be read, and has all keys.
async fn local_read(node: &Node) -> Result<(), String> {
    if node.reader().view(Store::is_incomplete).await {
        Err(Unavailable::Incomplete.to_string())
    } else {
        Ok(())
    }
}

async fn linearizable_read(node: &Node) -> Result<(), String> {
    // Reads do not wait for the disk, but a member whose disk hangs will not serve them for long.
    if node.cluster().status().is_disk_hung {
        return Err("log writes to the disk are hanging".to_owned());
    }
    match tokio::time::timeout(READ_TIMEOUT, node.reader().read_index()).await {
        Ok(Ok(_)) => local_read(node).await,
        Ok(Err(reason)) => Err(format!("etcdserver: {reason}")),
        Err(_) => Err("context deadline exceeded".to_owned()),
    }
}

/// Answers `/livez`, `/readyz` and the paths below: `path` names a probe, and optionally one check.
///
/// `?exclude=` names a check to skip, and may be repeated; `?verbose` shows each check.
pub(super) async fn probe(node: &Node, line: RequestLine<'_>) -> Response<Body> {
    let path = String::from_utf8_lossy(line.path);
    let path = path.trim_start_matches('/');
    let (probe, selected) =
        path.split_once('/').map_or((path, None), |(probe, check)| (probe, Some(check)));
    let is_known =
        |(kind, check): &(&str, &str)| *kind == probe && selected.is_none_or(|name| name == *check);
    if !CHECKS.iter().any(is_known) {
        return not_found();
    }
    if line.method != Method::GET {
        return method_not_allowed("GET");
    }
    let form = form(line.query);
    // A check that the path selects cannot be excluded.
    let excludes = |check: &str| selected.is_none() && form.has("exclude", check);
    let reader = node.reader();
    let mut report = String::new();
    let mut is_healthy = true;
    for (index, known) in CHECKS.iter().enumerate() {
        let (_, check) = *known;
        if !is_known(known) || excludes(check) {
            continue;
        }
        // An incomplete copy is not ready, but a restart would not help it.
        let is_exempt = probe == "livez" && reader.view(Store::is_incomplete).await;
        let result = if is_exempt { Ok(()) } else { run(node, check).await };
        node.metrics().probed(index, result.is_ok());
        is_healthy &= result.is_ok();
        report += &match result {
            Ok(()) => format!("[+]{check} ok\n"),
            Err(reason) => format!("[-]{check} failed: {reason}\n"),
        };
    }
    // A failure lists every check, even without `?verbose`.
    let status = if is_healthy {
        if form.get("verbose").is_none() {
            report.clear();
        }
        report.push_str("ok\n");
        StatusCode::OK
    } else {
        report.push('\n');
        StatusCode::SERVICE_UNAVAILABLE
    };
    (NOSNIFF, text_response(status, report)).into_response()
}

/// Runs one check.
async fn run(node: &Node, check: &str) -> Result<(), String> {
    let is_corrupt = |alarm: &Alarm| alarm.kind == AlarmKind::Corrupt;
    match check {
        "data_corruption" => match node.state().quarantine().map(describe) {
            Some(reason) => Err(format!("in quarantine: {reason}")),
            None if node.reader().alarms().await.iter().any(is_corrupt) => {
                Err("alarm activated: CORRUPT".to_owned())
            }
            None => Ok(()),
        },
        "serializable_read" => local_read(node).await,
        "linearizable_read" => linearizable_read(node).await,
        "non_learner" if node.state().is_replica() || node.members().is_voter().await => Ok(()),
        "non_learner" => Err("not supported for learner".to_owned()),
        other => unreachable!("{other} is none of the checks"),
    }
}
