//! Audit logs that lack the lines of acknowledged writes.

use quorate_proto::inspect::{AuditLogStatus, Finding};

use crate::cluster::Cluster;
use crate::finding::Check;

pub(super) fn check(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (member, status) in cluster.statuses() {
        if let Some(log) = &status.audit_log
            && let Some(finding) = explain(&cluster.name(member.id), log)
        {
            findings.push(Finding { member_id: member.id, ..finding });
        }
    }
    findings
}

fn explain(name: &str, log: &AuditLogStatus) -> Option<Finding> {
    if log.is_blocked {
        let problem =
            format!("the audit log of {name} is blocked, so writes are acknowledged without lines");
        let action = "check the disk of its --audit-log, or the program that reads the pipe. A \
                      restart would lose the buffered lines";
        return Some(Check::AuditLog.warning(problem, action));
    }
    if !log.error.is_empty() {
        let problem = format!("{name} cannot write its audit log, and drops lines: {}", log.error);
        let action = "check the free space and the permissions of its --audit-log directory. \
                      Logging resumes without a restart";
        return Some(Check::AuditLog.warning(problem, action));
    }
    (log.lost_lines > 0).then(|| {
        let problem = format!(
            "{name} has lost {} lines of its audit log, most recently within the last day",
            log.lost_lines
        );
        let action = "search the audit log for lost_lines to find the period. \
                      `quoratectl changes` shows what was written then, but not by whom";
        Check::AuditLog.warning(problem, action)
    })
}
