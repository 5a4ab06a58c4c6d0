//! The alarms, with their causes.

use std::collections::BTreeMap;

use quorate_proto::inspect::{Alarm, Finding, Member, MemberStatus, Severity};
use quorate_proto::size::size;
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
        let old_files = status.and_then(advise_on_old_files);
        let (name, (cause, action)) = match alarm.kind {
            AlarmKind::NoSpace => ("NOSPACE", no_space(*by, status, old_files.as_deref())),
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
    "compare the members with `quoratectl endpoint hashkv --cluster`, and keep all their files. \
     Then follow \"The members have different data\" in the guide",
);

const CORRUPT_BY_CLIENT: (&str, &str) = (
    "a client raised this alarm, so all writes are rejected",
    "find out why, and compare the members with `quoratectl endpoint hashkv --cluster`. If they \
     agree, run `quoratectl alarm disarm` to allow writes again",
);

pub(super) const FREE_INODES: &str = "delete unneeded files of other programs on the data volume \
    (`df -i` shows its inodes), or expand it; the member then recovers automatically";

/// The advice for a full disk, if the files of earlier members take a notable part of it.
pub(super) fn advise_on_old_files(status: &MemberStatus) -> Option<String> {
    let bytes: u64 = status.moved_directories.iter().map(|directory| directory.bytes).sum();
    (bytes > status.db_size / 10).then(|| {
        format!(
            "the folders removed-* in its data directory take {}. Delete those that `quoratectl \
             doctor` calls safe, move the others to another disk, or expand this one",
            size(bytes)
        )
    })
}

/// `old_files` is from [`advise_on_old_files`].
fn no_space<'a>(
    by: AlarmBy,
    status: Option<&MemberStatus>,
    old_files: Option<&'a str>,
) -> (&'static str, &'a str) {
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
            old_files.unwrap_or(
                "delete keys (`quoratectl du` shows what is using space), free up other space on \
                 the data disk, or expand the disk; the alarm then clears automatically",
            ),
        ),
        (AlarmBy::Member, Some(status)) if status.is_memory_short => (
            "keys, leases and users exceed the member's memory, so writes that need space \
             are rejected",
            "delete keys (`quoratectl du` shows usage by prefix) or unused leases, users and \
             roles, or restart the member with more memory or a higher --memory-limit-bytes; the \
             alarm then clears automatically",
        ),
        (AlarmBy::Member, _) => (
            "the database has reached the quota, so writes that need space are rejected",
            "delete keys (`quoratectl du` shows what is using space), or restart the \
             members with a higher --quota-backend-bytes; the alarm then clears automatically",
        ),
    }
}
