//! `/diagnosis`: why this member has no quorum, and whether it knows of another history.
//!
//! A login needs a quorum, so this path needs no login, unless `/metrics` does. Like `/metrics`, it
//! shows ids and numbers, but no names or addresses. It sends no requests to other members.

use axum_core::body::Body;
use http::{Method, Response, StatusCode};
use quorate_node::{Node, diagnosis};
use quorate_proto::inspect::Member;

use crate::web::{method_not_allowed, text_response};

/// Responds with lines of text. The last one says what to do. A healthy member sends no lines.
pub(super) async fn respond(node: &Node, method: &Method) -> Response<Body> {
    if method != Method::GET {
        return method_not_allowed("GET");
    }
    let inspector = node.inspector();
    let leader = node.cluster().status().leader;
    let voter_ids: Vec<_> = node.view_cluster(|state| state.membership().voters().collect()).await;
    let is_learner = !voter_ids.contains(&node.member_id());
    let mut peer_ids = voter_ids;
    peer_ids.retain(|id| *id != node.member_id());
    let peers = peer_ids.into_iter().map(|id| {
        let is_reachable = node.peers().links().is_up(id);
        let failure = if is_reachable { None } else { inspector.dial_failure(id) };
        Member { id, is_reachable, failure, ..Member::default() }
    });
    let id = node.member_id();
    let status = Some(inspector.local_status().await);
    let local = Member { id, is_learner, is_reachable: true, status, ..Member::default() };
    let mut members: Vec<_> = peers.chain([local]).collect();
    for member in &mut members {
        member.is_leader = leader == Some(member.id);
    }

    let advice = diagnosis::quorum_advice(&members);
    let mut text = String::new();
    let voters = || members.iter().filter(|member| !member.is_learner);
    let count = voters().count();
    let up = voters().filter(|voter| voter.is_reachable).count();
    if advice.is_some() {
        if up <= count / 2 {
            text += &format!("no quorum: this member reaches {up} of {count} voters\n");
        }
        for Member { id, failure, .. } in &members {
            if let Some(failure) = failure {
                text += &format!("member {id:x} is not responding: {}\n", failure.cause);
            }
        }
    }
    for problem in diagnosis::problems(&members) {
        text += &format!("{}: {}\n{}\n", problem.name, problem.cause, problem.action);
    }
    text.extend(advice.map(|advice| format!("{advice}\n")));
    text_response(StatusCode::OK, text)
}
