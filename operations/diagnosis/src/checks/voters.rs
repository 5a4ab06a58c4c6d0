//! The leader's verdict on the voters, where no other check has found the cause.
//!
//! DIAGNOSIS-4: a report without an error has the leader's verdict, in which all voters work.

use quorate_member::{Health, VoterFault};
use quorate_proto::inspect::{self, Finding, MembersResponse, Severity, VoterFaultKind};

use crate::cluster::Cluster;
use crate::finding::{Check, is_from};

const VOTER_ADVICE: &str = "do not stop any other member. If this does not end by itself, read \
    this member's log, and check its disk and its network, including the MTU";
const PATH_ADVICE: &str = "keep all members running. Check the network between these two: firewalls \
    and proxies in both directions, and the MTU. Their logs show if they refuse each other. If \
    the link is just slow, raise --election-timeout";
const NO_VERDICT_ADVICE: &str = "do not stop any member. Try again, and ask another member. If the \
    others have an answer, check the network between this member and the leader";

/// `explained` are the findings of the other checks.
pub(super) fn check(cluster: &Cluster<'_>, explained: &[Finding]) -> Vec<Finding> {
    let errors = explained.iter().filter(|finding| finding.severity() != Severity::Warning);
    let errors: Vec<_> = errors.filter(|error| !is_from(cluster.skipped, error)).collect();
    let Some(health) = &cluster.report.health else {
        // Without an observer, the report is not from a member of Quorate.
        if cluster.observer.is_none() || errors.iter().any(|one| Check::Members.has_found(one)) {
            return Vec::new();
        }
        return vec![no_verdict(cluster)];
    };
    let mut findings = Vec::new();
    for fault in &health.faults {
        let is_explained = errors.iter().any(|error| error.member_id == fault.member_id);
        if !is_explained || fault.kind() == VoterFaultKind::Disconnected {
            findings.push(describe_fault(cluster, fault));
        }
    }
    findings
}

fn no_verdict(cluster: &Cluster<'_>) -> Finding {
    let name = cluster.observer_name();
    if cluster.members().any(|member| member.is_leader && Some(member.id) == cluster.observer) {
        let problem =
            format!("the leader, {name}, has not finished its check of the voters in time");
        let action = "do not stop any member. Try again in two election timeouts";
        return Check::Members.finding(Severity::Error, problem, action);
    }
    let problem = format!(
        "{name} has no answer from the leader about the voters, so this is only its own view"
    );
    Check::Members.finding(Severity::Error, problem, NO_VERDICT_ADVICE)
}

fn describe_fault(cluster: &Cluster<'_>, fault: &inspect::VoterFault) -> Finding {
    let member_id = fault.member_id;
    let name = cluster.name(member_id);
    let problem = match fault.kind() {
        VoterFaultKind::Silent => format!("{name} is not answering the leader"),
        VoterFaultKind::Behind => format!("{name} is not acknowledging the leader's log entries"),
        VoterFaultKind::NotServing => {
            format!("{name} is stalled, quarantined or stopping, or cannot write to its disk")
        }
        VoterFaultKind::Disconnected => {
            let peer = cluster.name(fault.peer_id);
            let problem = format!("{name} and {peer} cannot exchange large messages");
            return Check::Members.finding(Severity::Error, problem, PATH_ADVICE);
        }
    };
    Finding { member_id, ..Check::Members.finding(Severity::Error, problem, VOTER_ADVICE) }
}

/// Such as "tolerates 1 member failure"; `None` without the leader's verdict.
pub fn describe_tolerance(report: &MembersResponse) -> Option<String> {
    Some(match report.health.as_ref()?.tolerated_failures {
        0 => "tolerates no member failure".to_owned(),
        1 => "tolerates 1 member failure".to_owned(),
        count => format!("tolerates {count} member failures"),
    })
}

pub(crate) fn to_wire(health: &Health) -> inspect::Health {
    let faults = health.faults.iter().map(|fault| {
        let (kind, member_id, peer_id) = match *fault {
            VoterFault::Silent(member) => (VoterFaultKind::Silent, member, 0),
            VoterFault::Behind(member) => (VoterFaultKind::Behind, member, 0),
            VoterFault::NotServing(member) => (VoterFaultKind::NotServing, member, 0),
            VoterFault::Disconnected(member, peer) => (VoterFaultKind::Disconnected, member, peer),
        };
        inspect::VoterFault { member_id, kind: kind.into(), peer_id }
    });
    inspect::Health { tolerated_failures: health.tolerated_failures, faults: faults.collect() }
}
