//! The checks, by subject.

pub(crate) mod alarms;
mod audit_log;
mod backups;
mod exposure;
pub(crate) mod member;
mod membership;
mod migration;
mod namesakes;
pub(crate) mod settings;
pub(crate) mod timelines;
pub(crate) mod voters;
pub(crate) mod work;

use std::cmp::Reverse;

use quorate_proto::inspect::Finding;

use crate::cluster::Cluster;
use crate::finding::is_from;

/// Runs all checks. Another timeline comes first, because other advice may be wrong until the
/// operator has chosen one. The others follow by severity.
pub(crate) fn run(cluster: &Cluster<'_>) -> Vec<Finding> {
    let mut findings = timelines::check(cluster);
    let conflicts = findings.len();
    findings.extend(membership::check(cluster, conflicts > 0));
    findings.extend(alarms::check(cluster));
    findings.extend(migration::check(cluster));
    findings.extend(member::check(cluster));
    findings.extend(audit_log::check(cluster));
    findings.extend(backups::check(cluster));
    findings.extend(settings::check(cluster));
    findings.extend(exposure::check(cluster));
    let unexplained = voters::check(cluster, &findings);
    findings.extend(unexplained);
    // A namesake does not explain why a voter fails.
    findings.extend(namesakes::check(cluster));
    findings[conflicts..].sort_by_key(|finding| Reverse(finding.severity));
    findings.retain(|finding| !is_from(cluster.skipped, finding));
    findings
}
