//! All connections with peers, from the dial to the close, and their keepalives (DRIVER-2).

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_planted::planted;

use crate::host::Host;
use crate::network::{ConnectionId, Peer, Purpose};
use crate::settings::Settings;
use crate::work::Idle;

#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) member: u64,
    pub(crate) purpose: Purpose,
    /// The URL that this member has dialled; `None` if the peer has dialled.
    pub(crate) url: Option<String>,
    /// `None` while it is being dialled.
    pub(crate) peer: Option<Peer>,
    /// For how long nothing has arrived.
    pub(crate) silence: Idle,
}

#[derive(Debug, Default)]
pub(crate) struct Connections {
    table: BTreeMap<ConnectionId, Connection>,
    ticks: u64,
}

impl Connections {
    pub(crate) fn get(&self, id: ConnectionId) -> Option<&Connection> {
        self.table.get(&id)
    }

    /// All connections, oldest first.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.table.iter().map(|(id, connection)| (*id, connection))
    }

    /// The connections with a member that have this purpose, oldest first.
    pub(crate) fn with(
        &self,
        member: u64,
        purpose: Purpose,
    ) -> impl Iterator<Item = (ConnectionId, &Connection)> {
        self.iter().filter(move |(_, open)| open.member == member && open.purpose == purpose)
    }

    pub(crate) fn dial(
        &mut self,
        host: &mut impl Host,
        member: u64,
        url: &str,
        purpose: Purpose,
    ) -> ConnectionId {
        let id = host.dial(member, url, purpose);
        let connection = Connection {
            member,
            purpose,
            url: Some(url.to_owned()),
            peer: None,
            silence: Idle::default(),
        };
        self.table.insert(id, connection);
        id
    }

    /// Dials the URL that works for the link to a member; `None` if no URL does.
    pub(crate) fn dial_beside_link(
        &mut self,
        host: &mut impl Host,
        member: u64,
        purpose: Purpose,
    ) -> Option<ConnectionId> {
        let links = self.with(member, Purpose::Link);
        let url =
            links.filter(|(_, link)| link.peer.is_some()).find_map(|(_, link)| link.url.clone())?;
        Some(self.dial(host, member, &url, purpose))
    }

    /// Completes a dial. Returns its purpose, unless it was cancelled meanwhile.
    pub(crate) fn connected(&mut self, id: ConnectionId, peer: Peer) -> Option<Purpose> {
        let connection = self.table.get_mut(&id)?;
        connection.peer = Some(peer);
        Some(connection.purpose)
    }

    pub(crate) fn accepted(&mut self, id: ConnectionId, purpose: Purpose, peer: Peer) {
        let connection = Connection {
            member: peer.member,
            purpose,
            url: None,
            peer: Some(peer),
            silence: Idle::default(),
        };
        self.table.insert(id, connection);
    }

    /// Closes a connection, and returns it, unless it is closed already.
    pub(crate) fn close(
        &mut self,
        host: &mut impl Host,
        id: ConnectionId,
        last_frame: Option<Bytes>,
    ) -> Option<Connection> {
        let connection = self.table.remove(&id)?;
        host.close(id, last_frame);
        Some(connection)
    }

    /// The progress counter of a connection; 0 once it is closed.
    pub(crate) fn progress(&self, host: &mut impl Host, id: ConnectionId) -> u64 {
        if self.table.contains_key(&id) { host.traffic(id).progress } else { 0 }
    }

    /// Whether a connection is open that [`Self::tick`] has reported as silent.
    pub(crate) fn has_silent(&self, settings: &Settings) -> bool {
        self.table.values().any(|connection| {
            connection.peer.is_some() && connection.silence.ticks >= settings.silence_ticks()
        })
    }

    /// Sends keepalives. Returns the connections that have been silent for too long.
    pub(crate) fn tick(&mut self, host: &mut impl Host, settings: &Settings) -> Vec<ConnectionId> {
        self.ticks += 1;
        let is_keepalive_due = self.ticks.is_multiple_of(settings.keepalive_ticks());
        let mut silent = Vec::new();
        for (id, connection) in &mut self.table {
            if connection.peer.is_none() {
                continue;
            }
            connection.silence.tick(host.traffic(*id).heard);
            let mut is_silent = connection.silence.ticks >= settings.silence_ticks();
            if planted!(KeepsSilentConnection) {
                is_silent = false;
            }
            if is_silent {
                silent.push(*id);
            } else if is_keepalive_due {
                host.signal(*id, Bytes::new());
            }
        }
        silent
    }
}
