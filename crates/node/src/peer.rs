//! Connections between members.
//!
//! Each member connects to every other one ([`dial`]) and sends its frames on that connection. The
//! consensus layer interprets them, except for requests outside the log. A state is sent on
//! a separate connection ([`state`]). [`quorate_member::handshake`] decides who may connect.
//!
//! Source: docs/spec/v3-api.md §3.4.

mod admission;
mod connect;
mod connection;
mod dial;
mod hello;
mod peers;
mod state;

use std::sync::Arc;

use axum_core::body::Body;
use http::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use quorate_member::handshake::PROTOCOL;

pub(crate) use admission::Admission;
pub(crate) use connect::has_leader;
pub use connect::{EtcdMember, confirm_leader, is_etcd};
pub use hello::{LEADER, LINK, PULL_STATE, STATE};
pub use peers::Peers;
pub use quorate_member::handshake::PeerRefusal;
pub(crate) use state::send as send_state;

/// Whether a request asks to upgrade to the protocol between members. Scripts on web pages cannot
/// set this header.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    headers
        .get(UPGRADE)
        .is_some_and(|protocol| protocol == PROTOCOL)
}

/// Accepts a connection from another member, for [`LINK`], [`STATE`] or [`PULL_STATE`].
///
/// # Errors
/// [`PeerRefusal`], which is logged.
pub async fn accept(
    peers: &Arc<Peers>,
    mut request: Request<Body>,
) -> Result<Response<Body>, PeerRefusal> {
    let headers = request.headers();
    if let Some(theirs) = hello::read(headers)
        && (!headers.contains_key(UPGRADE) || request.version() != Version::HTTP_11)
    {
        let refusal = PeerRefusal::NoUpgrade;
        peers.admission.log(Some(theirs.member), &refusal);
        return Err(refusal);
    }
    let theirs = hello::read(headers).filter(|_| is_upgrade(headers));
    let ours = peers
        .admission
        .accept(theirs.as_ref(), hello::read_urls(headers))
        .await?;
    let theirs = theirs.expect("an invalid hello is refused");
    let path = request.uri().path().to_owned();
    let upgraded = hyper::upgrade::on(&mut request);
    let serving = peers.clone();
    tokio::spawn(async move {
        let Ok(upgraded) = upgraded.await else {
            return;
        };
        let connected = TokioIo::new(upgraded);
        match &path[..] {
            STATE => state::receive(&serving, theirs.member, connected).await,
            PULL_STATE => serving.complete_pull(theirs.member, connected),
            _ => tokio::select! {
                biased;
                // Only the newest connection of a member is read.
                _ = serving.begin_connection(theirs.member) => {}
                () = connection::serve(&serving, &theirs, connected, (true, theirs.is_duplex)) => {}
            },
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    hello::write(&ours, headers);
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}
