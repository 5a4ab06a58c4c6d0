//! The state of all members, their alarms, and the cluster's size.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use quorate_member::join::MAX_CLUSTER_SIZE;
use quorate_node::diagnosis;
use quorate_proto::inspect::{
    Alarm, Member, MemberStatus, MembersResponse, ResizeRequest, ResizeResponse,
};
use quorate_store::{AlarmBy, AlarmKind, MemberChange, Requester, Role};
use tonic::Status;

use crate::handlers::InspectApi;

impl InspectApi<'_> {
    /// Answers `Members`. A member that does not respond is reported as unreachable after a second.
    pub(crate) async fn members(&self) -> MembersResponse {
        let leader = self.api.node.cluster().status().leader;
        // This is a local read on purpose: operators need it most when there is no quorum.
        let local_view = self.api.node.view_cluster(|state| {
            let registered: Vec<_> = state.members().values().cloned().collect();
            let size = state.membership().cluster_size();
            let alarms = state.store().alarms().clone();
            (registered, alarms, size.map_or(0, |size| size.voters))
        });
        let (registered, alarms, size) = local_view.await;
        let inspector = self.api.node.inspector();
        let reports =
            join_all(registered.iter().map(|member| inspector.status_of(member.id))).await;
        let statuses = reports.iter().flatten().flat_map(|report| &report.status);
        // Lag is relative to the most advanced member, which also works without a leader.
        let committed = statuses.map(|status| status.raft_index).max().unwrap_or(0);
        let members = registered.into_iter().zip(reports).map(|(member, report)| {
            let is_reachable = report.is_some();
            let clock_ahead_ms = report.as_ref().map_or(0, |report| report.clock_ahead_ms);
            let status = report.and_then(|report| report.status);
            let applied = status.as_ref().map(|status| status.raft_applied_index);
            Member {
                id: member.id,
                name: member.name,
                peer_urls: member.peer_urls,
                client_urls: member.client_urls,
                is_learner: member.role != Role::Voter,
                is_replica: member.role == Role::Replica,
                is_leader: leader == Some(member.id),
                is_reachable,
                entries_behind: applied.map_or(0, |applied| committed.saturating_sub(applied)),
                status,
                clock_ahead_ms,
                failure: if is_reachable { None } else { inspector.dial_failure(member.id) },
            }
        });
        let members: Vec<_> = members.collect();
        let problems = diagnosis::problems(&members);
        let advice = match diagnosis::quorum_advice(&members) {
            Some(advice) => advice.to_owned(),
            // Further servers should not join before the operator has chosen a history.
            None if problems.iter().any(|problem| problem.is_conflict) => String::new(),
            None => size_advice(size, &members),
        };
        MembersResponse {
            header: self.api.latest_header(),
            alarms: self::alarms(&alarms, &members),
            advice,
            problems,
            size,
            members,
        }
    }

    pub(crate) async fn resize(
        &self,
        requester: &Requester,
        ResizeRequest { size }: ResizeRequest,
    ) -> Result<ResizeResponse, Status> {
        if !(1..=MAX_CLUSTER_SIZE).contains(&size) {
            let reason =
                format!("invalid cluster size {size}: must be from 1 to {MAX_CLUSTER_SIZE}");
            return Err(Status::invalid_argument(reason));
        }
        // Such a member exits when it is removed, and no empty server finds it.
        if self.api.node.config().join_urls.is_empty() {
            let reason = "this member was started without --join: start all members with --join, \
                or use `member add` and `member remove`";
            return Err(Status::failed_precondition(reason));
        }
        self.api.change_members(requester, 0, MemberChange::Resize { voters: size }).await?;
        Ok(ResizeResponse { header: Some(self.api.header(self.api.revision())) })
    }
}

/// Advice for a cluster that has a quorum. Empty if it has no configured size (`size` is 0).
fn size_advice(size: u32, members: &[Member]) -> String {
    let voters = members.iter().filter(|member| !member.is_learner);
    let count = voters.clone().count();
    let reachable = voters.filter(|voter| voter.is_reachable).count();
    // The arms are ordered by urgency, and only the first problem is reported.
    match size as usize {
        0 => String::new(),
        size if count < size => format!(
            "Start empty servers with --join, or run `quoratectl cluster resize {count}`. If a \
             server is waiting to join, its log and /readyz show why."
        ),
        size if count > size => "The members whose names sort last will be removed as soon as \
            the remaining members have a quorum."
            .to_owned(),
        _ if reachable < count => "Start the missing members. If one is already running, read its \
            log first: it may belong to another cluster and have newer writes. To replace a member \
            that lost its data, start an empty server with the same name."
            .to_owned(),
        _ => match duplicate_name(members) {
            Some(name) => format!(
                "Two members are named {name}, so an empty server cannot tell which one to \
                 replace. Restart one of them with a different --name."
            ),
            None => voting_replica_advice(size, members),
        },
    }
}

/// After a recovery, a replica can occupy the voter slot that another server waits for. Empty if no
/// replica votes.
fn voting_replica_advice(size: u32, members: &[Member]) -> String {
    let replica = members.iter().find(|member| {
        let status = member.status.as_ref();
        !member.is_learner && status.is_some_and(|status| status.has_replica_flag)
    });
    let Some(Member { name, id, .. }) = replica else {
        return String::new();
    };
    let mut commands = format!("`quoratectl member remove {id:x}`");
    // The last voter cannot be removed.
    if size == 1 {
        commands =
            format!("`quoratectl cluster resize 2`, {commands} and `quoratectl cluster resize 1`");
    }
    format!(
        "{name} was started with --replica but occupies a voter slot. Run {commands}: the member \
         will rejoin as a replica, and a waiting server will take the slot."
    )
}

fn duplicate_name(members: &[Member]) -> Option<&String> {
    let mut seen = BTreeSet::new();
    let mut names = members.iter().map(|member| &member.name);
    names.find(|name| !name.is_empty() && !seen.insert(*name))
}

fn alarms(raised: &BTreeMap<quorate_store::Alarm, AlarmBy>, members: &[Member]) -> Vec<Alarm> {
    let alarms = raised.iter().map(|(alarm, by)| {
        let member = members.iter().find(|member| member.id == alarm.member);
        let status = member.and_then(|member| member.status.as_ref());
        let (name, (cause, action)) = match alarm.kind {
            AlarmKind::NoSpace => ("NOSPACE", no_space(*by, status)),
            AlarmKind::Corrupt => ("CORRUPT", CORRUPT),
        };
        Alarm {
            member_id: alarm.member,
            name: name.to_owned(),
            cause: cause.to_owned(),
            action: action.to_owned(),
        }
    });
    alarms.collect()
}

/// Cause and remedy of the alarm CORRUPT.
const CORRUPT: (&str, &str) = (
    "the members have different data and no majority agrees, so all writes are rejected",
    "compare the members with `quoratectl endpoint hashkv --cluster`; choose the member to keep, \
     and `quoratectl member remove` the others. On these, run `quorate util move-aside \
     --data-dir=DIR`, which keeps their files, and add them again; then run `quoratectl alarm \
     disarm`",
);

fn no_space(by: AlarmBy, status: Option<&MemberStatus>) -> (&'static str, &'static str) {
    // The alarm does not record which resource ran out, but the member's status does.
    match (by, status) {
        (AlarmBy::Client, _) => (
            "a client raised this alarm, so writes that need space are rejected",
            "run `quoratectl alarm disarm` to allow writes again",
        ),
        (AlarmBy::Member, Some(status)) if status.is_disk_short => (
            "the disk is full, so writes that need space are rejected",
            "delete keys and compact (`quoratectl du` shows what is using space), free up other \
             space on the data disk, or expand the disk; the alarm then clears automatically",
        ),
        (AlarmBy::Member, Some(status)) if status.is_memory_short => (
            "the keys do not fit in the member's memory, so writes that need space are rejected",
            "delete keys (`quoratectl du` shows usage by prefix), or restart the member with \
             more memory or a higher --memory-limit-bytes; the alarm then clears automatically",
        ),
        (AlarmBy::Member, _) => (
            "the database has reached the quota, so writes that need space are rejected",
            "delete keys and compact (`quoratectl du` shows what is using space), or restart the \
             members with a higher --quota-backend-bytes; the alarm then clears automatically",
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alarm_names_its_cause() {
        let alarm = |member, kind| quorate_store::Alarm { member, kind };
        let member = |id, is_disk_short| Member {
            id,
            status: Some(MemberStatus {
                is_disk_short,
                is_memory_short: id == 4,
                ..MemberStatus::default()
            }),
            ..Member::default()
        };
        let raised = BTreeMap::from([
            (alarm(0, AlarmKind::Corrupt), AlarmBy::Member),
            (alarm(1, AlarmKind::NoSpace), AlarmBy::Member),
            (alarm(2, AlarmKind::NoSpace), AlarmBy::Member),
            (alarm(3, AlarmKind::NoSpace), AlarmBy::Client),
            (alarm(4, AlarmKind::NoSpace), AlarmBy::Member),
        ]);
        let alarms = alarms(&raised, &[member(1, true), member(2, false), member(4, false)]);
        let causes = ["different data", "disk is full", "quota", "a client", "memory"];
        assert_eq!(alarms.len(), causes.len());
        for (alarm, cause) in alarms.iter().zip(causes) {
            assert!(alarm.cause.contains(cause), "{alarm:?}");
            assert!(!alarm.action.is_empty());
        }
    }
}
