//! Derives from the members' reports what endangers a cluster's data or its quorum, and what an
//! operator should do next. Has no I/O.
//!
//! The texts contain no paths, URLs or keys, so `/diagnosis` can show them without a login.
//!
//! DIAGNOSIS-1: a rescue is advised for a lost quorum only if the intact voters are no majority,
//!     and no missing voter is running.

use std::collections::BTreeMap;

use quorate_proto::inspect::{LastWrite, Member, MemberStatus, Problem};
use quorate_proto::{OTHER_BACKUP_ADVICE, TWO_HISTORIES, TWO_HISTORIES_ADVICE};

const ALIVE: &str = "A missing member is running, and may have newer writes. Keep its data, and \
    fix the cause that is shown for it.";
const LOST: &str = "Start the missing members. If they or their data are lost, run `quorate rescue \
    --data-dir=DIR` on a remaining member's host. Unlike force-new-cluster, it changes nothing \
    without --apply.";
const DAMAGED: &str = "Too few members have intact data to elect a leader. Start any that are \
    missing. If that does not help, run `quorate rescue --data-dir=DIR` on a member's host; it \
    changes nothing without --apply.";
const ELECTING: &str = "A majority of the members responds, so keep them running. If they elect no \
    leader, check their disks and the network between them, or raise --election-timeout. \
    Without --apply, `quorate rescue --data-dir=DIR` only shows whether their data is damaged.";

/// What to do about the quorum; `None` if there is one, and no missing voter is running.
pub fn quorum_advice(members: &[Member]) -> Option<&'static str> {
    let voters = || members.iter().filter(|member| !member.is_learner);
    let responding = || voters().filter(|voter| voter.is_reachable);
    let is_intact =
        |voter: &&Member| voter.status.iter().all(|status| status.quarantine.is_empty());
    let half = voters().count() / 2;
    if voters().flat_map(|voter| &voter.failure).any(|failure| failure.is_alive) {
        return Some(ALIVE);
    }
    // A new member has not received its first state yet.
    if voters().count() == 0 {
        return None;
    }
    if responding().count() <= half {
        return Some(LOST);
    }
    if has_leader(members) {
        return None;
    }
    if responding().filter(is_intact).count() <= half {
        return Some(DAMAGED);
    }
    Some(ELECTING)
}

/// The other histories that the members know of and, without a leader, what keeps them from
/// electing one.
pub fn problems(members: &[Member]) -> Vec<Problem> {
    let statuses = || members.iter().flat_map(|member| &member.status);
    let writes = statuses().filter_map(|status| status.last_write);
    let ours = writes.max_by_key(|write| write.revision).unwrap_or_default();
    let mut clusters = BTreeMap::<u64, BTreeMap<u64, LastWrite>>::new();
    for theirs in statuses().flat_map(|status| &status.other_histories) {
        clusters.entry(theirs.cluster_id).or_default().insert(theirs.member_id, *theirs);
    }
    let splits = clusters.values().map(|theirs| other_cluster(members, ours, theirs));
    let mut problems: Vec<_> = splits.collect();
    if let Some(end) = statuses().find_map(|status| status.backup.as_ref()?.newer_write) {
        problems.push(newer_backup(ours, end));
    }
    let mut backups = statuses().flat_map(|status| &status.backup);
    if let Some(backup) = backups.find(|backup| !backup.other_history.is_empty()) {
        problems.push(Problem {
            name: TWO_HISTORIES.to_owned(),
            cause: backup.other_history.clone(),
            action: OTHER_BACKUP_ADVICE.to_owned(),
            is_conflict: true,
        });
    }
    if !has_leader(members) {
        for member in members {
            if let Some(status) = &member.status {
                problems.extend(election_problem(&name(members, member.id), status));
            }
        }
    }
    problems
}

fn has_leader(members: &[Member]) -> bool {
    members.iter().any(|member| member.is_leader)
}

fn name(members: &[Member], id: u64) -> String {
    let member = members.iter().find(|member| member.id == id && !member.name.is_empty());
    member.map_or_else(|| format!("member {id:x}"), |member| member.name.clone())
}

/// `others` are the members of one other cluster, by id.
fn other_cluster(
    members: &[Member],
    ours: LastWrite,
    others: &BTreeMap<u64, LastWrite>,
) -> Problem {
    let theirs = others.values().max_by_key(|write| write.revision).copied().unwrap_or_default();
    let names: Vec<_> = others.keys().map(|id| name(members, *id)).collect();
    let cluster = match theirs.cluster_id {
        0 => "another cluster".to_owned(),
        id if id == ours.cluster_id => "another cluster with the same ID".to_owned(),
        id => format!("another cluster ({id:x})"),
    };
    let activity = if others.values().all(|theirs| theirs.is_stopped) {
        "has stopped, with entries that this one lacks,"
    } else {
        "is running"
    };
    // A server that has restarted behind its fence has not read its log.
    let last = if theirs.revision == 0 { "unknown".to_owned() } else { theirs.to_string() };
    Problem {
        name: TWO_HISTORIES.to_owned(),
        cause: format!(
            "{cluster} {activity} on {}. Its last write is {last}; that of this cluster ({:x}) \
             is {ours}",
            names.join(", "),
            ours.cluster_id
        ),
        action: TWO_HISTORIES_ADVICE.to_owned(),
        is_conflict: true,
    }
}

fn newer_backup(ours: LastWrite, end: LastWrite) -> Problem {
    Problem {
        name: TWO_HISTORIES.to_owned(),
        cause: format!(
            "the backup has newer writes, up to {end}, which this cluster lacks; its own last \
             write is {ours}. Its disks may have been rolled back, or a copy of it may be running"
        ),
        action: "Stop the clients if you can, and keep the backup. To compare the two and bring \
                 those writes back, run `quorate rescue --data-dir=DIR` on a member's host; it \
                 changes nothing without --apply"
            .to_owned(),
        is_conflict: true,
    }
}

/// Why a running member is of no use in an election.
fn election_problem(member: &str, status: &MemberStatus) -> Option<Problem> {
    let stalls = status.work_problems.iter().filter(|problem| problem.work == "log");
    let sync_ms = stalls.map(|problem| problem.stuck_ms).fold(status.slow_sync_ms, u64::max);
    let timeout_ms = status.election_timeout_ms;
    let problem = |name: &str, cause: String, action: &str| Problem {
        name: name.to_owned(),
        cause,
        action: action.to_owned(),
        is_conflict: false,
    };
    if !status.quarantine.is_empty() {
        let cause = format!("{member} is quarantined: {}", status.quarantine);
        let action = "Keep its files: they may have the only copy of some writes";
        return Some(problem("Damaged member", cause, action));
    }
    if sync_ms > timeout_ms / 2 {
        let cause = format!(
            "a write to the disk of {member} has taken {sync_ms} ms, and an election waits for two \
             such writes"
        );
        let action = "Keep it running, and check its volume. Requests time out if a write takes \
                      over 3 s, unless you raise --election-timeout";
        return Some(problem("Slow disk", cause, action));
    }
    None
}

#[cfg(test)]
mod tests {
    use quorate_proto::inspect::DialFailure;

    use super::*;

    /// Voters by letter: Leader, Follower, Quarantined, Slow, Down, or Refusing its peers.
    fn voters(letters: &str) -> Vec<Member> {
        let member = |(id, letter)| {
            let is_reachable = !"DR".contains(letter);
            let status = MemberStatus {
                quarantine: if letter == 'Q' { "its log is damaged" } else { "" }.to_owned(),
                slow_sync_ms: if letter == 'S' { 2_000 } else { 500 },
                election_timeout_ms: 1_000,
                last_write: Some(LastWrite { cluster_id: 7, revision: id, ..LastWrite::default() }),
                ..MemberStatus::default()
            };
            let failure = DialFailure { cause: String::new(), is_alive: letter == 'R' };
            Member {
                id,
                name: format!("m{id}"),
                is_leader: letter == 'L',
                is_reachable,
                status: is_reachable.then_some(status),
                failure: (!is_reachable).then_some(failure),
                ..Member::default()
            }
        };
        (1..).zip(letters.chars()).map(member).collect()
    }

    /// DIAGNOSIS-1
    #[test]
    fn members_that_show_life_are_not_called_lost() {
        for (letters, advice, names) in [
            ("LSD", None, ""),
            ("LFR", Some(ALIVE), ""),
            ("FDD", Some(LOST), ""),
            ("FRD", Some(ALIVE), ""),
            ("SSF", Some(ELECTING), "Slow disk, Slow disk"),
            ("FQD", Some(DAMAGED), "Damaged member"),
        ] {
            let members = voters(letters);
            assert_eq!(quorum_advice(&members), advice, "{letters}");
            let found: Vec<_> = problems(&members).into_iter().map(|one| one.name).collect();
            assert_eq!(found.join(", "), names, "{letters}");
        }
    }

    #[test]
    fn another_cluster_is_reported_once_with_the_last_write_of_each_side() {
        let mut members = voters("LFD");
        for (member, (member_id, revision)) in members.iter_mut().zip([(3, 9), (0xa, 8)]) {
            let theirs = LastWrite {
                cluster_id: 7,
                member_id,
                revision,
                written_at: 1_000,
                is_stopped: false,
            };
            member.status.as_mut().unwrap().other_histories.push(theirs);
        }
        let causes: Vec<_> = problems(&members).into_iter().map(|one| one.cause).collect();
        let expected = "another cluster with the same ID is running on m3, member a. Its last \
            write is revision 9 at 1970-01-01T00:00:01.000Z; that of this cluster (7) is \
            revision 2";
        assert_eq!(causes, [expected]);
    }
}
