//! What the driver and its host tell each other about connections.

use bytes::Bytes;
use quorate_member::handshake::{CallKind, Hello, PeerUrls};

/// Timeout for connecting to a peer, from the end of the DNS lookup to its hello, in milliseconds.
pub const CONNECT_TIMEOUT_MS: u64 = 3_000;

/// Identifies a connection within one process. The host chooses it, and never uses it again.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub struct ConnectionId(pub u64);

/// What this member uses a connection for, whichever end has dialled it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Purpose {
    /// Raft's messages, and other short frames.
    Link,
    /// To send its state.
    SendState,
    /// To receive the peer's state.
    ReceiveState,
    /// To exchange one large frame.
    Probe,
}

impl From<Purpose> for CallKind {
    fn from(purpose: Purpose) -> Self {
        match purpose {
            Purpose::Link => Self::Link,
            Purpose::SendState | Purpose::ReceiveState | Purpose::Probe => Self::BesideLink,
        }
    }
}

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer {
    /// Its member's id.
    pub member: u64,
    /// The number of starts of that member.
    pub incarnation: u64,
    /// The newest command format that it reads.
    pub format: u8,
    /// It also reads the links that it has dialled.
    pub is_duplex: bool,
}

impl From<&Hello> for Peer {
    fn from(hello: &Hello) -> Self {
        Self {
            member: hello.member,
            incarnation: hello.storage.incarnation,
            format: hello.format,
            is_duplex: hello.is_duplex,
        }
    }
}

/// Counters of a connection. Only their changes matter.
#[derive(Clone, Copy, Debug, Default)]
pub struct Traffic {
    /// Grows when any byte arrives, and while the host does not read because its job is busy.
    pub heard: u64,
    /// Grows when bytes other than keepalives arrive, and when a frame of a job is written.
    pub progress: u64,
}

/// What the host reports about peers and connections.
#[derive(Debug)]
pub enum NetworkInput {
    /// The members to keep connections with, and their URLs. All others are disconnected.
    Peers(PeerUrls),
    /// A dial has succeeded.
    Connected(ConnectionId, Peer),
    /// A peer has dialled this member, and was admitted.
    Accepted(ConnectionId, Purpose, Peer),
    /// A dial has failed, or a connection has ended, for this reason.
    Closed(ConnectionId, String),
    /// A probe, or the response of the receiver of a state: the first frame of more than one byte.
    Response(ConnectionId, Bytes),
    /// This member has a state to send, but cannot dial: see [`crate::Host::offer_state`].
    Offer(u64),
}
