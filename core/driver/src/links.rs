//! The link to each peer: when it is dialled, and which connection carries its frames.
//!
//! A member writes to the connection that it has dialled. With `--join`, its peer may write to that
//! connection, too, so that one direction is enough: a new address need not be in DNS yet. A link
//! then uses whichever connection was there first, until that one ends.
//!
//! DRIVER-6: a peer is reported as gone when it has no connection left and a dial has failed. If
//!     the same process returns, it is not reported again for [`DISTRUST_ELECTIONS`].

use std::collections::BTreeMap;

use quorate_member::Input;
use quorate_member::handshake::PeerUrls;
use quorate_planted::{planted, test_assert};

use crate::connections::{Connection, Connections};
use crate::host::{Event, Host};
use crate::network::{ConnectionId, Peer, Purpose};
use crate::settings::Settings;

/// Pause after a failed dial, in milliseconds. It doubles up to [`MAX_PAUSE_MS`].
const FIRST_PAUSE_MS: u64 = 50;
const MAX_PAUSE_MS: u64 = 500;
/// Election timeouts for which the closed connections of a flapping link are no sign of a death.
const DISTRUST_ELECTIONS: u64 = 60;

#[derive(Debug, Default)]
pub(crate) struct Links(BTreeMap<u64, Link>);

#[derive(Debug, Default)]
struct Link {
    urls: Vec<String>,
    /// The connection that carries its frames.
    writer: Option<ConnectionId>,
    /// Failed dials in a row. Each one moves on to the next URL.
    failures: usize,
    /// Ticks until the next dial.
    pause_ticks: u64,
    /// The last reported error for each URL: the peer may be away for days.
    errors: BTreeMap<String, String>,
    /// Ticks since the last dial began.
    dial_ticks: u64,
    liveness: Liveness,
    /// A dial has ended, with or without success.
    is_tried: bool,
}

/// What the connections say about the peer's process (DRIVER-6).
#[derive(Clone, Copy, Debug, Default)]
struct Liveness {
    /// That of the last connection; `None` before the first one.
    incarnation: Option<u64>,
    is_gone: bool,
    distrust_ticks: u64,
}

impl Links {
    pub(crate) fn is_up(&self, member: u64) -> bool {
        self.0.get(&member).is_some_and(|link| link.writer.is_some())
    }

    /// Whether the first dial of some peer is still open.
    pub(crate) fn has_untried(&self) -> bool {
        self.0.values().any(|link| !link.is_tried)
    }

    /// Keeps links to these peers only. Returns the connections to close. A removed member that has
    /// missed its removal learns of it when it dials again.
    pub(crate) fn set_peers(
        &mut self,
        peers: PeerUrls,
        connections: &Connections,
        inputs: &mut Vec<Input>,
    ) -> Vec<ConnectionId> {
        let mut old = std::mem::take(&mut self.0);
        for (member, urls) in peers {
            let mut link = old.remove(&member).unwrap_or_else(|| {
                inputs.push(Input::Unreachable { member });
                Link::default()
            });
            if link.urls != urls {
                link =
                    Link { urls, writer: link.writer, liveness: link.liveness, ..Link::default() };
            }
            self.0.insert(member, link);
        }
        let is_obsolete = |connection: &Connection| match self.0.get(&connection.member) {
            // An old address may not respond until the timeout.
            Some(link) => {
                let is_dialling = connection.purpose == Purpose::Link && connection.peer.is_none();
                let is_old = |url: &String| !link.urls.contains(url);
                is_dialling && connection.url.as_ref().is_some_and(is_old)
            }
            None => true,
        };
        let obsolete = connections.iter().filter(|(_, open)| is_obsolete(open));
        obsolete.map(|(id, _)| id).collect()
    }

    /// Notes a new connection of a link. Returns the connections that are outdated now, and why.
    pub(crate) fn opened(
        &mut self,
        settings: &Settings,
        id: ConnectionId,
        peer: Peer,
        connections: &Connections,
    ) -> Vec<(ConnectionId, &'static str)> {
        let is_accepted = connections.get(id).is_some_and(|new| new.url.is_none());
        if let Some(link) = self.0.get_mut(&peer.member) {
            // The peer is back. Still wait for the tick, or two members whose connections fail at
            // once would dial each other in a tight loop.
            link.pause_ticks = link.pause_ticks.min(1);
            if !is_accepted {
                link.is_tried = true;
                link.failures = 0;
                link.errors.clear();
            }
            let liveness = &mut link.liveness;
            if planted!(TrustsFlappingLink) {
                liveness.is_gone = false;
            }
            let incarnation = Some(peer.incarnation);
            if std::mem::replace(&mut liveness.incarnation, incarnation) != incarnation {
                liveness.distrust_ticks = 0;
            } else if liveness.is_gone {
                // The same process has returned, so only the link had failed (DRIVER-6).
                liveness.distrust_ticks = settings.ticks(DISTRUST_ELECTIONS * settings.election_ms);
            }
            liveness.is_gone = false;
        }
        let mut outdated = Vec::new();
        for (other_id, other) in connections.with(peer.member, Purpose::Link) {
            if other_id == id {
                continue;
            }
            let Some(other_peer) = other.peer else {
                continue;
            };
            if is_accepted && other.url.is_none() {
                // Frames of two connections could be read out of order.
                outdated.push((other_id, "the peer opened a new connection"));
            } else if other_peer.incarnation < peer.incarnation {
                // If a machine is lost, nobody closes its connections.
                outdated.push((other_id, "the peer restarted"));
            }
        }
        outdated
    }

    /// Notes that a connection of a link has ended, or that its dial has failed.
    pub(crate) fn closed(
        &mut self,
        host: &mut impl Host,
        settings: &Settings,
        id: ConnectionId,
        connection: Connection,
        reason: String,
        inputs: &mut Vec<Input>,
    ) {
        let member = connection.member;
        let Some(link) = self.0.get_mut(&member) else {
            return;
        };
        if link.writer.take_if(|writer| *writer == id).is_some() {
            host.set_link(member, None);
            inputs.push(Input::Unreachable { member });
            host.report(Event::Disconnected { peer: member, reason: reason.clone() });
        }
        let is_current = |url: &String| link.urls.contains(url) || link.urls.is_empty();
        let Some(url) = connection.url.filter(is_current) else {
            return;
        };
        link.is_tried = true;
        let pause_ms = (FIRST_PAUSE_MS << link.failures.min(8)).min(MAX_PAUSE_MS);
        link.pause_ticks = settings.ticks(pause_ms);
        if connection.peer.is_some() && link.dial_ticks > 1 {
            // Find out at once whether the peer has died.
            link.pause_ticks = 0;
        } else if connection.peer.is_none() {
            link.failures += 1;
            if link.errors.insert(url.clone(), reason.clone()).as_ref() != Some(&reason) {
                host.report(Event::DialFailed { peer: member, url, reason });
            }
        }
    }

    pub(crate) fn tick(&mut self) {
        for link in self.0.values_mut() {
            link.pause_ticks = link.pause_ticks.saturating_sub(1);
            link.dial_ticks += 1;
            link.liveness.distrust_ticks = link.liveness.distrust_ticks.saturating_sub(1);
        }
    }

    /// Reports the peers that are newly gone (DRIVER-6).
    pub(crate) fn find_gone(&mut self, connections: &Connections, inputs: &mut Vec<Input>) {
        for (&member, link) in &mut self.0 {
            let mut open = connections.with(member, Purpose::Link);
            let is_gone = link.failures > 0 && open.all(|(_, open)| open.peer.is_none());
            let liveness = &mut link.liveness;
            if is_gone && !liveness.is_gone && liveness.incarnation.is_some() {
                test_assert!(link.writer.is_none(), "DRIVER-6: the peer has no connection left");
                liveness.is_gone = true;
                if liveness.distrust_ticks == 0 {
                    inputs.push(Input::Gone { member });
                }
            }
        }
    }

    /// Gives each link a connection to write to if there is one, and dials those that are due.
    pub(crate) fn connect(
        &mut self,
        host: &mut impl Host,
        connections: &mut Connections,
        inputs: &mut Vec<Input>,
    ) {
        for (&member, link) in &mut self.0 {
            test_assert!(
                link.writer.is_none_or(|id| connections.get(id).is_some()),
                "DRIVER-6: a link that is up has an open connection"
            );
            let mut has_dialled = false;
            for (id, connection) in connections.with(member, Purpose::Link) {
                has_dialled |= connection.url.is_some();
                if let Some(peer) = connection.peer
                    && (connection.url.is_some() || peer.is_duplex)
                    && link.writer.is_none()
                {
                    link.writer = Some(id);
                    host.set_link(member, Some(id));
                    let format = peer.format;
                    inputs.push(Input::Reachable { member, format });
                }
            }
            if !has_dialled && link.pause_ticks == 0 {
                link.dial_ticks = 0;
                let url = link.urls.get(link.failures % link.urls.len().max(1));
                connections.dial(host, member, url.map_or("", String::as_str), Purpose::Link);
            }
        }
    }
}
