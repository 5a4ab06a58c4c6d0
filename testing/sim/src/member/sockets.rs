//! A member's ends of its connections.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver::{ConnectionId, NetworkInput, Purpose, Turn};
use quorate_member::Input;

use crate::network::Socket;

/// The frame on a link that offers a state. No frame of the `Member` begins with 0.
pub(super) const OFFER: Bytes = Bytes::from_static(&[0]);

#[derive(Debug, Default)]
pub(super) struct Sockets {
    last_id: u64,
    pub(super) open: BTreeMap<ConnectionId, OpenSocket>,
    /// The connection of each link that is up.
    pub(super) links: BTreeMap<u64, ConnectionId>,
}

/// Dropping it closes the socket.
#[derive(Debug)]
pub(super) struct OpenSocket {
    pub(super) socket: Socket,
    member: u64,
    purpose: Purpose,
    /// The driver has learned, or is about to learn, that it is connected.
    is_connected: bool,
}

impl Drop for OpenSocket {
    fn drop(&mut self) {
        self.socket.buffers().is_closed = true;
    }
}

impl Sockets {
    pub(super) fn add(
        &mut self,
        socket: Socket,
        member: u64,
        purpose: Purpose,
        is_connected: bool,
    ) -> ConnectionId {
        self.last_id += 1;
        let open = OpenSocket { socket, member, purpose, is_connected };
        self.open.insert(ConnectionId(self.last_id), open);
        ConnectionId(self.last_id)
    }

    /// Writes to the link to a member, if that is up.
    pub(super) fn send(&self, member: u64, frame: Bytes) {
        let open = self.links.get(&member).and_then(|id| self.open.get(id));
        if let Some(open) = open {
            open.socket.write(frame);
        }
    }

    /// Adds everything that has arrived to a turn. The frames of a state stay for its job.
    pub(super) fn poll(&mut self, turn: &mut Turn) {
        for (&id, open) in &mut self.open {
            let (from, mut buffers) = (open.member, open.socket.buffers());
            if let Some(peer) = buffers.connected.take() {
                open.is_connected = true;
                turn.network.push(NetworkInput::Connected(id, peer));
            }
            while open.is_connected
                && open.purpose != Purpose::ReceiveState
                && let Some(frame) = buffers.incoming.pop_front()
            {
                match open.purpose {
                    Purpose::Link if frame == OFFER => turn.network.push(NetworkInput::Offer(from)),
                    Purpose::Link => turn.inputs.push(Input::Peer { from, frame }),
                    _ if frame.len() > 1 => turn.network.push(NetworkInput::Response(id, frame)),
                    _ => {}
                }
            }
            if let Some(error) = buffers.error
                && (buffers.incoming.is_empty() || !open.is_connected)
            {
                turn.network.push(NetworkInput::Closed(id, error.into()));
            }
        }
    }
}
