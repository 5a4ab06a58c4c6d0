//! Decides whether a member may continue alone after its cluster has lost the quorum.

use quorate_planted::planted;

use super::messages::{ServerStatus, Standing};

/// What to do about a cluster that has lost its quorum for good.
pub const RECOVERY_ADVICE: &str = "Start the missing members. If their data is lost, run `quorate \
    util force-new-cluster --data-dir=DIR` on a surviving member's host. This creates a new \
    cluster that empty servers can join. Any writes that never reached that member will be lost";

/// Why `quorate util force-new-cluster` must not act on a member.
#[allow(missing_docs, reason = "the texts say it")]
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum RecoveryRefusal {
    #[error("{0} has a leader, so the cluster is working")]
    HasLeader(String),
    #[error(
        "{0} belongs to another cluster, which has a leader. To join it, stop this server and move \
         its data directory aside: it may have data that the other cluster is missing"
    )]
    OtherCluster(String),
    #[error(
        "{0} has data from another cluster, from before or after a force-new-cluster or restore. \
         Keep the one that served clients most recently; Raft indexes do not show which that is. \
         Stop the other server, move its data directory aside, and rerun the command. To compare \
         them, see docs/membership.md"
    )]
    OtherHistory(String),
    #[error(
        "the server at {0} has a different join secret, so its cluster may still be working. Use \
         the same --join-secret-file on both, or stop that server"
    )]
    OtherSecret(String),
    #[error(
        "{0} has a newer log than this member, or the same log and a higher ID. If the missing \
         members are lost, run `quorate util force-new-cluster` on {0}"
    )]
    NewerLog(String),
    #[error(
        "the backup has writes up to revision {0}, and this member is missing some of them. To \
         keep them, stop this server, move its data directory aside, and restore the backup. To \
         discard them, add --ignore-backup"
    )]
    NewerBackup(u64),
    #[error(
        "the backup has log entries that this member is missing, which may include tenant writes. \
         To keep them, stop this server, move its data directory aside, and restore the backup. To \
         discard them, add --ignore-backup"
    )]
    LongerBackup,
    #[error(
        "the backup belongs to another cluster, which may have replaced this one. To keep its \
         writes, stop this server, move its data directory aside, and restore the backup. To \
         discard them, add --ignore-backup"
    )]
    LaterCluster,
    #[error(
        "the backup may be newer than this member but cannot be read: {0}. To continue anyway, add \
         --ignore-backup"
    )]
    UnreadableBackup(String),
}

/// JOIN-8. Compares the last log index and the revision of this member with those of its cluster's
/// backup. Entries that changed no key are no reason to restore, but the revisions are those of the
/// default store. So the caller checks whether the backup's further entries concern tenants.
///
/// # Errors
/// [`RecoveryRefusal::NewerBackup`], [`RecoveryRefusal::LongerBackup`].
pub fn check_backup(
    (local_index, local_revision): (u64, u64),
    (backup_index, backup): (u64, u64),
    may_change_tenants: bool,
) -> Result<(), RecoveryRefusal> {
    // The member's log may have entries that it has not applied yet.
    let is_longer = backup_index > local_index;
    if is_longer && backup > local_revision {
        Err(RecoveryRefusal::NewerBackup(backup))
    } else if is_longer && may_change_tenants {
        Err(RecoveryRefusal::LongerBackup)
    } else {
        Ok(())
    }
}

/// JOIN-8. `others` are the responses of one round, and `other_secret` is the URL of a server that
/// did not respond because the secrets differ.
///
/// # Errors
/// [`RecoveryRefusal`].
///
/// # Panics
/// If `local_status` is not the status of a member.
pub fn check_recovery(
    local_status: &ServerStatus,
    others: &[ServerStatus],
    other_secret: Option<&str>,
) -> Result<(), RecoveryRefusal> {
    let Standing::Member { cluster: local_cluster, log_end: local_end, member: local_id, .. } =
        local_status.standing
    else {
        panic!("only a member is recovered");
    };
    let mut newest = ((local_end, local_id), None);
    let mut other_history = None;
    for ServerStatus { name, standing, .. } in [local_status].into_iter().chain(others) {
        let Standing::Member { cluster, has_leader, log_end, member, .. } = *standing else {
            continue;
        };
        match (cluster == local_cluster, has_leader) {
            (true, true) => return Err(RecoveryRefusal::HasLeader(name.clone())),
            (false, true) => return Err(RecoveryRefusal::OtherCluster(name.clone())),
            // As in an election: the newer log has every committed entry of the older one. The id
            // leaves one candidate, so a command on all survivors does not make several clusters.
            (true, false) if (log_end, member) > newest.0 => {
                newest = ((log_end, member), Some(name))
            }
            (true, false) => {}
            // The logs of two clusters cannot be compared.
            (false, false) => other_history = Some(name),
        }
    }
    if let Some(url) = other_secret {
        return Err(RecoveryRefusal::OtherSecret(url.to_owned()));
    }
    match (other_history, newest.1.filter(|_| !planted!(RecoversOlderLog))) {
        (Some(name), _) => Err(RecoveryRefusal::OtherHistory(name.clone())),
        (None, Some(name)) => Err(RecoveryRefusal::NewerLog(name.clone())),
        (None, None) => Ok(()),
    }
}
