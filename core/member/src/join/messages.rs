//! What servers with `--join` tell each other, and its encoding.
//!
//! Decoders ignore trailing bytes, so that later versions can add fields.

use bytes::Bytes;
use quorate_store::codec::{DecodeError, Encoding, Read, Wire};
use quorate_store::{MemberInfo, wire};

/// What a server says about itself, in a request and in its response.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct ServerStatus {
    /// Its `--name`.
    pub name: String,
    /// Its current peer URLs.
    pub peer_urls: Vec<String>,
    /// Peer URLs of the servers that it has met recently. A cached DNS response may lack them.
    pub known_urls: Vec<String>,
    /// Whether it has data.
    pub standing: Standing,
    /// The [`Application::nonce`] of its last application; `None` from a member.
    pub nonce: Option<u64>,
}

/// Whether a server has data, and runs as a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Standing {
    /// It has no data.
    Empty {
        /// Random, and not 0.
        token: u64,
        /// Its `--cluster-size`.
        size: u32,
        /// The id of the forming to which this token has durably agreed.
        forming: Option<u64>,
    },
    /// It has a directory with which it cannot run.
    Retired,
    /// It runs as a member.
    Member {
        /// The id of its cluster.
        cluster: u64,
        /// Its id.
        member: u64,
        /// The ids of all members, according to its state.
        members: Vec<u64>,
        /// Whether it votes, and knows a leader.
        has_leader: bool,
        /// In a response: the caller is a member that its cluster has removed.
        has_removed_caller: bool,
    },
}

/// A server's request to become a member.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct Application {
    /// The cluster that it wants to join.
    pub cluster: u64,
    /// Its token, which becomes its id. So a repeated application adds no second member.
    pub token: u64,
    /// Its name; not empty.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Whether it has `--replica`.
    pub is_replica: bool,
    /// If it has data, but does not know of which cluster: a hash of its directory's id.
    pub former_directory: Option<u64>,
    /// Identifies the process, which a token from a copied disk does not. `None` from builds that
    /// have none in their status either.
    pub nonce: Option<u64>,
}

/// The response to an [`Application`].
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum Verdict {
    /// The server is a member, without a vote so far.
    Admitted {
        /// Its id.
        member: u64,
        /// All members, with their ids and peer URLs.
        members: Vec<MemberInfo>,
    },
    /// A member has run with this token as its id. The server needs a new one.
    UsedToken,
    /// Not now, for this reason.
    Refused(String),
    /// The member of its name was removed. The text says how to add it again.
    Removed(String),
}

/// A last field that is omitted if it has no value, so that builds without it are understood.
struct Trailing;

impl Encoding<Option<u64>> for Trailing {
    fn encode(value: &Option<u64>, out: &mut Vec<u8>) {
        if let Some(value) = value {
            value.encode(out);
        }
    }

    fn decode(read: &mut Read) -> Result<Option<u64>, DecodeError> {
        if read.is_empty() { Ok(None) } else { read.u64().map(Some) }
    }
}

wire! { struct ServerStatus { name, peer_urls, known_urls, standing, nonce as Trailing } }
wire! {
    enum Standing {
        0 => Empty { token, size, forming },
        1 => Retired,
        2 => Member { cluster, member, members, has_leader, has_removed_caller },
    } else "standing of a server"
}

wire! {
    struct Application {
        cluster, token, name, peer_urls, is_replica, former_directory, nonce as Trailing,
    }
}
wire! {
    enum Verdict {
        0 => Admitted { member, members },
        1 => UsedToken,
        2 => Refused(reason),
        3 => Removed(advice),
    } else "verdict"
}

impl ServerStatus {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        encode_message(self)
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Wire::decode(&mut Read::new(bytes))
    }
}

impl Application {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        encode_message(self)
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`], also for an empty name or the token 0.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let application: Self = Wire::decode(&mut Read::new(bytes))?;
        if application.token == 0 || application.name.is_empty() {
            Err(DecodeError::Bad("application"))
        } else {
            Ok(application)
        }
    }
}

impl Verdict {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        encode_message(self)
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        Wire::decode(&mut Read::new(bytes))
    }
}

fn encode_message(message: &impl Wire) -> Vec<u8> {
    let mut out = Vec::new();
    message.encode(&mut out);
    out
}
