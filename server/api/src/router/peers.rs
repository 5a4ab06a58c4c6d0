//! Requests to the peer port that are not connections between members: version, members, leader,
//! new learners.

use axum_core::body::Body;
use http::{Method, Request, Response, StatusCode};

use super::learner;
use super::members::peer_members;
use crate::admin::version;
use crate::web::{method_not_allowed, not_found, text_response, with_reason};
use quorate_node::Node;
use quorate_node::peer::{self, PeerRefusal};
use quorate_proto::Reason;
use quorate_proto::inspect::LastWrite;

/// Answers a request to the peer port.
pub(super) async fn respond(node: &Node, request: Request<Body>) -> Response<Body> {
    match request.uri().path() {
        "/version" => version(request.method()),
        "/members" => peer_members(node, request.method()).await,
        peer::LINK | peer::PROBE | peer::STATE | peer::PULL_STATE => {
            match peer::accept(node.peers(), request).await {
                Ok(response) => response,
                Err(reason) if reason.is_other_cluster() => {
                    let ours = node.inspector().last_write().await;
                    let mut response = refuse_other_timeline(&ours, &reason.to_string());
                    if let PeerRefusal::Rescued(proof) = &reason {
                        peer::write_rescue_proof(response.headers_mut(), proof);
                    }
                    response
                }
                Err(reason) => refuse(&reason),
            }
        }
        peer::LEADER => text_response(peer::confirm_leader(node.reader()).await, ""),
        // Web pages may send GET requests under any host name (ORIGIN-1).
        learner::PATH if request.method() != Method::POST => method_not_allowed("POST"),
        learner::PATH => learner::add(node, request.headers()).await,
        // etcd's peer protocol uses these paths. Tell its members why they cannot connect.
        path if path.starts_with("/raft") => {
            text_response(StatusCode::NOT_IMPLEMENTED, format!("{}\n", PeerRefusal::InvalidHello))
        }
        _ => not_found(),
    }
}

fn refuse(reason: &PeerRefusal) -> Response<Body> {
    let status = StatusCode::from_u16(reason.status()).unwrap_or(StatusCode::BAD_REQUEST);
    text_response(status, format!("{reason}\n"))
}

/// The response to a member whose history is not this server's. That member keeps running, logs
/// `text`, and reports a split brain with the cluster, the revision and the time of `ours`.
pub(super) fn refuse_other_timeline(ours: &LastWrite, text: &str) -> Response<Body> {
    let mut response = text_response(StatusCode::PRECONDITION_FAILED, format!("{text}\n"));
    peer::write_last_write(response.headers_mut(), ours);
    with_reason(response, Some(Reason::OtherCluster))
}
