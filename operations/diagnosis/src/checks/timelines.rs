//! Writes that this cluster may lack: in another cluster, or in the backup.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Finding, LastWrite, MemberStatus, Severity};
use quorate_store::Ancestry;
use quorate_store::codec::{Read, Wire as _};

use crate::cluster::Cluster;
use crate::finding::Check;

/// What to do about two clusters that should be one. `rescue` is from [`crate::rescue_command`].
pub fn two_timelines_advice(rescue: &str) -> String {
    format!(
        "each side may have writes that the other lacks, and a damaged or restarted member may have \
         later ones than it reports. Run {rescue}, or on another server that has the data you \
         want. It compares the two, changes nothing, and prints the command that keeps one. If the \
         clusters are unrelated, check --initial-cluster and the peer URLs"
    )
}

/// The past that a member reports. For an older build, it compares as unknown with any other.
pub fn reported_ancestry(status: &MemberStatus) -> Ancestry {
    Ancestry::decode(&mut Read::new(status.ancestry.clone())).unwrap_or_default()
}

fn other_backup_advice(rescue: &str) -> String {
    format!(
        "this cluster is still backed up, but a restore may not choose it. Run {rescue}: it \
         compares the two, changes nothing, and prints the command that keeps one. After a \
         rollback, use that command even to keep this cluster's data, because clients may have seen \
         its revisions before. If the other one is a trial, a clone or an unrelated cluster, stop it \
         or change its --backup-to, and move its folder out of the location. Do not delete it: if it \
         has this cluster's earlier restore points, undo and restore lose them, unless you pass the \
         folder's new parent directory as the backup"
    )
}

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let statuses = || cluster.statuses().map(|(_, status)| status);
    let writes = statuses().filter_map(|status| status.last_write);
    let ours = writes.max_by_key(|write| write.revision).unwrap_or_default();
    let mut others = BTreeMap::<u64, BTreeMap<u64, LastWrite>>::new();
    for theirs in statuses().flat_map(|status| &status.other_timelines) {
        others.entry(theirs.cluster_id).or_default().insert(theirs.member_id, *theirs);
    }
    let splits = others.values().map(|members| other_cluster(cluster, ours, members));
    let mut findings: Vec<_> = splits.collect();
    findings.extend(diverged_members(cluster));
    let mut backups = statuses().flat_map(|status| &status.backup);
    if let Some(backup) = backups.find(|backup| !backup.other_timeline.is_empty()) {
        let action = other_backup_advice(&cluster.rescue_command());
        findings.push(two_timelines(&backup.other_timeline, &action));
    }
    findings
}

/// Two members that are connected, although each has committed a command that the other lacks.
/// Without a leader, neither of them notices that.
fn diverged_members(cluster: &Cluster<'_>) -> Option<Finding> {
    let pasts: Vec<_> =
        cluster.statuses().map(|(member, status)| (member.id, reported_ancestry(status))).collect();
    for (position, (one, ours)) in pasts.iter().enumerate() {
        let mut others = pasts[position + 1..].iter();
        if let Some((other, _)) = others.find(|(_, theirs)| ours.compare(theirs).is_conflict()) {
            let cause = format!(
                "{} and {} have committed different entries",
                cluster.name(*one),
                cluster.name(*other)
            );
            return Some(two_timelines(&cause, &two_timelines_advice(&cluster.rescue_command())));
        }
    }
    None
}

fn two_timelines(cause: &str, action: &str) -> Finding {
    Check::Timeline.finding(Severity::Error, format!("Two timelines: {cause}"), action)
}

/// `members` are those of one other cluster, by id.
fn other_cluster(
    cluster: &Cluster<'_>,
    ours: LastWrite,
    members: &BTreeMap<u64, LastWrite>,
) -> Finding {
    let theirs = members.values().max_by_key(|write| write.revision).copied().unwrap_or_default();
    let names: Vec<_> = members.keys().map(|id| cluster.name(*id)).collect();
    let other = match theirs.cluster_id {
        0 => "another cluster".to_owned(),
        id if id == ours.cluster_id => "another cluster with the same ID".to_owned(),
        id => format!("another cluster ({id:x})"),
    };
    let activity = if members.values().all(|theirs| theirs.is_stopped) {
        "has stopped, with entries that this one lacks,"
    } else {
        "is running"
    };
    // A server that has restarted behind its fence has not read its log.
    let last = if theirs.revision == 0 { "unknown".to_owned() } else { theirs.to_string() };
    let cause = format!(
        "{other} {activity} on {}. Its last write is {last}; that of this cluster ({:x}) is {ours}",
        names.join(", "),
        ours.cluster_id
    );
    two_timelines(&cause, &two_timelines_advice(&cluster.rescue_command()))
}
