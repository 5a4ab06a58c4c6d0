//! Whether the leader writes the backup, and whether the next leader could continue it.

use quorate_proto::inspect::{BackupStatus, Finding, Member};

use super::settings::difference;
use crate::cluster::Cluster;
use crate::finding::Check;

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let leader = cluster.statuses().find(|(member, _)| member.is_leader);
    // While the leader does not write, its followers do not see it write, either.
    let has_leader_stopped = leader.is_some_and(|(_, status)| {
        status.backup.as_ref().is_none_or(|backup| !backup.error.is_empty())
    });
    let statuses = cluster.statuses().filter(|(member, _)| member.is_leader || !has_leader_stopped);
    let failures =
        statuses.filter_map(|(member, status)| failure(cluster, member, status.backup.as_ref()?));
    let mut findings: Vec<_> = failures.collect();
    findings.extend(leader_without_backup(cluster));
    findings.extend(difference(cluster, Check::Backups, "--backup-to", |member| {
        let Some(backup) = &member.status.as_ref()?.backup else {
            return Some("not set".to_owned());
        };
        let url = backup.url.trim_end_matches('/');
        Some(if backup.is_encrypted { format!("{url} (encrypted)") } else { url.to_owned() })
    }));
    findings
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
    let BackupStatus { url, error, newer_write, .. } = backup;
    // Newer writes are a finding about histories.
    if error.is_empty() || newer_write.is_some() {
        return None;
    }
    let name = cluster.name(member.id);
    let finding = if member.is_leader {
        let problem = format!("{name} cannot write the backup to {url}: {error}");
        let action = "new writes are not backed up. Fix the cause, and the backup resumes. After \
                      you correct a key file or credentials, restart the member";
        Check::Backups.warning(problem, action)
    } else {
        let problem = format!("{name} could not take over the backup at {url}: {error}");
        let action = "the backup would stop if this member became the leader. Compare its \
                      location, credentials and key file with the leader's, and restart it after \
                      you correct them. Keep a copy of any key file that you replace";
        Check::Backups.warning(problem, action)
    };
    Some(Finding { member_id: member.id, ..finding })
}
