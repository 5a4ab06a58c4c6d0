//! The list of members on the peer port.
//!
//! Source: docs/spec/v2-api.md §3.2.

use axum_core::body::Body;
use http::{Method, Response, StatusCode};
use quorate_node::{Node, peer};
use quorate_store::{MemberInfo, ReplicatedState, Role};

use crate::web::json::{encode, list};
use crate::web::method_not_allowed;
use crate::web::response::json_response;

/// `/members` on the peer port: all members, without the outer object of `/v2/members`.
pub(super) async fn peer_members(node: &Node, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let members = |state: &ReplicatedState| list(state.members().values().map(peer_member));
    let members = node.view_cluster(members).await;
    let mut response = json_response(node, StatusCode::OK, members + "\n");
    if node.state().quarantine().is_some() {
        response.headers_mut().insert(peer::DATA, peer::HAS_FILES);
    } else if !node.view_cluster(|state| state.store().is_unused()).await {
        response.headers_mut().insert(peer::DATA, peer::HAS_WRITES);
    }
    response
}

/// Encodes a member for other members: the id is a number, and empty fields are omitted.
fn peer_member(member: &MemberInfo) -> String {
    let urls = encode(&member.peer_urls);
    let mut text = format!("{{\"id\":{},\"peerURLs\":{urls}", member.id);
    if member.role != Role::Voter {
        text += ",\"isLearner\":true";
    }
    if !member.name.is_empty() {
        text += &format!(",\"name\":{}", encode(&member.name));
    }
    if !member.client_urls.is_empty() {
        text += &format!(",\"clientURLs\":{}", encode(&member.client_urls));
    }
    text + "}"
}
