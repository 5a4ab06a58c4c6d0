//! Collects the state of all members; [`checks`] finds what is wrong.

pub(super) mod checks;

use futures_util::future::join_all;
use quorate_client::client::Client;
use quorate_client::failure::Failure;
use quorate_client::settings::Settings;
use quorate_proto::etcdserverpb::{AuthStatusRequest, StatusRequest};
use quorate_proto::inspect::MembersRequest;
use serde_json::json;

use super::{Context, alarm, is_unknown_service, member::members};
use crate::metrics::Metrics;
use crate::print::{Format, Printer};
use checks::{Cluster, Finding, Member, NEEDS_QUORATE};

/// Check the cluster: members, disks, clocks, certificates, quota, alarms, backups and configuration.
///
/// Prints each problem and what to do about it. The exit code is 1 if there is any. Also checks clusters of etcd, with
/// fewer checks.
#[derive(clap::Args)]
pub(crate) struct Doctor {}

impl Doctor {
    pub(super) async fn run(self, Context { client, print }: &Context) -> Result<(), Failure> {
        let (cluster, skipped) = collect(client).await?;
        let findings = cluster.check();
        show(*print, &findings, skipped.as_deref())?;
        match findings.is_empty() {
            true => Ok(()),
            false => Err(Failure::exit(1)),
        }
    }
}

/// Also returns why the checks that need Quorate are not possible.
pub(super) async fn collect(client: &Client) -> Result<(Cluster, Option<String>), Failure> {
    // Not linearizable, because there may be no leader.
    let known = members(client, true).await?.members;
    let members = join_all(known.into_iter().map(|member| ask(client, member))).await;
    let (inspected, skipped) = match client.read(MembersRequest {}).await {
        Ok(response) => (response, None),
        Err(failure) if is_unknown_service(&failure) => (
            Default::default(),
            Some("this server is an etcd, or a Quorate that must be upgraded".to_owned()),
        ),
        Err(failure) => (Default::default(), Some(failure.text)),
    };
    let alarms = match &skipped {
        Some(_) => alarm::list(client).await.map(|response| response.alarms),
        // `inspected` has them, with their causes.
        None => Ok(Vec::new()),
    };
    let auth = client.read(AuthStatusRequest {}).await;
    let cluster = Cluster {
        endpoints: clusters_of_endpoints(client).await,
        members,
        inspected,
        alarms,
        has_users: auth.is_ok_and(|status| status.enabled),
    };
    Ok((cluster, skipped))
}

/// The endpoints that respond, with the ids of their clusters.
async fn clusters_of_endpoints(client: &Client) -> Vec<(String, u64)> {
    let ids = client.settings.endpoints.iter().map(async |endpoint| {
        let settings = Settings {
            endpoints: vec![endpoint.clone()],
            command_timeout: client.settings.dial_timeout,
            ..client.settings.clone()
        };
        let status = Client::new(settings).ok()?.read(StatusRequest {}).await;
        Some((endpoint.clone(), status.ok()?.header?.cluster_id))
    });
    join_all(ids).await.into_iter().flatten().collect()
}

/// Asks a member for its status and its metrics.
async fn ask(client: &Client, member: quorate_proto::etcdserverpb::Member) -> Member {
    let settings = Settings {
        endpoints: member.client_ur_ls.clone(),
        // A member that does not respond must not delay the others' results for long.
        command_timeout: client.settings.dial_timeout,
        ..client.settings.clone()
    };
    let (mut status, mut metrics) = (Err("it has no client URL".to_owned()), None);
    if let Ok(client) = Client::new(settings) {
        status = client
            .read(StatusRequest {})
            .await
            .map_err(|failure| failure.text);
        if status.is_ok() {
            let text = client.get("/metrics").await.ok();
            metrics = text.map(|text| Metrics::parse(&text));
        }
    }
    Member {
        member,
        status,
        metrics: metrics.unwrap_or_default(),
    }
}

fn show(print: Printer, findings: &[Finding], skipped: Option<&str>) -> Result<(), Failure> {
    match print.format {
        Format::Json => {
            let problems = findings.iter().map(|finding| {
                json!({"check": finding.check, "problem": finding.problem, "action": finding.action})
            });
            let problems = Vec::from_iter(problems);
            let checks = if skipped.is_some() {
                NEEDS_QUORATE
            } else {
                &[]
            };
            print.line(json!({"problems": problems, "skipped": checks, "skipped_because": skipped}))
        }
        Format::Simple => {
            for Finding {
                check,
                problem,
                action,
            } in findings
            {
                print.line(format_args!("{check}: {problem}\n    {action}"))?;
            }
            if let Some(why) = skipped {
                let checks = NEEDS_QUORATE.join(", ");
                print.line(format_args!("not checked: {checks} ({why})"))?;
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
