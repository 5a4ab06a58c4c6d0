//! Collects the reports of the members, and runs the checks on them.

use std::collections::BTreeMap;

use quorate_member::Health;
use quorate_proto::inspect::{Diagnosis, DialFailure, Finding, Member, MembersResponse, Severity};
use quorate_store::{Alarm, AlarmBy, MemberInfo, ReplicatedState, Role};

use crate::checks::{self, alarms, voters};
use crate::cluster::{Cluster, Names, StoreFacts, member_name};
use crate::finding::{Check, is_from};

/// One member's view of its cluster, while it collects the reports of the others.
///
/// It needs no quorum and writes nothing.
#[derive(Debug)]
pub struct Survey {
    /// All members. The caller sets `is_reachable`, `status`, `clock_ahead_ms` and `failure`.
    pub members: Vec<Member>,
    observer: u64,
    size: u32,
    alarms: BTreeMap<Alarm, AlarmBy>,
    store: StoreFacts,
}

impl Survey {
    /// Begins a survey at the member `observer`, with its state and the leader that it knows.
    pub fn begin(observer: u64, state: &ReplicatedState, leader: Option<u64>) -> Self {
        let member = |info: &MemberInfo| Member {
            id: info.id,
            name: info.name.clone(),
            peer_urls: info.peer_urls.clone(),
            client_urls: info.client_urls.clone(),
            is_learner: info.role != Role::Voter,
            is_replica: info.role == Role::Replica,
            is_leader: leader == Some(info.id),
            ..Member::default()
        };
        Self {
            members: state.members().values().map(member).collect(),
            observer,
            size: state.membership().cluster_size().map_or(0, |size| size.voters),
            alarms: state.store().alarms().clone(),
            store: StoreFacts::of(state.store()),
        }
    }

    /// Returns the report with its findings, and without a header. `health` is from the leader.
    pub fn finish(mut self, health: Option<&Health>, names: Names) -> MembersResponse {
        // Lag is relative to the most advanced member, which also works without a leader.
        let statuses = self.members.iter().flat_map(|member| &member.status);
        let committed = statuses.map(|status| status.raft_index).max().unwrap_or(0);
        for member in &mut self.members {
            let applied = member.status.as_ref().map(|status| status.raft_applied_index);
            member.entries_behind = applied.map_or(0, |applied| committed.saturating_sub(applied));
        }
        let mut report = MembersResponse {
            header: None,
            alarms: alarms::explain(&self.alarms, &self.members),
            members: self.members,
            size: self.size,
            diagnosis: None,
            health: health.map(voters::to_wire),
        };
        let observer = Some(self.observer);
        let store = Some(&self.store);
        let cluster = Cluster { report: &report, observer, store, names, skipped: &[] };
        report.diagnosis = Some(Diagnosis { findings: checks::run(&cluster) });
        report
    }
}

/// The findings in a report that a client has corrected, or has put together from what etcd
/// reports. A report without a header is the client's own view.
pub fn diagnose_without_state(report: &MembersResponse) -> Vec<Finding> {
    diagnose_skipping(report, &[])
}

fn diagnose_skipping(report: &MembersResponse, skipped: &[Check]) -> Vec<Finding> {
    let observer = report.header.map(|header| header.member_id);
    checks::run(&Cluster { report, observer, store: None, names: Names::Visible, skipped })
}

/// Removes the `findings` of the `skipped` checks, and adds the errors of other checks that the
/// member has omitted in their favour (DIAGNOSIS-5).
pub fn skip_checks(report: &MembersResponse, findings: &mut Vec<Finding>, skipped: &[Check]) {
    let count = findings.len();
    findings.retain(|finding| !is_from(skipped, finding));
    if findings.len() == count || report.members.is_empty() {
        return;
    }
    let mut errors = diagnose_skipping(report, skipped);
    errors.retain(|error| error.severity() != Severity::Warning);
    // A member of another version may have other words for the same error.
    errors.retain(|error| !findings.iter().any(|finding| has_same_subject(finding, error)));
    let first_warning = findings.iter().position(|finding| finding.severity() == Severity::Warning);
    let position = first_warning.unwrap_or(findings.len());
    findings.splice(position..position, errors);
}

fn has_same_subject(one: &Finding, other: &Finding) -> bool {
    one.check == other.check && one.member_id == other.member_id && one.severity == other.severity
}

/// Records that a member responds to a client. If the report has it as missing, this corrects the
/// `findings` about members, whose advice would treat it as stopped or lost.
pub fn note_running(report: &mut MembersResponse, findings: &mut Vec<Finding>, member_id: u64) {
    let observer_id = report.header.unwrap_or_default().member_id;
    let observer = report.members.iter().find(|member| member.id == observer_id);
    let observer = observer.map_or("the queried member".to_owned(), member_name);
    let Some(member) = report.members.iter_mut().find(|member| member.id == member_id) else {
        return;
    };
    if member.is_reachable || member.failure.as_ref().is_some_and(|failure| failure.is_alive) {
        return;
    }
    let mut cause = format!("this client can reach it, but {observer} cannot");
    cause.extend(member.failure.iter().map(|failure| format!(" ({})", failure.cause)));
    member.failure = Some(DialFailure { cause, is_alive: true, is_host_reachable: false });

    let is_about_members = |finding: &Finding| Check::Members.has_found(finding);
    let position = findings.iter().position(is_about_members).unwrap_or(findings.len());
    findings.retain(|finding| !is_about_members(finding));
    let corrected = diagnose_without_state(report).into_iter().filter(is_about_members);
    findings.splice(position..position, corrected);
}
