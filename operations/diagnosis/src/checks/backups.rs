//! Whether the leader writes the backup, and whether the next leader could continue it.

use quorate_proto::inspect::{BackupStatus, Finding, Member};

use super::settings::difference;
use crate::cluster::Cluster;
use crate::finding::Check;

/// A leader with the wrong key or an unmounted directory writes without an error.
const SUSPECT_LEADER_ADVICE: &str = "the leader may be the one that differs. Check that it has the \
    shared location mounted, and compare each member's key file with the copy that you have saved. \
    Keep the leader's key file: the backup so far needs it. To change the key, restart all members \
    with a new --backup-to location";

const INVALID_OBJECT_ADVICE: &str = "the backup continues without it. Check this cluster's \
    timeline with `quoratectl backup verify`, and find out who else can write to the location. If \
    no cluster needs the object, move it out of the location";

const LOST_POINTS_ADVICE: &str = "`quoratectl backup list` shows what can be restored. Find the \
    cause, such as an outage of the location or a lifecycle rule. To accept the loss, run \
    `quoratectl backup acknowledge`";

/// Time that a new leader has to confirm the backup, in milliseconds.
const MAX_UNCONFIRMED_MS: u64 = 20_000;

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = failures(cluster);
    findings.extend(leader_without_backup(cluster));
    findings.extend(invalid_object(cluster));
    findings.extend(lost_points(cluster));
    findings.extend(unconfirmed(cluster));
    findings.extend(difference(cluster, Check::Backups, "--backup-to", |member| {
        let Some(backup) = &member.status.as_ref()?.backup else {
            return Some("not set".to_owned());
        };
        let url = backup.url.trim_end_matches('/');
        Some(if backup.is_encrypted { format!("{url} (encrypted)") } else { url.to_owned() })
    }));
    findings
}

fn failures(cluster: &Cluster<'_>) -> Vec<Finding> {
    let backups =
        cluster.statuses().filter_map(|(member, status)| Some((member, status.backup.as_ref()?)));
    let followers: Vec<_> = backups.filter(|(member, _)| !member.is_leader).collect();
    if let Some((leader, status)) = cluster.statuses().find(|(member, _)| member.is_leader) {
        // While the leader does not write, its followers do not see it write, either.
        let Some(backup) = &status.backup else {
            return Vec::new();
        };
        if !backup.error.is_empty() {
            return failure(cluster, leader, backup).into_iter().collect();
        }
        if followers.len() > 1 && followers.iter().all(|(_, backup)| !backup.error.is_empty()) {
            return vec![suspect_leader(cluster, leader, backup, &followers)];
        }
    }
    followers.iter().filter_map(|(member, backup)| failure(cluster, member, backup)).collect()
}

/// The finding if no follower can use the backup that `leader` writes.
fn suspect_leader(
    cluster: &Cluster<'_>,
    leader: &Member,
    backup: &BackupStatus,
    followers: &[(&Member, &BackupStatus)],
) -> Finding {
    let errors = followers
        .iter()
        .map(|(member, backup)| format!("{}: {}", cluster.name(member.id), backup.error));
    let problem = format!(
        "no follower could take over the backup that the leader, {}, writes to {} ({})",
        cluster.name(leader.id),
        backup.url,
        errors.collect::<Vec<_>>().join("; ")
    );
    Finding { member_id: leader.id, ..Check::Backups.warning(problem, SUSPECT_LEADER_ADVICE) }
}

fn invalid_object(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut backups = cluster.statuses().flat_map(|(_, status)| &status.backup);
    let backup = backups.find(|backup| !backup.invalid_object.is_empty())?;
    let problem =
        format!("unexpected data in the backup at {}: {}", backup.url, backup.invalid_object);
    Some(Check::Backups.warning(problem, INVALID_OBJECT_ADVICE))
}

fn lost_points(cluster: &Cluster<'_>) -> Option<Finding> {
    let mut backups = cluster.statuses().flat_map(|(_, status)| &status.backup);
    let BackupStatus { url, lost_points, .. } =
        backups.find(|backup| !backup.lost_points.is_empty())?;
    let problem = format!("the backup at {url} has lost restore points: {lost_points}");
    Some(Check::Backups.warning(problem, LOST_POINTS_ADVICE))
}

/// A backup without an error may still have nothing to restore.
fn unconfirmed(cluster: &Cluster<'_>) -> Option<Finding> {
    let (leader, status) = cluster.statuses().find(|(member, _)| member.is_leader)?;
    let BackupStatus { url, error, complete_at, unconfirmed_ms, .. } = status.backup.as_ref()?;
    if *unconfirmed_ms < MAX_UNCONFIRMED_MS || !error.is_empty() {
        return None;
    }
    let seconds = unconfirmed_ms / 1_000;
    let problem = if *complete_at == 0 {
        format!("the latest writes cannot be restored from {url}: no full copy after {seconds} s")
    } else {
        format!("the backup at {url} has not been checked for gaps after {seconds} s")
    };
    let action = "wait: this takes longer for a large backup. The leader's log shows any failures";
    Some(Finding { member_id: leader.id, ..Check::Backups.warning(problem, action) })
}

/// Only the leader writes the backup.
fn leader_without_backup(cluster: &Cluster<'_>) -> Option<Finding> {
    let (leader, status) = cluster.statuses().find(|(member, _)| member.is_leader)?;
    if status.backup.is_some() || cluster.statuses().all(|(_, status)| status.backup.is_none()) {
        return None;
    }
    let name = cluster.name(leader.id);
    let problem = format!("new writes are not backed up: the leader, {name}, has no --backup-to");
    let action = "restart it with the backup settings of the other members";
    Some(Finding { member_id: leader.id, ..Check::Backups.warning(problem, action) })
}

fn failure(cluster: &Cluster<'_>, member: &Member, backup: &BackupStatus) -> Option<Finding> {
    let BackupStatus { url, error, .. } = backup;
    if error.is_empty() {
        return None;
    }
    let name = cluster.name(member.id);
    let finding = if member.is_leader {
        let problem = format!("the backup to {url} is failing on {name}: {error}");
        let action = "new writes may not be backed up: `quoratectl backup status` shows the last \
                      one that is. Fix the cause, and the backup resumes. After you correct a key \
                      file or credentials, restart the member";
        Check::Backups.warning(problem, action)
    } else {
        let problem = format!("{name} could not take over the backup at {url}: {error}");
        let action = "the backup would stop if this member became the leader. Compare its location \
                      and credentials with the leader's, and both key files with the copy that \
                      you have saved. Keep any key file that you replace, and restart the member";
        Check::Backups.warning(problem, action)
    };
    Some(Finding { member_id: member.id, ..finding })
}
