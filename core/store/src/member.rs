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

use crate::TimelineId;
use crate::codec::{DecodeError, Encoding, Read, Wire as _};
use crate::{Refusal, wire};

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
    /// Begins a new timeline, because a copy of the cluster has written to its backup. Does nothing
    /// unless the cluster still has the timeline `parent`. The id of the member is 0.
    Branch {
        /// The current timeline.
        parent: TimelineId,
        /// The new one.
        id: TimelineId,
        /// The last revision that both sides are known to have; 0 if there is none.
        revision: u64,
        /// The [`crate::Ancestry::client_writes`] at that revision.
        client_writes: u64,
    },
}

impl MemberChange {
    /// Whether a member may propose this by itself. Such a change leaves the voters as they are,
    /// so it need not wait for an earlier one. If it did, its repetitions on slow disks would each
    /// block all writes for one commit.
    pub fn is_self_report(&self) -> bool {
        use MemberChange::{Announce, BecomeReplica, Branch, Publish, Update};
        matches!(
            self,
            Publish { .. } | Update { .. } | Announce { .. } | BecomeReplica | Branch { .. }
        )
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
}

impl MemberInfo {
    /// Whether it has started, and so published its name.
    pub fn has_started(&self) -> bool {
        !self.name.is_empty()
    }
}

wire! { struct MemberInfo { id, name, peer_urls, client_urls, role, storage } }
wire! { enum Role as u8 { Voter, Learner, Joining, Replica } else "role of a member" }
wire! { struct StorageId { directory, incarnation } }
wire! { struct ClusterSize { voters as Voters, removed_names } }

wire! {
    enum MemberChange {
        1 => Add { peer_urls, role as InitialRole, max_learners },
        2 => Remove,
        3 => Update { peer_urls },
        4 => Promote,
        5 => Publish { name, client_urls, storage },
        6 => Alone,
        7 => Announce { peer_urls },
        8 => Join { is_replica: false, name, peer_urls },
        9 => Resize { voters as Voters },
        10 => Join { is_replica: true, name, peer_urls },
        11 => BecomeReplica,
        13 => Branch { parent, id, revision, client_writes },
    } else "change of a member"
}

/// Refuses the roles with which no member is added.
struct InitialRole;

impl Encoding<Role> for InitialRole {
    fn decode(read: &mut Read) -> Result<Role, DecodeError> {
        match Role::decode(read)? {
            // A voter would hit an assertion on every member, and a replica has its own change.
            Role::Voter | Role::Replica => Err(DecodeError::Bad("role of a new member")),
            role @ (Role::Learner | Role::Joining) => Ok(role),
        }
    }
}

/// Refuses a cluster without voters.
struct Voters;

impl Encoding<u32> for Voters {
    fn decode(read: &mut Read) -> Result<u32, DecodeError> {
        match read.u32()? {
            0 => Err(DecodeError::Bad("size of a cluster")),
            voters => Ok(voters),
        }
    }
}
