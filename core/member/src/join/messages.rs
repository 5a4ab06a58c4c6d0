//! What servers with `--join` tell each other, and its encoding.
//!
//! Decoders ignore trailing bytes, so that later versions can add fields.

use bytes::Bytes;
use quorate_store::MemberInfo;
use quorate_store::codec::{DecodeError, Read, Write as _};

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
        /// Term and index of its last log entry; zeros if it is in quarantine.
        log_end: (u64, u64),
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

impl ServerStatus {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.bytes(self.name.as_bytes());
        out.texts(self.peer_urls.iter());
        out.texts(self.known_urls.iter());
        match &self.standing {
            Standing::Empty { token, size, forming } => {
                out.u8(0);
                out.u64(*token);
                out.u32(*size);
                out.optional(*forming);
            }
            Standing::Retired => out.u8(1),
            Standing::Member {
                cluster,
                member,
                members,
                has_leader,
                has_removed_caller,
                log_end,
            } => {
                out.u8(2);
                out.u64(*cluster);
                out.u64(*member);
                out.count(members.len());
                members.iter().for_each(|id| out.u64(*id));
                out.bool(*has_leader);
                out.bool(*has_removed_caller);
                out.u64(log_end.0);
                out.u64(log_end.1);
            }
        }
        out
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(bytes);
        Ok(Self {
            name: read.string()?,
            peer_urls: read.texts()?,
            known_urls: read.texts()?,
            standing: match read.u8()? {
                0 => Standing::Empty {
                    token: read.u64()?,
                    size: read.u32()?,
                    forming: read.optional()?,
                },
                1 => Standing::Retired,
                2 => Standing::Member {
                    cluster: read.u64()?,
                    member: read.u64()?,
                    members: (0..read.count()?).map(|_| read.u64()).collect::<Result<_, _>>()?,
                    has_leader: read.bool()?,
                    has_removed_caller: read.bool()?,
                    log_end: (read.u64()?, read.u64()?),
                },
                _ => return Err(DecodeError::Bad("standing of a server")),
            },
        })
    }
}

impl Application {
    /// Encodes it.
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.u64(self.cluster);
        out.u64(self.token);
        out.bytes(self.name.as_bytes());
        out.texts(self.peer_urls.iter());
        out.bool(self.is_replica);
        out
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`], also for an empty name or the token 0.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(bytes);
        let application = Self {
            cluster: read.u64()?,
            token: read.u64()?,
            name: read.string()?,
            peer_urls: read.texts()?,
            is_replica: read.bool()?,
        };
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
        let mut out = Vec::new();
        match self {
            Self::Admitted { member, members } => {
                out.u8(0);
                out.u64(*member);
                encode_members(members, &mut out);
            }
            Self::UsedToken => out.u8(1),
            Self::Refused(reason) => {
                out.u8(2);
                out.bytes(reason.as_bytes());
            }
            Self::Removed(advice) => {
                out.u8(3);
                out.bytes(advice.as_bytes());
            }
        }
        out
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut read = Read::new(bytes);
        Ok(match read.u8()? {
            0 => Self::Admitted { member: read.u64()?, members: decode_members(&mut read)? },
            1 => Self::UsedToken,
            2 => Self::Refused(read.string()?),
            3 => Self::Removed(read.string()?),
            _ => return Err(DecodeError::Bad("verdict")),
        })
    }
}

pub(super) fn encode_members(members: &[MemberInfo], out: &mut Vec<u8>) {
    out.count(members.len());
    members.iter().for_each(|member| member.encode(out));
}

pub(super) fn decode_members(read: &mut Read) -> Result<Vec<MemberInfo>, DecodeError> {
    (0..read.count()?).map(|_| MemberInfo::decode(read)).collect()
}
