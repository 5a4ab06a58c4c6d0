//! The JSON responses of the HTTP endpoints other than `/v2/keys`.

use std::fmt::Display;

use axum_core::body::Body;
use axum_core::response::IntoResponse;
use http::header::CONTENT_TYPE;
use http::{HeaderName, Response, StatusCode};
use quorate_node::Node;

use super::json;

/// A JSON object with nothing but a `message`, without the cluster's ID.
pub(crate) fn json_message(status: StatusCode, message: &str) -> Response<Body> {
    json_only(status, format!("{{\"message\":{}}}", json::encode(message)))
}

/// Returns a JSON response without the cluster id.
pub(crate) fn json_only(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let kind = [(CONTENT_TYPE, "application/json")];
    (status, kind, body.into()).into_response()
}

/// Returns a JSON response whose headers contain the cluster id.
pub(crate) fn json_response(
    node: &Node,
    status: StatusCode,
    body: impl Into<Body>,
) -> Response<Body> {
    (cluster_id(node), json_only(status, body)).into_response()
}

/// HTTP status and text of an error outside `/v2/keys`.
pub(crate) struct V2Error(pub(crate) u16, pub(crate) String);

impl V2Error {
    /// Returns the response. Its body has no newline at the end.
    pub(crate) fn into_response(self, node: &Node) -> Response<Body> {
        let status = StatusCode::from_u16(self.0).expect("a constant of this API");
        (cluster_id(node), json_message(status, &self.1)).into_response()
    }

    pub(crate) fn unavailable(reason: impl ToString) -> Self {
        Self(503, reason.to_string())
    }

    pub(crate) fn bad_request(reason: impl ToString) -> Self {
        Self(400, reason.to_string())
    }

    /// The error of a change that was not made. As in etcd, the details are only in the log.
    pub(crate) fn not_changed(reason: impl Display) -> Self {
        tracing::warn!(%reason, "v2 request to change members or users failed");
        Self(500, "Internal Server Error".to_owned())
    }
}

/// Returns the header with the cluster id.
pub(crate) fn cluster_id(node: &Node) -> [(HeaderName, String); 1] {
    let name = HeaderName::from_static("x-etcd-cluster-id");
    [(name, format!("{:x}", node.cluster_id()))]
}

/// The role of this member in Raft, by etcd's name.
pub(crate) fn raft_state(node: &Node, leader: Option<u64>) -> &'static str {
    if leader == Some(node.member_id()) { "StateLeader" } else { "StateFollower" }
}
