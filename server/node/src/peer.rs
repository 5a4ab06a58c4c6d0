//! Connections between members.
//!
//! The driver decides which connections exist, and [`quorate_member::handshake`] who may connect.
//! This module has their sockets ([`sockets`]), and a task for each ([`connection`]). The consensus
//! layer interprets the frames, except for requests outside the log.
//!
//! Source: docs/spec/v3-api.md §3.4.

mod admission;
mod connect;
mod connection;
mod dial;
mod hello;
mod peers;
mod sockets;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use axum_core::body::Body;
use http::header::{CONNECTION, HeaderMap, HeaderValue, UPGRADE};
use http::{Request, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use quorate_driver::Purpose;
use quorate_member::handshake::PROTOCOL;

use crate::inbox::PeerInput;

pub(crate) use admission::Admission;
pub(crate) use connect::exchange_status;
pub use connect::{EtcdMember, confirm_leader, is_etcd, report_stop};
pub use hello::{
    DATA, HAS_FILES, HAS_WRITES, LEADER, LINK, PROBE, PULL_STATE, STATE, STATUS,
    has_other_protocol, write_last_write, write_protocol, write_rescue_proof,
};
pub use peers::Peers;
pub use quorate_member::handshake::PeerRefusal;
pub(crate) use sockets::{Pipe, Sockets};

/// Whether a request asks to upgrade to the protocol between members. Scripts on web pages cannot
/// set this header.
pub fn is_upgrade(headers: &HeaderMap) -> bool {
    headers.get(UPGRADE).is_some_and(|protocol| protocol == PROTOCOL)
}

/// The address from which the request of this task has come.
pub(crate) fn source_address() -> Option<IpAddr> {
    quorate_net::CONNECTION.try_with(|connection| connection.address.ip().to_canonical()).ok()
}

/// Accepts a connection from another member, for [`LINK`], [`PROBE`], [`STATE`] or [`PULL_STATE`].
///
/// # Errors
/// [`PeerRefusal`], which is logged.
pub async fn accept(
    peers: &Arc<Peers>,
    mut request: Request<Body>,
) -> Result<Response<Body>, PeerRefusal> {
    let headers = request.headers();
    let theirs = hello::read(headers);
    // A valid hello without an upgrade usually means that a proxy rewrote the request.
    if let Some(theirs) = &theirs
        && (!headers.contains_key(UPGRADE) || request.version() != Version::HTTP_11)
    {
        let refusal = PeerRefusal::NoUpgrade;
        peers.admission.log(Some(theirs.member), &refusal);
        return Err(refusal);
    }
    let theirs = if is_upgrade(headers) { theirs } else { None };
    // The paths are named from the caller's side, so the direction is reversed here.
    let purpose = match request.uri().path() {
        STATE => Purpose::ReceiveState,
        PULL_STATE => Purpose::SendState,
        PROBE => Purpose::Probe,
        _ => Purpose::Link,
    };
    let urls = hello::read_urls(headers);
    let result = peers.admission.accept(theirs.as_ref(), urls, purpose.into()).await;
    if let Some(theirs) = &theirs
        && theirs.hint.is_none()
        && result.as_ref().is_err_and(PeerRefusal::is_other_cluster)
        // It is about to stop, and calls again only if it has further writes.
        && (theirs.has_leader || !matches!(result, Err(PeerRefusal::Rescued(_))))
    {
        let theirs = hello::read_last_write(headers, theirs.member);
        peers.inspector.contacts.lock().note_other(Instant::now(), theirs);
    }
    let ours = result?;
    let theirs = theirs.expect("an invalid hello is refused");
    if let Some(source) = source_address() {
        peers.inspector.contacts.lock().note_source(theirs.member, source);
    }
    let last_write = peers.inspector.last_write().await;
    let upgraded = hyper::upgrade::on(&mut request);
    let inbox = peers.base.inbox.clone();
    // The upgrade completes only after the response is sent, so it cannot be awaited here.
    quorate_net::task::spawn(async move {
        if let Ok(upgraded) = upgraded.await {
            let connected = TokioIo::new(upgraded);
            inbox.peer_input(PeerInput::Accepted(connected, purpose, (&theirs).into()));
        }
    });
    let mut response = Response::new(Body::empty());
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    hello::write(&ours, headers);
    write_last_write(headers, &last_write);
    headers.insert(CONNECTION, HeaderValue::from_static("upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static(PROTOCOL));
    Ok(response)
}
