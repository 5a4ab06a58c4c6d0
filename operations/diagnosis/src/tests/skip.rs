//! Combines each fault that is an error with each other one, and skips each check (DIAGNOSIS-5).

use quorate_proto::inspect::Severity;

use super::*;
use crate::skip_checks;

fn is_error(finding: &Finding) -> bool {
    finding.severity() != Severity::Warning
}

/// Whether any other case can be added to this one.
fn can_combine((_, change): &Case) -> bool {
    let mut site = Site::healthy();
    change(&mut site);
    let MembersResponse { members, health, .. } = &site.report;
    let mut statuses = members.iter().map(|member| member.status.as_ref());
    let is_complete = statuses.all(|status| status.is_some_and(|status| status.backup.is_some()));
    members.len() == 3 && is_complete && health.is_some()
}

#[test]
fn diagnosis_5_skipping_a_check_hides_no_error_of_another_check() {
    let mut cases = [MEMBERS, RESOURCES, SETTINGS, BACKUPS].concat();
    cases.retain(can_combine);
    for (name, fault) in &cases {
        let Some(error) = findings_after(*fault, Names::Visible).into_iter().find(is_error) else {
            continue;
        };
        for (other_name, other_fault) in &cases {
            let mut site = Site::healthy();
            other_fault(&mut site);
            fault(&mut site);
            let findings = site.findings(Names::Visible);
            for check in Check::ALL {
                if check.has_found(&error) {
                    continue;
                }
                let mut shown = findings.clone();
                skip_checks(&site.report, &mut shown, &[check]);
                assert!(!shown.iter().any(|finding| check.has_found(finding)));
                assert!(shown.iter().any(is_error), "{name}, and {other_name}: --skip {check:?}");
            }
        }
    }
}

#[test]
fn a_stalled_voter_is_reported_once_without_the_check_of_its_disk() {
    let mut site = Site::healthy();
    site.stall("log");
    site.status(2).is_cut_off = true;
    site.fail(2, NotServing);
    let mut findings = site.findings(Names::Visible);
    skip_checks(&site.report, &mut findings, &[Check::DiskLatency]);
    let problems: Vec<_> = findings.iter().map(|finding| &finding.problem).collect();
    assert_eq!(problems, ["m2 is not keeping up with the leader, so writes to it fail"]);
}
