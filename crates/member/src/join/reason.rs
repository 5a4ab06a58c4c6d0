//! Why a server waits, in words for its operator.

use super::recovery::RECOVERY_ADVICE;

/// Why a server is not a member yet.
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum WaitReason {
    #[error("looking for the other servers")]
    Starting,
    #[error(
        "no member responds, and a new cluster forms only if all of its first {size} servers are \
         empty, but there is no response from {missing}. Start them, with the same join secret: the \
         log has the error of each. With one DNS name in --join, the numbers in their names must \
         begin at 0. If one has the only data that is left, then run `quorate util recover` beside \
         it"
    )]
    SilentFounders { size: u32, missing: String },
    #[error(
        "no member responds, and only the first {size} servers may form a cluster: those at the \
         first {size} addresses of --join or, with one DNS name, those whose names end in the \
         ordinals below {size}. This server is not one of them, or cannot reach its own address"
    )]
    NotFounder { size: u32 },
    #[error("{name} has --cluster-size={size}, but this server has another: use the same on all")]
    OtherSize { name: String, size: u32 },
    #[error(
        "two of the first addresses lead to the name {0}: give each server its own --name, and \
         list it once in --join"
    )]
    DuplicateName(String),
    #[error(
        "no member responds, but {0} has the data of an earlier cluster. Start the members of that \
         cluster. If they are lost, `quorate util export` saves that data for a restore. To form a \
         new cluster without it, empty that data directory"
    )]
    FounderHasData(String),
    #[error(
        "no member responds, and a replica does not form a cluster. Start the servers of --join, \
         and do not list a replica among the first of them"
    )]
    NoCluster,
    #[error(
        "waiting until all founders have agreed to form the same cluster. If this lasts, check \
         that --backup-to leads to the same data on all"
    )]
    Agreeing,
    #[error("waiting until the members have elected a leader")]
    Electing,
    #[error("the cluster of {0} has no quorum, so this server cannot join it. {RECOVERY_ADVICE}")]
    NoQuorum(String),
    #[error(
        "the data directory belongs to cluster {0:x}, in which it is no longer a member, and no \
         member of that cluster responds. Start them. If they are lost, `quorate util export` \
         saves this data for a restore. To give it up, empty the directory"
    )]
    NoMember(u64),
    #[error(
        "the data directory belongs to cluster {ours:x}, but the members belong to {theirs:x}. To \
         join them, empty the directory, and restart this server"
    )]
    OtherCluster { ours: u64, theirs: u64 },
    #[error(
        "{activity} has not finished after {seconds} s. If this lasts, check the disk and the \
         backup location"
    )]
    SlowStep {
        activity: &'static str,
        seconds: u64,
    },
    #[error("the cluster does not admit this server yet: {0}")]
    Refused(String),
    #[error("the cluster does not admit this server yet: {0}")]
    Removed(String),
    #[error("{0}")]
    NoRoom(String),
    #[error("all servers are empty, but the backup location cannot be read: {0}")]
    BackupUnreadable(String),
    #[error(
        "all servers are empty, but the backup location has data. To restore it, restart them with \
         --restore-if-empty. To begin without data, choose an empty location for --backup-to"
    )]
    RestoreNotAllowed,
    #[error(
        "all servers are empty, and restore the backup once no cluster has written to it for {0} \
         s. If this lasts, another cluster uses the location"
    )]
    BackupInUse(u64),
}
