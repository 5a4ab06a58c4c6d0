//! The findings of the members, from the production [`Survey`].

use quorate_diagnosis::{Check, Names, Survey};
use quorate_member::Health;
use quorate_proto::inspect::{Finding, MembersResponse, Severity};

use super::Cluster;

impl Cluster {
    /// What a running member reports to an operator, if it reaches all members that are awake.
    pub(super) fn survey(&self, observer: u64, health: Option<&Health>) -> MembersResponse {
        let local = self.nodes[&observer].running();
        let mut survey =
            Survey::begin(observer, local.state_machine.state(), local.status().leader);
        for member in &mut survey.members {
            let node = self.nodes.get(&member.id).filter(|node| node.is_awake(self.now_ms));
            member.status = node.map(|node| node.report(self.now_ms));
            member.is_reachable = node.is_some();
        }
        survey.finish(health, Names::Visible)
    }

    /// The findings with the leader's last verdict, as in the metric.
    fn findings(&self, observer: u64) -> Vec<Finding> {
        let health = self.nodes[&observer].running().consensus().health();
        self.survey(observer, health).diagnosis.expect("a survey has one").findings
    }

    /// Checks that each member reports exactly these findings, each about a member.
    pub(super) fn assert_findings(&self, rule: &str, expected: &[(Check, u64)]) {
        let expected: Vec<_> = expected.iter().map(|(check, id)| (check.name(), *id)).collect();
        for observer in self.awake() {
            let findings = self.findings(observer);
            let subjects = findings.iter().map(|finding| (&finding.check[..], finding.member_id));
            assert!(subjects.eq(expected.clone()), "{rule}: {observer} reports {findings:?}");
        }
    }

    /// DIAGNOSIS-2, for a cluster at rest. Its clients may have left alarms, learners, or an even
    /// number of voters.
    pub(super) fn assert_no_false_alarm(&self, observer: u64) {
        let is_false_alarm = |finding: &Finding| {
            let is_error = finding.severity() != Severity::Warning;
            Check::BackgroundWork.has_found(finding)
                || is_error && !Check::Alarms.has_found(finding)
        };
        let findings = self.findings(observer);
        assert!(!findings.iter().any(is_false_alarm), "DIAGNOSIS-2: {findings:?}");
    }
}
