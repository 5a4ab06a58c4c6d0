//! The quorum, missing members, and the size of the cluster.

use std::collections::BTreeSet;

use quorate_proto::inspect::{Finding, Member, MemberStatus, Severity};
use quorate_proto::shell;

use crate::cluster::{Cluster, Names};
use crate::finding::Check;

const ALIVE: &str = "a missing member is running, and may have newer writes. Keep its data, and \
    fix the cause that is shown for it";
const CUT_OFF: &str = "the other members may be working without this one. Ask them, from a machine \
    that reaches them, and check this member's network. If their machines are gone, see \"The \
    cluster has lost its quorum\" in the guide";

/// The smallest cluster that tolerates a failure.
const MIN_TOLERANT_VOTERS: usize = 3;

/// `has_conflict`: the operator must choose a timeline before any member is added or replaced.
pub(super) fn check(cluster: &Cluster<'_>, has_conflict: bool) -> Vec<Finding> {
    if cluster.voters().count() == 0 {
        let problem = format!("{} has not received the cluster's state", cluster.observer_name());
        let action = "wait for it to catch up; its log shows whether it reaches the leader";
        return vec![Check::Members.finding(Severity::Error, problem, action)];
    }
    if let Some(finding) = new_cluster(cluster) {
        return vec![finding];
    }
    let is_available = cluster.has_leader() && cluster.has_quorum();
    let may_replace = is_available && !has_conflict;
    let mut findings: Vec<_> = no_leader(cluster).into_iter().collect();
    let missing = cluster.members().filter(|member| !member.is_reachable);
    findings.extend(missing.map(|member| missing_member(cluster, member, may_replace)));
    if may_replace || is_available && !cluster.shows(Check::Timeline) {
        let size = wrong_size(cluster).or_else(|| waiting_servers(cluster));
        findings.extend(size.or_else(|| even_voters(cluster)));
        findings.extend(learners(cluster));
        findings.extend(duplicate_name(cluster));
        findings.extend(voting_replica(cluster));
    }
    findings
}

fn is_alive(member: &Member) -> bool {
    member.failure.as_ref().is_some_and(|failure| failure.is_alive)
}

/// Members publish their names once there is a leader, so a cluster without names never had one.
fn new_cluster(cluster: &Cluster<'_>) -> Option<Finding> {
    let is_new = cluster.members().all(|member| member.name.is_empty() && !is_alive(member));
    if !is_new || cluster.has_leader() || cluster.has_quorum() {
        return None;
    }
    let missing = cluster.voters().filter(|voter| !voter.is_reachable);
    let missing: Vec<_> = missing.map(|voter| cluster.name(voter.id)).collect();
    let problem = format!("this new cluster is waiting for {}", missing.join(" and "));
    let action = "start the other members. If they are running, check their logs, and that all \
                  have the same --initial-cluster";
    Some(Check::Members.finding(Severity::Outage, problem, action))
}

fn no_leader(cluster: &Cluster<'_>) -> Option<Finding> {
    if cluster.has_leader() {
        return None;
    }
    let problem = if cluster.has_quorum() {
        "there is no leader".to_owned()
    } else {
        format!(
            "no quorum: {} reaches {} of {} voters, so it has no leader. This is only its own view",
            cluster.observer_name(),
            cluster.responding_voters(),
            cluster.voters().count()
        )
    };
    Some(Check::Members.finding(Severity::Outage, problem, &quorum_advice(cluster)))
}

/// What to do about a cluster without a leader (DIAGNOSIS-1).
fn quorum_advice(cluster: &Cluster<'_>) -> String {
    if cluster.voters().any(is_alive) {
        return ALIVE.to_owned();
    }
    let rescue = cluster.rescue_command();
    if !cluster.has_quorum() {
        let mut missing = cluster.voters().filter(|voter| !voter.is_reachable);
        let reaches_machines = missing
            .all(|voter| voter.failure.as_ref().is_some_and(|failure| failure.is_host_reachable));
        if !reaches_machines {
            return CUT_OFF.to_owned();
        }
        return format!(
            "start the missing members. If they are running, look for a firewall that rejects this \
             member's connections. If they or their data are lost, run {rescue}. Unlike \
             force-new-cluster, it changes nothing without --apply. If a restore was interrupted, \
             repeat that command instead"
        );
    }
    let is_intact = |voter: &&Member| {
        voter.is_reachable && voter.status.iter().all(|status| status.quarantine.is_empty())
    };
    if cluster.voters().filter(is_intact).count() <= cluster.voters().count() / 2 {
        return format!(
            "too few members have intact data to elect a leader. Start any that are missing. If \
             that does not help, run {rescue}; it changes nothing without --apply"
        );
    }
    format!(
        "a majority of the members responds, so keep them running. If they elect no leader, check \
         their disks and the network between them, or raise --election-timeout. To see whether \
         their data is damaged, run {rescue}; it changes nothing without --apply"
    )
}

fn missing_member(cluster: &Cluster<'_>, member: &Member, may_replace: bool) -> Finding {
    let name = cluster.name(member.id);
    let member_id = member.id;
    let severity = if member.is_learner { Severity::Warning } else { Severity::Error };
    // In another timeline, it may have started long ago, and have the only copy of the data.
    if member.name.is_empty() && !is_alive(member) && may_replace {
        let problem = format!(
            "{name} was added but never started; unless it is a learner, it counts as a failed voter"
        );
        let action = format!("start it, or run `quoratectl member remove {member_id:x}`");
        return Finding { member_id, ..Check::Members.finding(severity, problem, &action) };
    }
    let mut problem = format!("{name} is not responding");
    problem.extend(member.failure.iter().map(|failure| format!(": {}", failure.cause)));
    let action = if is_alive(member) {
        "it is running, and may have newer writes: keep its data, and fix this cause"
    } else if !may_replace || cluster.names == Names::Hidden {
        "start it. If it is running, read its log, and check the network"
    } else if cluster.report.size > 0 {
        "start it. If it is running, read its log first: it may belong to another cluster and have \
         newer writes. If it lost its data, start an empty server with the same name"
    } else {
        &format!(
            "start it. If it is running, read its log first: it may belong to another cluster and \
             have newer writes. If it lost its data, replace it with `quoratectl member remove \
             {member_id:x}` and `{}`",
            shell::command(
                "quoratectl member add",
                &[&member.name],
                &format!("--peer-urls={}", shell::quote(&member.peer_urls.join(",")))
            )
        )
    };
    Finding { member_id, ..Check::Members.finding(severity, problem, action) }
}

fn wrong_size(cluster: &Cluster<'_>) -> Option<Finding> {
    let count = cluster.voters().count();
    let size = cluster.report.size as usize;
    if size == 0 || count == size {
        return None;
    }
    let problem =
        format!("the cluster's voter count is {count}, but its configured size is {size}");
    let action = if count < size {
        format!(
            "start empty servers with --join, or run `quoratectl cluster resize {count}`. If a \
             server is waiting to join, its log and /readyz show why"
        )
    } else {
        "wait: the members whose names sort last will be removed as soon as the remaining members \
         have a quorum"
            .to_owned()
    };
    Some(Check::Members.finding(Severity::Error, problem, &action))
}

/// Servers beyond three voters may be spares.
fn waiting_servers(cluster: &Cluster<'_>) -> Option<Finding> {
    let count = cluster.voters().count();
    let mut names: BTreeSet<_> =
        cluster.statuses().flat_map(|(_, status)| &status.applicants).collect();
    names.retain(|name| cluster.members().all(|member| member.name != **name));
    if count >= MIN_TOLERANT_VOTERS || names.is_empty() {
        return None;
    }
    let waiting = names.len();
    let problem = format!(
        "the cluster tolerates no failure because its size is {count}, and it refuses servers that \
         ask to join: {waiting}"
    );
    let action = format!(
        "run `quoratectl cluster resize {}`, or stop these servers if they are not needed",
        count + waiting
    );
    Some(Check::Members.finding(Severity::Error, problem, &action))
}

fn even_voters(cluster: &Cluster<'_>) -> Option<Finding> {
    let count = cluster.voters().count();
    count.is_multiple_of(2).then(|| {
        let tolerated = (count - 1) / 2;
        let fewer = count - 1;
        let problem =
            format!("{count} voters tolerate no more failures than {fewer} would ({tolerated})");
        Check::Members.warning(problem, "add or remove a voter to get an odd number")
    })
}

fn learners<'a>(cluster: &'a Cluster<'_>) -> impl Iterator<Item = Finding> + 'a {
    let is_waiting =
        |member: &&Member| member.is_learner && !member.is_replica && member.is_reachable;
    cluster.members().filter(is_waiting).map(|member| {
        if let Some(finding) = small_learner(cluster, member) {
            return finding;
        }
        let member_id = member.id;
        let problem = format!("{} is a learner, so it does not vote", cluster.name(member_id));
        let action = if cluster.report.size > 0 {
            "wait: it will be promoted once it has caught up".to_owned()
        } else {
            format!("once it has caught up, run `quoratectl member promote {member_id:x}`")
        };
        Finding { member_id, ..Check::Members.warning(problem, &action) }
    })
}

/// A learner that exceeds a limit that no voter exceeds.
fn small_learner(cluster: &Cluster<'_>, member: &Member) -> Option<Finding> {
    let statuses = cluster.voters().flat_map(|voter| &voter.status);
    let limits_of_voters: Vec<_> = statuses.flat_map(exceeded_limits).collect();
    let mut limits = exceeded_limits(member.status.as_ref()?).into_iter();
    let limit = limits.find(|limit| !limits_of_voters.contains(limit))?;
    let name = cluster.name(member.id);
    let problem = format!("the {limit} of the learner {name} is too small for the data");
    let action = "raise it to that of the voters, and do not promote this member before: as a \
                  voter, it could stop all writes. If it is joining, the leader promotes it once \
                  the data fits";
    Some(Finding { member_id: member.id, ..Check::Members.warning(problem, action) })
}

fn exceeded_limits(status: &MemberStatus) -> Vec<&'static str> {
    let mut limits = Vec::new();
    if status.is_disk_short {
        limits.push("disk space");
    }
    if status.is_memory_short {
        limits.push("memory (--memory-limit-bytes)");
    }
    if status.quota > 0 && status.db_size_in_use > status.quota {
        limits.push("quota (--quota-backend-bytes)");
    }
    limits
}

/// Only `--join` finds members by their names.
fn duplicate_name(cluster: &Cluster<'_>) -> Option<Finding> {
    if cluster.report.size == 0 {
        return None;
    }
    let mut names = BTreeSet::new();
    let mut named = cluster.members().filter(|member| !member.name.is_empty());
    let member = named.find(|member| !names.insert(&member.name))?;
    let problem = format!(
        "{} has the same name as another member, so an empty server cannot tell which one to \
         replace",
        cluster.name(member.id)
    );
    let action = "restart one of them with a different --name";
    Some(Check::Members.finding(Severity::Error, problem, action))
}

/// After a recovery, a replica can occupy the voter slot that another server waits for.
fn voting_replica(cluster: &Cluster<'_>) -> Option<Finding> {
    if cluster.report.size as usize != cluster.voters().count() {
        return None;
    }
    let mut statuses = cluster.statuses();
    let (member, _) =
        statuses.find(|(member, status)| !member.is_learner && status.has_replica_flag)?;
    let member_id = member.id;
    let mut commands = format!("`quoratectl member remove {member_id:x}`");
    // The last voter cannot be removed.
    if cluster.report.size == 1 {
        commands =
            format!("`quoratectl cluster resize 2`, {commands} and `quoratectl cluster resize 1`");
    }
    let name = cluster.name(member_id);
    let problem = format!("{name} was started with --replica but occupies a voter slot");
    let action = format!(
        "run {commands}: the member will rejoin as a replica, and a waiting server will take the \
         slot"
    );
    Some(Check::Members.finding(Severity::Error, problem, &action))
}
