//! Adds a new member as a learner if its discovery token already had enough members.
//!
//! The new member must know the token. Any member can check it, since the ids of the first members
//! were derived from it. If users are enabled, only root may add members, so such a request is
//! refused.

use axum_core::body::Body;
use http::header::{HeaderMap, HeaderName};
use http::{Method, Response, StatusCode};
use quorate_net::Url;
use quorate_store::command::Operation;
use quorate_store::{Refusal, ReplicatedState, Requester};

use super::members::peer_members;
use crate::audit::{AuditEntry, Outcome, Source};
use crate::web::text_response;
use quorate_node::{Node, member_id};

/// Path of the request on a peer port. The response is that of `GET /members`, or the reason for a
/// refusal.
pub const PATH: &str = "/quorate/2/late";
/// Header with the URL of the token.
pub const TOKEN: HeaderName = HeaderName::from_static("x-quorate-token");
/// Header with the peer URLs of the new member.
pub const PEER_URLS: HeaderName = HeaderName::from_static("x-quorate-peer-urls");

/// Adds the new member, unless it already exists because an earlier response was lost.
pub(super) async fn add(node: &Node, headers: &HeaderMap) -> Response<Body> {
    let header = |name: HeaderName| str::from_utf8(headers.get(name)?.as_bytes()).ok();
    let urls = Url::parse_list(header(PEER_URLS).unwrap_or_default());
    let Some(urls) = urls.ok().filter(|urls| !urls.is_empty()) else {
        return text_response(StatusCode::BAD_REQUEST, "no valid peer URLs specified\n");
    };
    let texts: Vec<_> = urls.iter().map(Url::to_string).collect();
    let checked = node.view_cluster(|state| {
        let is_permitted = header(TOKEN).is_some_and(|token| is_token_of(state, token));
        let exists = state.members().values().any(|member| member.peer_urls == texts);
        (is_permitted, exists)
    });
    let (is_permitted, exists) = checked.await;
    if is_permitted && exists {
        return peer_members(node, &Method::GET).await;
    }
    let mut entry = AuditEntry::new(Source::Peer, "MemberAdd").with_audit_log(node);
    // The token stands in for a login.
    entry.set_requester(&Requester::Anonymous, is_permitted);
    let redacted: Vec<_> = texts.iter().map(|url| quorate_net::redact(url)).collect();
    entry.describe(format_args!("peerURLs={redacted:?}"));
    let added = if is_permitted {
        propose(node, &urls).await
    } else {
        let reason = "the cluster was not created with this token";
        Err((StatusCode::FORBIDDEN, reason.to_owned()))
    };
    let outcome = match &added {
        Ok(()) => Outcome::Done,
        // The proposal may still be committed.
        Err((StatusCode::SERVICE_UNAVAILABLE, reason)) => Outcome::Unknown(reason),
        Err((_, reason)) => Outcome::Refused(reason),
    };
    entry.finish(outcome).await;
    match added {
        Ok(()) => peer_members(node, &Method::GET).await,
        Err((status, reason)) => text_response(status, reason + "\n"),
    }
}

async fn propose(node: &Node, urls: &[Url]) -> Result<(), (StatusCode, String)> {
    let id = node.members().new_member_id();
    let change = node.members().addition(urls, true);
    let operation = Operation::Member { id, change };
    let added = node.proposer().propose(&Requester::Anonymous, operation);
    match added.await.map(|outcome| outcome.result) {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(Refusal::Auth(_))) => {
            let reason = "authentication is enabled, so only root can add members";
            Err((StatusCode::FORBIDDEN, reason.to_owned()))
        }
        Ok(Err(refusal)) => Err((StatusCode::CONFLICT, refusal.to_string())),
        Err(error) => Err((StatusCode::SERVICE_UNAVAILABLE, error.to_string())),
    }
}

/// Whether the cluster was created with this discovery token. Only a URL is accepted: ids can also
/// be derived from a value of `--initial-cluster-token`, but that can be guessed.
fn is_token_of(state: &ReplicatedState, token: &str) -> bool {
    let mut members = state.members().values();
    token.contains("://")
        && members.any(|member| {
            let urls = Url::parse_all(&member.peer_urls);
            urls.is_ok_and(|urls| member_id(&urls, token) == member.id)
        })
}
