//! The alarms, with their causes.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Alarm, Finding, Member, MemberStatus, Severity};
use quorate_store::{AlarmBy, AlarmKind};

use crate::cluster::Cluster;
use crate::finding::Check;

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let findings = cluster.report.alarms.iter().map(|alarm| {
        let member_id = alarm.member_id;
        let subject = match member_id {
            0 => format!("{} alarm", alarm.name),
            id => format!("{} alarm on {}", alarm.name, cluster.name(id)),
        };
        let problem = format!("{subject}: {}", alarm.cause);
        Finding { member_id, ..Check::Alarms.finding(Severity::Outage, problem, &alarm.action) }
    });
    findings.collect()
}

/// Adds to each alarm its cause, and what to do.
pub(crate) fn explain(
    raised: &BTreeMap<quorate_store::Alarm, AlarmBy>,
    members: &[Member],
) -> Vec<Alarm> {
    let alarms = raised.iter().map(|(alarm, by)| {
        let member = members.iter().find(|member| member.id == alarm.member);
        let status = member.and_then(|member| member.status.as_ref());
        let (name, (cause, action)) = match alarm.kind {
            AlarmKind::NoSpace => ("NOSPACE", no_space(*by, status)),
            AlarmKind::Corrupt if *by == AlarmBy::Client => ("CORRUPT", CORRUPT_BY_CLIENT),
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

const CORRUPT_BY_CLIENT: (&str, &str) = (
    "a client raised this alarm, so all writes are rejected",
    "find out why, and compare the members with `quoratectl endpoint hashkv --cluster`. If they \
     agree, run `quoratectl alarm disarm` to allow writes again",
);

pub(super) const FREE_INODES: &str = "delete unneeded files of other programs on the data volume \
    (`df -i` shows its inodes), or expand it; the member then recovers automatically";

fn no_space(by: AlarmBy, status: Option<&MemberStatus>) -> (&'static str, &'static str) {
    // The alarm does not record which resource ran out, but the member's status does.
    match (by, status) {
        (AlarmBy::Client, _) => (
            "a client raised this alarm, so writes that need space are rejected",
            "run `quoratectl alarm disarm` to allow writes again",
        ),
        (AlarmBy::Member, Some(status)) if status.is_disk_short && status.is_out_of_inodes => (
            "the file system has no free inodes, so writes that need space are rejected",
            FREE_INODES,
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
            (alarm(5, AlarmKind::Corrupt), AlarmBy::Client),
        ]);
        let alarms = explain(&raised, &[member(1, true), member(2, false), member(4, false)]);
        let causes = ["different data", "disk is full", "quota", "a client", "memory", "a client"];
        assert_eq!(alarms.len(), causes.len());
        for (alarm, cause) in alarms.iter().zip(causes) {
            assert!(alarm.cause.contains(cause), "{alarm:?}");
            assert!(!alarm.action.is_empty());
        }
    }
}
