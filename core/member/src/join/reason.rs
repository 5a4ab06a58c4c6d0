//! Why a server waits, in words for its operator.

use crate::Advice;
use crate::handshake::OtherProtocol;

/// Why a server is not a member yet.
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum WaitReason {
    #[error("looking for the other servers")]
    Starting,
    #[error(
        "waiting for the other servers: no response from {missing}. A new cluster forms once its \
         first {size} servers are running with the same join secret"
    )]
    SilentFounders { size: u32, missing: String },
    #[error(
        "no member is responding, and only the first {size} servers may form a cluster: those at \
         the first {size} addresses of --join or, with a single DNS name, those whose names end in \
         an ordinal below {size}. This server is not one of them, or cannot reach its own address"
    )]
    NotFounder { size: u32 },
    #[error(
        "{name} has --cluster-size={size}, which differs from this server's: use the same value on \
         all servers"
    )]
    OtherSize { name: String, size: u32 },
    #[error(
        "two of the first addresses point to a server named {0}: give each server its own --name \
         and list it only once in --join"
    )]
    DuplicateName(String),
    #[error(
        "no member is responding, but there is data from an earlier cluster on {0}. Start the \
         members of that cluster, and check that their volumes are mounted. {advice}. Restart the \
         empty servers only if that data is lost for good: while it is offline, they may then form \
         a cluster without it",
        advice = Advice::Rescue
    )]
    ServerHasData(String),
    #[error("{}", OtherProtocol(.0.clone()))]
    OtherProtocol(String),
    #[error(
        "no member is responding, and a replica cannot form a cluster. Start the servers listed in \
         --join, and do not list a replica among the founding servers"
    )]
    NoCluster,
    #[error(
        "waiting for all founding servers to agree on the same cluster. If this persists, read \
         their logs before you restart any: one may be waiting for a server that has data. If you \
         use --backup-to, check that it points to the same data on all of them"
    )]
    Agreeing,
    #[error(
        "the server at {0} has a cluster, but no address in --join leads to it, so it may be \
         unrelated. Start the servers in --join. If it is the right cluster, add its address there"
    )]
    Unlisted(String),
    #[error("waiting for the members to elect a leader")]
    Electing,
    #[error(
        "{0}'s cluster has no quorum, so this server cannot join it. If this server has had data, \
         is its volume not mounted? Start the missing members. {advice}",
        advice = Advice::Rescue
    )]
    NoQuorum(String),
    #[error(
        "this server has had data, so it forms no cluster, and no member that could admit it is \
         responding. Start them. {advice}. To give up that data and form an empty cluster, run \
         `quorate util move-aside --new-cluster --data-dir=DIR` on all servers",
        advice = Advice::Rescue
    )]
    NoMember,
    #[error("waiting for the cluster that replaces its own")]
    NoSuccessor,
    #[error(
        "the data directory belongs to cluster {ours:x}, but the members belong to {theirs:x}. {advice}",
        advice = Advice::Rescue
    )]
    OtherCluster { ours: u64, theirs: u64 },
    #[error(
        "{activity} has not finished after {seconds} s. If this persists, check the disk and the \
         backup location"
    )]
    SlowStep { activity: &'static str, seconds: u64 },
    #[error(
        "two timelines: {0} and {1} belong to two clusters, so this server joins neither. If one \
         is unrelated, give it another --join and secret. Otherwise, compare them with `quorate \
         rescue --data-dir=DIR` on a member's host, which changes nothing. Then choose one with \
         --timeline, and run the command that it prints"
    )]
    TwoClusters(String, String),
    #[error("the cluster has not admitted this server yet: {0}")]
    Refused(String),
    #[error("the cluster has not admitted this server yet: {0}")]
    Removed(String),
    #[error("{0}")]
    NoRoom(String),
    #[error(
        "all servers are empty, and cannot tell whether the backup location has data: {0}. Check \
         this server's credentials and key file, or that the directory is mounted. If the location \
         is of no use, choose another --backup-to"
    )]
    BackupUnreadable(String),
    #[error(
        "all servers are empty, but the backup location has data. Are their volumes not mounted? \
         To restore the backup, run `quorate restore --data-dir=DIR` on one of them, or restart \
         all with --restore-if-empty. To start without data, choose an empty --backup-to location, \
         or run `quorate util move-aside --new-cluster --data-dir=DIR` on each"
    )]
    RestoreNotAllowed,
    #[error(
        "all servers are empty and will restore the backup once no cluster has written to it for \
         {0} s. If this persists, another cluster is using the location"
    )]
    BackupInUse(u64),
}

impl WaitReason {
    /// The reason of a server that a rescue has stopped. That rescue explains why the other members
    /// are gone, and advice to replace them would work against it.
    #[must_use]
    pub fn while_fenced(self) -> Self {
        if matches!(self, Self::NoMember | Self::NoQuorum(_) | Self::ServerHasData(_)) {
            return Self::NoSuccessor;
        }
        self
    }

    /// Whether the wait is known to end without an operator, once the other servers run.
    ///
    /// Only then may a supervisor take the server for ready. Otherwise a rolling restart would
    /// continue with the next machine, although this one will not come back.
    pub fn ends_by_itself(&self) -> bool {
        match self {
            Self::SilentFounders { .. }
            | Self::NotFounder { .. }
            | Self::ServerHasData(_)
            | Self::NoCluster
            | Self::Agreeing
            | Self::Unlisted(_)
            | Self::Electing
            | Self::NoQuorum(_)
            | Self::NoMember
            | Self::NoSuccessor
            | Self::SlowStep { .. }
            | Self::Refused(_)
            | Self::BackupInUse(_) => true,
            // Not known yet, and a server cannot take back that it is ready.
            Self::Starting => false,
            Self::OtherSize { .. }
            | Self::DuplicateName(_)
            | Self::OtherProtocol(_)
            | Self::OtherCluster { .. }
            | Self::TwoClusters(..)
            | Self::Removed(_)
            | Self::NoRoom(_)
            | Self::BackupUnreadable(_)
            | Self::RestoreNotAllowed => false,
        }
    }
}
