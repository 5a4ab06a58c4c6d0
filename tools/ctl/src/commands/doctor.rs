//! Collects the state of all members; [`checks`] finds what is wrong.

pub(super) mod checks;
mod migration;

use std::time::SystemTime;

use futures_util::future::join_all;
use quorate_client::cli::failure::Failure;
use quorate_client::{Client, Reason, Settings};
use quorate_proto::etcdserverpb::{
    AuthRoleGetRequest, AuthStatusRequest, RangeRequest, ResponseHeader, StatusRequest,
};
use quorate_proto::inspect::{Certificate, MembersRequest};
use quorate_proto::time::unix_ms;
use serde_json::json;

use super::cluster::diagnosis::{explain_login, split_endpoints, without_login};
use super::{alarm, member::members};
use crate::context::{Context, member_client};
use crate::metrics::Metrics;
use crate::print::{Format, Printer};
use checks::{Cluster, Finding, Member, NEEDS_QUORATE, finding};

/// Diagnose problems and suggest fixes.
///
/// Checks members, disks, clocks, certificates, quota, alarms, backups, security and configuration.
/// Exits with 1 if there are problems. Also works on etcd clusters, with fewer checks.
#[derive(clap::Args)]
pub(crate) struct Doctor {
    /// Checks to skip, such as `backups`.
    ///
    /// Each reported problem starts with the name of its check.
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    skip: Vec<String>,
}

impl Doctor {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let (cluster, skipped) = collect(client).await?;
        let mut findings = cluster.check();
        if skipped.is_some()
            && let Some(text) = without_login(client).await
        {
            let (problem, action) = text.rsplit_once('\n').unwrap_or(("there is no leader", &text));
            findings.push(finding("members", problem.replace('\n', "\n    "), action));
        }
        findings.extend(migration::check(client).await);
        findings.extend(client_certificates(client));
        findings.retain(|finding| !self.skip.iter().any(|check| check == finding.check));
        let notes: Vec<_> = cluster.moved_directories().collect();
        show(*print, &findings, &notes, skipped.as_deref())?;
        findings.is_empty().then_some(()).ok_or(Failure::exit(1))
    }
}

/// Also returns why the checks that need Quorate are not possible.
pub(super) async fn collect(client: &Client) -> Result<(Cluster, Option<String>), Failure> {
    // Not linearizable, because there may be no leader.
    let known = match members(client, true).await {
        Ok(known) => known,
        Err(failure) => return Err(explain_login(client, failure).await),
    };
    let cluster_id = known.header.map_or(0, |header| header.cluster_id);
    let (endpoints, split) = tokio::join!(identify_endpoints(client), split_endpoints(client));
    let members = known.members.into_iter();
    let members = members.map(|member| query_member(client, member, cluster_id, &endpoints));
    let members = join_all(members).await;
    let (inspected, skipped) = match client.read(MembersRequest {}).await {
        Ok(response) => (response, None),
        Err(error) if error.reason() == Some(Reason::UnknownMethod) => (
            Default::default(),
            Some("the server is running etcd or an older version of Quorate".to_owned()),
        ),
        Err(error) => (Default::default(), Some(Failure::from(error).text)),
    };
    let alarms = match &skipped {
        Some(_) => alarm::list(client).await.map(|response| response.alarms),
        // `inspected` has them, with their causes.
        None => Ok(Vec::new()),
    };
    let endpoints = endpoints.into_iter().map(|(endpoint, header)| (endpoint, header.cluster_id));
    let has_users = has_users(client).await;
    let has_guests = skipped.is_none() && has_users == Some(true) && has_guests(client).await;
    let cluster = Cluster {
        endpoints: endpoints.collect(),
        split,
        members,
        inspected,
        alarms,
        has_users,
        has_guests,
    };
    Ok((cluster, skipped))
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
        checks::expiry("this client", &certificate)
    })
}

/// Whether authentication is enabled; `None` if that is unknown.
async fn has_users(client: &Client) -> Option<bool> {
    if let Ok(status) = client.read(AuthStatusRequest {}).await {
        return Some(status.enabled);
    }
    // That call needs a leader, the role root, and etcd 3.5. So try a read without a login.
    let anonymous = Client::new(Settings { user: String::new(), ..client.settings().clone() });
    let request = RangeRequest { serializable: true, ..RangeRequest::of("\0") };
    match anonymous.ok()?.read(request).await {
        // A certificate may have been the login.
        Ok(_) => client.settings().cert.is_none().then_some(false),
        Err(error) => matches!(error.reason(), Some(Reason::NoUser | Reason::PermissionDenied))
            .then_some(true),
    }
}

/// Whether v2 clients without a login may read arbitrary keys, as after `PUT /v2/auth/enable`.
async fn has_guests(client: &Client) -> bool {
    // Without this role, the request below would only be logged as a refusal.
    if client.read(AuthRoleGetRequest { role: "guest".to_owned() }).await.is_err() {
        return false;
    }
    // Requests by HTTP have no password, but a certificate could be a login.
    let settings = Settings { cert: None, key: None, ..client.settings().clone() };
    for endpoint in &settings.endpoints {
        if let Ok(anonymous) = member_client(&settings, std::slice::from_ref(endpoint))
            && let Ok(body) = anonymous.http_get("/v2/keys/_doctor").await
        {
            // "Key not found" is only sent to those who may read the key.
            return body.contains(r#""errorCode":100"#);
        }
    }
    false
}

/// The endpoints that respond, with the ids of their members and clusters.
async fn identify_endpoints(client: &Client) -> Vec<(String, ResponseHeader)> {
    let headers = client.settings().endpoints.iter().map(async |endpoint| {
        let client = member_client(client.settings(), std::slice::from_ref(endpoint)).ok()?;
        let status = client.read(StatusRequest {}).await.ok()?;
        Some((endpoint.clone(), status.header?))
    });
    join_all(headers).await.into_iter().flatten().collect()
}

/// Reads a member's status and metrics at its advertised URLs, or else at one of `endpoints`.
async fn query_member(
    client: &Client,
    member: quorate_proto::etcdserverpb::Member,
    cluster_id: u64,
    endpoints: &[(String, ResponseHeader)],
) -> Member {
    let is_expected_member =
        |header: &ResponseHeader| (header.member_id, header.cluster_id) == (member.id, cluster_id);
    let query = async |urls: &[String]| {
        if urls.is_empty() {
            return Err(Failure::error("it has no client URL"));
        }
        let client = member_client(client.settings(), urls)?;
        let status = client.read(StatusRequest {}).await?;
        if !status.header.as_ref().is_some_and(is_expected_member) {
            return Err(Failure::error("a different server is listening at its URL"));
        }
        let metrics = client.http_get("/metrics").await.unwrap_or_default();
        Ok((status, Metrics::parse(&metrics)))
    };
    let mut result = query(&member.client_ur_ls).await;
    let mut url_error = None;
    if let Err(failure) = &result
        && let Some((endpoint, _)) = endpoints.iter().find(|(_, header)| is_expected_member(header))
        && let Ok(report) = query(std::slice::from_ref(endpoint)).await
    {
        url_error = Some(failure.text.clone());
        result = Ok(report);
    }
    let (status, metrics) = match result {
        Ok((status, metrics)) => (Ok(status), metrics),
        Err(failure) => (Err(failure.text), Metrics::default()),
    };
    Member { member, status, metrics, url_error }
}

fn show(
    print: Printer,
    findings: &[Finding],
    notes: &[String],
    skipped: Option<&str>,
) -> Result<(), Failure> {
    match print.format {
        Format::Json => {
            let problems = findings.iter().map(|finding| {
                let check = finding.check;
                let problem = &finding.problem;
                let action = &finding.action;
                json!({"check": check, "problem": problem, "action": action})
            });
            let problems: Vec<_> = problems.collect();
            let checks = if skipped.is_some() { NEEDS_QUORATE } else { &[] };
            let mut report =
                json!({"problems": problems, "skipped": checks, "skipped_because": skipped});
            if !notes.is_empty() {
                report["notes"] = notes.into();
            }
            print.line(report)
        }
        Format::Simple => {
            for found in findings {
                let check = found.check;
                let problem = &found.problem;
                let action = &found.action;
                print.line(format_args!("{check}: {problem}\n    {action}"))?;
            }
            for note in notes {
                print.line(format_args!("note: {note}"))?;
            }
            if let Some(reason) = skipped {
                let checks = NEEDS_QUORATE.join(", ");
                print.line(format_args!("not checked: {checks} ({reason})"))?;
            }
            print.line(match findings.len() {
                0 => "no problems found".to_owned(),
                1 => "1 problem found".to_owned(),
                count => format!("{count} problems found"),
            })
        }
        Format::Fields | Format::Table | Format::Protobuf => Err(print.unsupported()),
    }
}
