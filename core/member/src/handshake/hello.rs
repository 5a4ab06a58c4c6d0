//! The hello that members exchange when they connect, and the reasons to refuse it.

use quorate_log::Identity;
use quorate_planted::planted;
use quorate_store::{StorageId, TimelineId};
use sha2::{Digest as _, Sha256};

use super::lineage::Lineage;
use crate::EntryId;

/// The name and version of the protocol between members.
pub const PROTOCOL: &str = "quorate-2";

/// The Quorate server at this peer URL does not use [`PROTOCOL`] (HANDSHAKE-7).
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
#[error(
    "the server at {0} does not use the peer protocol {PROTOCOL}, so it cannot be in a cluster \
     with this one. Stop all members, then start all of them with the newer build"
)]
pub struct OtherProtocol(pub String);

/// The part of a refusal that proves a rescue.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct RescueProof {
    /// The id of the sender's cluster.
    pub cluster: u64,
    /// The revision of its store.
    pub revision: u64,
    /// See [`crate::Fence::last_entry`].
    pub last_entry: EntryId,
    /// Proves the sender's earlier directory to the caller.
    pub proof: u128,
}

/// How a member identifies itself.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Hello {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its id.
    pub member: u64,
    /// `storage.directory` is 0 if the receiver may not be a member.
    pub storage: StorageId,
    /// Random for each start. Two copies may have the same incarnation.
    pub process: u64,
    /// Proves the directory to the receiver. Invalid if the sender does not know the receiver's.
    pub proof: u128,
    /// The index of the last entry in its log.
    pub last_index: u64,
    /// Its Raft term.
    pub term: u64,
    /// The member that it calls; 0 in a response.
    pub recipient: u64,
    /// The URL that it has dialled, if that is only a hint, or may be out of date.
    pub hint: Option<String>,
    /// The newest command format that it reads.
    pub format: u8,
    /// The members that have started, according to its state.
    pub lineage: Lineage,
    /// The id and the root of its timeline, if its state has one.
    pub timeline: Option<(TimelineId, TimelineId)>,
    /// It runs with `--join`: it reads frames on the connections that it opens, too, and its peer
    /// URLs may have changed.
    pub is_duplex: bool,
    /// It has a leader, and so does not stop for a [`RescueProof`].
    pub has_leader: bool,
}

/// Why a member is refused.
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PeerRefusal {
    /// It is not a Quorate member, or has an incompatible version.
    #[error(
        "this is a Quorate member using protocol {PROTOCOL}: it cannot form a cluster with etcd \
         members or incompatible versions"
    )]
    InvalidHello,
    /// The hello has arrived, but not as an upgrade.
    #[error(
        "the `Upgrade: {PROTOCOL}` header did not arrive over HTTP/1.1: configure the proxy \
         between the members to pass it through, or forward the peer port as plain TCP"
    )]
    NoUpgrade,
    #[error(
        "cluster ID mismatch: this member belongs to cluster {ours:x}, the other one to \
         {theirs:x}. One may have data from before a restore or a rescue. Or they were restored \
         from different files, points in time or flags, or created with a different \
         --initial-cluster or --initial-cluster-token"
    )]
    Cluster { ours: u64, theirs: u64 },
    #[error(
        "cluster mismatch: the two members have different data directories on record for member \
         {member:x}, so their cluster was created or restored twice with the same ID. Either \
         of them may have the only copy of the data"
    )]
    Lineage { member: u64 },
    #[error(
        "cluster mismatch: this member has timeline {ours}, the other one {theirs}, so their \
         cluster was created twice with the same ID. Either of them may have the only copy of the \
         data"
    )]
    Timeline { ours: TimelineId, theirs: TimelineId },
    #[error(
        "cluster ID mismatch: a rescue has replaced the caller's cluster with cluster {:x}",
        .0.cluster
    )]
    Rescued(RescueProof),
    #[error("this is member {ours:x}, not the expected one: check the peer URLs")]
    WrongMember { ours: u64 },
    /// The state does not contain it, perhaps not yet.
    #[error("member {member:x} is unknown here; it may not have been added yet")]
    Unknown { member: u64 },
    #[error("the member {member:x} has been permanently removed from the cluster")]
    Removed { member: u64 },
    #[error(
        "this member previously used another data directory and cannot continue with this one. If \
         its volume is not mounted, mount it and restart the server"
    )]
    OtherDirectory,
    #[error(
        "the data directory is older than the last one this member used: it was copied or rolled \
         back"
    )]
    Outdated,
    /// It is a copy, or the connection of its previous process has not timed out yet.
    #[error("another instance of this member is still connected")]
    Duplicate,
    /// The connected process has responded after this one had called.
    #[error("another instance of this member is running, so this data directory is a copy")]
    RunningCopy,
    /// The caller has dialled an unrecorded URL for the first time (ADDRESS-1).
    #[error(
        "this member was dialled at an address that is not on record: the recorded one is tried \
         once more, and is replaced if it fails"
    )]
    UnrecordedUrl,
    /// Its log ends before an entry that it has acknowledged.
    #[error(
        "the data directory has lost acknowledged entries: this member acknowledged entry \
         {acknowledged}, but its log ends at {last}"
    )]
    LogTruncated { acknowledged: u64, last: u64 },
}

impl PeerRefusal {
    /// The HTTP status for a caller that is not known. etcd responds with it to every hello.
    pub const UNKNOWN: u16 = 404;
    /// The HTTP status for a caller whose directory is not the recorded one.
    pub const OTHER_DIRECTORY: u16 = 409;
    /// The HTTP status for a caller whose directory is a copy of the recorded one.
    pub const OUTDATED: u16 = 424;
    /// The HTTP status for a caller that was removed.
    pub const REMOVED: u16 = 410;

    /// The HTTP status of the refusal. The caller's reaction depends on nothing else.
    pub fn status(&self) -> u16 {
        match self {
            // HANDSHAKE-7: after this status, a caller of any protocol only retries.
            Self::InvalidHello => 400,
            Self::NoUpgrade => 426,
            Self::Cluster { .. }
            | Self::Lineage { .. }
            | Self::Timeline { .. }
            | Self::Rescued(_)
            | Self::WrongMember { .. } => 412,
            Self::UnrecordedUrl => 421,
            Self::Duplicate => 423,
            Self::Unknown { .. } => Self::UNKNOWN,
            Self::Removed { .. } => Self::REMOVED,
            Self::OtherDirectory => Self::OTHER_DIRECTORY,
            Self::Outdated | Self::RunningCopy | Self::LogTruncated { .. } => Self::OUTDATED,
        }
    }

    /// Whether the two members belong to different clusters.
    pub fn is_other_cluster(&self) -> bool {
        matches!(
            self,
            Self::Cluster { .. } | Self::Lineage { .. } | Self::Timeline { .. } | Self::Rescued(_)
        )
    }
}

impl Hello {
    /// Checks that the sender still has the entry that it has acknowledged to the leader of `term`.
    /// A later leader may have removed it, so a stale leader refuses nobody (HANDSHAKE-2).
    pub(super) fn check_log(&self, term: u64, acknowledged: u64) -> Result<(), PeerRefusal> {
        let last = self.last_index;
        let mut is_leader_stale = self.term > term;
        if planted!(StaleLeaderRefuses) {
            is_leader_stale = false;
        }
        if last < acknowledged && !is_leader_stale {
            Err(PeerRefusal::LogTruncated { acknowledged, last })
        } else {
            Ok(())
        }
    }
}

pub(super) fn storage_id(identity: &Identity) -> StorageId {
    StorageId {
        directory: u128::from_be_bytes(identity.directory.0),
        incarnation: identity.incarnation,
    }
}

/// Proves to the member with the directory of `verifier` that the sender has that of `prover`. Only
/// members of the cluster know both secrets, so others cannot create, check or reuse the proof.
pub(super) fn proof(prover: StorageId, verifier: StorageId) -> u128 {
    let hash = Sha256::new_with_prefix(prover.directory.to_be_bytes());
    let digest = hash.chain_update(verifier.directory.to_be_bytes()).finalize();
    let (half, _) = digest.split_first_chunk().expect("a SHA-256 has 32 bytes");
    u128::from_be_bytes(*half)
}
