//! `/diagnosis`: why this member has no quorum, and whether it knows of another timeline.
//!
//! A login needs a quorum, so this path needs no login, unless `/metrics` does. Like `/metrics`, it
//! shows ids and numbers, but no names or addresses. It sends no requests to other members.

use axum_core::body::Body;
use http::{Method, Response, StatusCode};
use quorate_diagnosis::Check;
use quorate_node::Node;
use quorate_proto::inspect::{Finding, Severity};

use crate::web::{method_not_allowed, text_response};

/// The findings of these checks contain no paths, URLs or keys.
const PUBLIC_CHECKS: [Check; 4] =
    [Check::Timeline, Check::Members, Check::Quarantine, Check::DiskLatency];

/// Responds with two lines for each finding: the problem, and what to do. A member sends none while
/// it has only warnings.
pub(super) async fn respond(node: &Node, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let report = node.inspector().survey_locally().await;
    let mut findings = report.diagnosis.unwrap_or_default().findings;
    findings.retain(|finding| PUBLIC_CHECKS.iter().any(|check| check.has_found(finding)));
    if findings.iter().all(|finding| finding.severity() == Severity::Warning) {
        findings.clear();
    }
    let lines = |Finding { problem, action, .. }| format!("{problem}\n    {action}\n");
    text_response(StatusCode::OK, findings.into_iter().map(lines).collect::<String>())
}
