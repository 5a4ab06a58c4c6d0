//! Cluster membership.
//!
//! The membership is part of the replicated state. Each change is one log entry with the same
//! result on every member. The `member` crate passes the result to Raft.
//!
//! MEMBERSHIP-1: the id of a removed member is never used again.
//! MEMBERSHIP-2: no two members share a peer URL.
//! MEMBERSHIP-3: the last voter is never removed.
//! MEMBERSHIP-4: a server joins by itself only in place of a member of its name, or while the
//!     cluster is below its size and has not removed that name, or as a replica.
//! MEMBERSHIP-5: a replica gets no vote, unless it is the survivor of a recovery.

use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;

use crate::Refusal;
use crate::codec::{DecodeError, Read, Write};

/// A member of the cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct MemberInfo {
    /// Its id.
    pub id: u64,
    /// Its name; empty until it has started.
    pub name: String,
    /// Its peer URLs.
    pub peer_urls: Vec<String>,
    /// Its client URLs; empty until it has started.
    pub client_urls: Vec<String>,
    /// Its role.
    pub role: Role,
    /// Its data directory and number of starts, as last published.
    pub storage: StorageId,
}

/// The role of a member.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Role {
    /// A voting member.
    #[default]
    Voter = 0,
    /// Receives the log, but does not vote.
    Learner = 1,
    /// A learner to be promoted once it has caught up.
    Joining = 2,
    /// A learner that serves all requests, and is never promoted.
    Replica = 3,
}

/// A data directory and its number of starts. If a member returns with a lower number, its
/// directory is a copy or was rolled back.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct StorageId {
    /// Random id of the directory; 0 until the member has started.
    pub directory: u128,
    /// Number of starts.
    pub incarnation: u64,
}

/// The size that a cluster keeps by itself. It has one once a member was started with `--join`.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct ClusterSize {
    /// Number of members that vote, or will once they have caught up. At least 1.
    pub voters: u32,
    /// Names of members that an operator or a resize has removed since the size last grew.
    pub removed_names: BTreeSet<String>,
}

/// A membership change.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum MemberChange {
    /// Adds the member.
    Add {
        /// Its peer URLs.
        peer_urls: Vec<String>,
        /// [`Role::Learner`] or [`Role::Joining`]: a quorum must not depend on an empty disk.
        role: Role,
        /// Maximum number of [`Role::Learner`]s.
        max_learners: u32,
    },
    /// Removes the member permanently.
    Remove,
    /// Changes its peer URLs.
    Update {
        /// The new URLs.
        peer_urls: Vec<String>,
    },
    /// Makes a learner a voter.
    Promote,
    /// Removes all other members at once, to recover from a permanent quorum loss.
    Alone,
    /// Records a start.
    Publish {
        /// Its name.
        name: String,
        /// Its client URLs.
        client_urls: Vec<String>,
        /// The data directory and number of starts.
        storage: StorageId,
    },
    /// Records the peer URLs of a member that was started with `--join`. Other members lose these
    /// URLs: they had the addresses earlier. A cluster without a size gets its current one.
    Announce {
        /// Its current URLs.
        peer_urls: Vec<String>,
    },
    /// Adds an empty server, and removes the member of its name, if any.
    Join {
        /// Whether it becomes a [`Role::Replica`] instead of [`Role::Joining`].
        is_replica: bool,
        /// Its name; not empty.
        name: String,
        /// Its peer URLs. As with [`Self::Announce`], other members lose them.
        peer_urls: Vec<String>,
    },
    /// Makes a member without a vote a replica. A voter stays one.
    BecomeReplica,
    /// Sets the cluster's size. The id of the member is 0.
    Resize {
        /// See [`ClusterSize::voters`].
        voters: u32,
    },
}

impl ClusterSize {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.u32(self.voters);
        out.texts(self.removed_names.iter());
    }

    pub(crate) fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self { voters: decode_size(read)?, removed_names: read.texts()?.into_iter().collect() })
    }
}

impl Role {
    /// Whether it votes, or will once it has caught up. Only these count for the cluster's size.
    pub fn is_voting(self) -> bool {
        match self {
            Self::Voter | Self::Joining => true,
            Self::Learner | Self::Replica => false,
        }
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        match read.u8()? {
            0 => Ok(Self::Voter),
            1 => Ok(Self::Learner),
            2 => Ok(Self::Joining),
            3 => Ok(Self::Replica),
            _ => Err(DecodeError::Bad("role of a member")),
        }
    }
}

impl StorageId {
    /// Checks whether a member with this record may start again with `next`.
    ///
    /// # Errors
    /// [`Refusal::MemberOtherDirectory`], [`Refusal::MemberOutdated`].
    pub fn check(&self, next: &Self) -> Result<(), Refusal> {
        // A member that has never started may bring any directory.
        if self.directory != 0 && self.directory != next.directory {
            return Err(Refusal::MemberOtherDirectory);
        }
        // The same number is accepted, so that a start can be published twice.
        if next.incarnation < self.incarnation {
            return Err(Refusal::MemberOutdated);
        }
        Ok(())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.directory.to_le_bytes());
        out.u64(self.incarnation);
    }

    fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        let (low, high) = (read.u64()?, read.u64()?);
        Ok(Self { directory: u128::from(high) << 64 | u128::from(low), incarnation: read.u64()? })
    }
}

impl MemberInfo {
    /// Whether it has started, and so published its name.
    pub fn has_started(&self) -> bool {
        !self.name.is_empty()
    }

    /// Encodes it.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.u64(self.id);
        out.bytes(self.name.as_bytes());
        out.texts(self.peer_urls.iter());
        out.texts(self.client_urls.iter());
        out.u8(self.role as u8);
        self.storage.encode(out);
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(Self {
            id: read.u64()?,
            name: read.string()?,
            peer_urls: read.texts()?,
            client_urls: read.texts()?,
            role: Role::decode(read)?,
            storage: StorageId::decode(read)?,
        })
    }
}

const ADD: u8 = 1;
const REMOVE: u8 = 2;
const UPDATE: u8 = 3;
const PROMOTE: u8 = 4;
const PUBLISH: u8 = 5;
const ALONE: u8 = 6;
const ANNOUNCE: u8 = 7;
const JOIN: u8 = 8;
const RESIZE: u8 = 9;
const JOIN_REPLICA: u8 = 10;
const BECOME_REPLICA: u8 = 11;

impl MemberChange {
    /// Encodes it.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Add { peer_urls, role, max_learners } => {
                out.u8(ADD);
                out.texts(peer_urls.iter());
                out.u8(*role as u8);
                out.u32(*max_learners);
            }
            Self::Remove => out.u8(REMOVE),
            Self::Update { peer_urls } => {
                out.u8(UPDATE);
                out.texts(peer_urls.iter());
            }
            Self::Promote => out.u8(PROMOTE),
            Self::Alone => out.u8(ALONE),
            Self::Publish { name, client_urls, storage } => {
                out.u8(PUBLISH);
                out.bytes(name.as_bytes());
                out.texts(client_urls.iter());
                storage.encode(out);
            }
            Self::Announce { peer_urls } => {
                out.u8(ANNOUNCE);
                out.texts(peer_urls.iter());
            }
            Self::BecomeReplica => out.u8(BECOME_REPLICA),
            Self::Join { is_replica, name, peer_urls } => {
                out.u8(if *is_replica { JOIN_REPLICA } else { JOIN });
                out.bytes(name.as_bytes());
                out.texts(peer_urls.iter());
            }
            Self::Resize { voters } => {
                out.u8(RESIZE);
                out.u32(*voters);
            }
        }
    }

    /// Decodes it.
    ///
    /// # Errors
    /// [`DecodeError`].
    pub fn decode(read: &mut Read) -> Result<Self, DecodeError> {
        Ok(match read.u8()? {
            ADD => {
                let peer_urls = read.texts()?;
                let role = Role::decode(read)?;
                // A voter would hit an assertion on every member, and older versions lack replicas.
                if matches!(role, Role::Voter | Role::Replica) {
                    return Err(DecodeError::Bad("role of a new member"));
                }
                let max_learners = read.u32()?;
                Self::Add { peer_urls, role, max_learners }
            }
            REMOVE => Self::Remove,
            UPDATE => Self::Update { peer_urls: read.texts()? },
            PROMOTE => Self::Promote,
            ALONE => Self::Alone,
            PUBLISH => Self::Publish {
                name: read.string()?,
                client_urls: read.texts()?,
                storage: StorageId::decode(read)?,
            },
            ANNOUNCE => Self::Announce { peer_urls: read.texts()? },
            BECOME_REPLICA => Self::BecomeReplica,
            tag @ (JOIN | JOIN_REPLICA) => Self::Join {
                is_replica: tag == JOIN_REPLICA,
                name: read.string()?,
                peer_urls: read.texts()?,
            },
            RESIZE => Self::Resize { voters: decode_size(read)? },
            _ => return Err(DecodeError::Bad("change of a member")),
        })
    }
}

fn decode_size(read: &mut Read) -> Result<u32, DecodeError> {
    match read.u32()? {
        0 => Err(DecodeError::Bad("size of a cluster")),
        voters => Ok(voters),
    }
}
