//! Prints the findings of the members, and adds what only a client can see.

mod foreign;
mod moved;

use std::time::SystemTime;

use clap::builder::PossibleValuesParser;
use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Reason};
use quorate_diagnosis::{
    Check, certificate_expiry, describe_tolerance, is_local_only, member_name, skip_checks,
};
use quorate_proto::inspect::{Certificate, Finding, Member, MembersResponse};
use quorate_proto::time::unix_ms;
use serde_json::json;

use super::report::{Report, describe, explain_login};
use crate::context::Context;
use crate::print::{Format, Printer};

/// The checks that need members that report their own findings.
const NEEDS_QUORATE: [Check; 11] = [
    Check::Clocks,
    Check::Certificates,
    Check::DiskLatency,
    Check::FreeDiskSpace,
    Check::Memory,
    Check::Quota,
    Check::Quarantine,
    Check::Backups,
    Check::BackgroundWork,
    Check::Migration,
    Check::Security,
];

const OTHER_SERVER: &str = "the server is running etcd";

/// Diagnose problems and suggest fixes.
///
/// Checks members, disks, clocks, certificates, quota, alarms, backups, security and configuration.
/// Exits with 1 if there are problems. Also works on etcd clusters, with fewer checks.
#[derive(clap::Args)]
pub(crate) struct Doctor {
    /// Checks to skip, such as `backups`.
    ///
    /// Each reported problem starts with the name of its check. The other checks still report
    /// its consequences, such as a voter that does not work.
    #[arg(long, value_name = "CHECK", value_delimiter = ',', value_parser = check_names())]
    #[arg(hide_possible_values = true, ignore_case = true)]
    skip: Vec<String>,
}

fn check_names() -> PossibleValuesParser {
    PossibleValuesParser::new(Check::ALL.map(Check::name))
}

/// The result of all checks.
struct Examination {
    findings: Vec<Finding>,
    notes: Vec<String>,
    /// The members' report; empty for etcd.
    cluster: MembersResponse,
    /// Why the checks in [`NEEDS_QUORATE`] were not possible.
    skip_reason: Option<&'static str>,
}

impl Doctor {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let mut examination = examine(client).await?;
        examination.findings.extend(client_certificates(client));
        let mut skipped = Check::ALL.to_vec();
        skipped
            .retain(|check| self.skip.iter().any(|name| name.eq_ignore_ascii_case(check.name())));
        skip_checks(&examination.cluster, &mut examination.findings, &skipped);
        examination.print(*print)?;
        if examination.findings.is_empty() { Ok(()) } else { Err(Failure::exit(1)) }
    }
}

async fn examine(client: &Client) -> Result<Examination, Failure> {
    match Report::fetch(client).await {
        Ok(report) => Ok(examine_report(report).await),
        Err(error) if error.reason() == Some(Reason::UnknownMethod) => {
            let findings = foreign::diagnose(client).await?;
            Ok(Examination {
                findings,
                notes: Vec::new(),
                cluster: MembersResponse::default(),
                skip_reason: Some(OTHER_SERVER),
            })
        }
        Err(error) => Err(explain_login(client, error.into()).await),
    }
}

async fn examine_report(mut report: Report) -> Examination {
    let mut members = report.cluster.members.clone();
    members.retain(|member| !member.client_urls.is_empty());
    members.retain(|member| !member.is_reachable || !is_local_only(&report.cluster, member));
    let probes = join_all(members.iter().map(|member| report.probe(member))).await;
    for (member, probe) in members.iter().zip(probes) {
        match probe {
            Ok(()) => report.note_running(member.id),
            Err(failure) if member.is_reachable => {
                report.findings.push(unreachable_from_here(member, &failure.text));
            }
            Err(_) => {}
        }
    }
    let notes = moved::describe(&moved::check(&report).await);
    Examination { findings: report.findings, notes, cluster: report.cluster, skip_reason: None }
}

/// The finding for a member that responds only to its peers.
fn unreachable_from_here(member: &Member, cause: &str) -> Finding {
    let name = member_name(member);
    let urls = member.client_urls.join(", ");
    let problem = format!("{name} is running but unreachable from here at {urls}: {cause}");
    let action = "unless you are using port forwarding or a proxy, check its certificate, and set \
                  its --advertise-client-urls to an address that clients can reach";
    Finding { member_id: member.id, ..Check::Configuration.warning(problem, action) }
}

/// Checks the certificates that this program uses: members need not know their clients' authority.
fn client_certificates(client: &Client) -> impl Iterator<Item = Finding> {
    let now_s = (unix_ms(SystemTime::now()) / 1_000).cast_signed();
    client.certificates().into_iter().filter_map(move |file| {
        let certificate = Certificate {
            flag: file.flag,
            file: file.path.display().to_string(),
            expires_at_s: file.expires_at_s,
            days_left: (file.expires_at_s - now_s).div_euclid(24 * 60 * 60),
        };
        certificate_expiry("this client", &certificate)
    })
}

impl Examination {
    fn print(&self, print: Printer) -> Result<(), Failure> {
        match print.format {
            Format::Json => print.line(self.json()),
            Format::Simple => print.lines(self.lines()),
            Format::Fields | Format::Table | Format::Protobuf => Err(print.unsupported()),
        }
    }

    fn json(&self) -> serde_json::Value {
        let problems = self.findings.iter().map(|Finding { check, problem, action, .. }| {
            json!({"check": check, "problem": problem, "action": action})
        });
        let problems: Vec<_> = problems.collect();
        let skipped = self.skip_reason.iter().flat_map(|_| NEEDS_QUORATE.map(Check::name));
        let skipped: Vec<_> = skipped.collect();
        let mut report =
            json!({"problems": problems, "skipped": skipped, "skipped_because": self.skip_reason});
        if let Some(health) = &self.cluster.health {
            report["tolerated_failures"] = health.tolerated_failures.into();
        }
        if !self.notes.is_empty() {
            report["notes"] = self.notes.clone().into();
        }
        report
    }

    fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.findings.iter().flat_map(describe).collect();
        lines.extend(self.notes.iter().map(|note| format!("note: {note}")));
        if let Some(reason) = &self.skip_reason {
            let checks = NEEDS_QUORATE.map(Check::name).join(", ");
            lines.push(format!("not checked: {checks} ({reason})"));
        }
        lines.extend(describe_tolerance(&self.cluster));
        lines.push(match self.findings.len() {
            0 => "no problems found".to_owned(),
            1 => "1 problem found".to_owned(),
            count => format!("{count} problems found"),
        });
        lines
    }
}
