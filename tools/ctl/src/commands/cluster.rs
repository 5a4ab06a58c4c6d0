//! The size of a cluster that manages itself.

mod kube_api;
mod pods;
mod rollout;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_client::Reason;
use quorate_client::cli::failure::Failure;
use quorate_client::cli::note;
use quorate_diagnosis::{describe_tolerance, member_name};
use quorate_proto::duration;
use quorate_proto::inspect::{Diagnosis, Member, MembersRequest, MembersResponse, ResizeRequest};

use super::report::{self, Report, explain_login};
use crate::context::{Context, inspect_failure};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Resize a cluster whose members run with --join.
#[derive(clap::Subcommand)]
pub(crate) enum Cluster {
    /// Set the number of voters and wait for the resize to finish.
    ///
    /// Empty servers join one at a time. Scaling down removes the members whose names sort last.
    /// Keep those members running until they have been removed.
    Resize {
        /// Number of voters, from 1 to 15.
        ///
        /// Prefer an odd number: 4 voters tolerate no more failures than 3.
        size: u32,
        /// Set the size without waiting.
        #[arg(long)]
        no_wait: bool,
        /// Run as a hook before scaling, as the Helm chart does.
        ///
        /// `ETCD_CLUSTER_SIZE` must hold the current number of servers. The command waits or fails
        /// only when scaling down, so a cluster that is down can still be reconfigured or scaled
        /// up. Authentication failures are always fatal.
        #[arg(long, conflicts_with = "no_wait")]
        before_scaling: bool,
        /// How long to wait.
        #[arg(long, default_value = "5m", value_parser = duration::parse)]
        timeout: Duration,
    },
    #[command(subcommand, hide = true)]
    Rollout(rollout::Rollout),
}

impl Cluster {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Self::Rollout(rollout) => rollout.run().await,
            Self::Resize { size, before_scaling: true, timeout, .. } => {
                resize_before_scaling(context, size, timeout).await
            }
            Self::Resize { size, no_wait, timeout, .. } => {
                resize(context, size, (!no_wait).then_some(timeout)).await
            }
        }
    }
}

pub(super) async fn status(context: &Context) -> Result<(), Failure> {
    let report = match Report::fetch(&context.client).await {
        Ok(report) => report,
        Err(error) => return Err(explain_login(&context.client, inspect_failure(error)).await),
    };
    print_report(context, &report)?;
    if report.errors().next().is_none() { Ok(()) } else { Err(Failure::exit(1)) }
}

fn print_report(context: &Context, report: &Report) -> Result<(), Failure> {
    let diagnosis = Some(Diagnosis { findings: report.findings.clone() });
    let response = MembersResponse { diagnosis, ..report.cluster.clone() };
    context.print.response(&response, |out| out.lines(describe(report)))
}

/// Sets the size. With a timeout, also waits until the cluster has it.
async fn resize(context: &Context, size: u32, timeout: Option<Duration>) -> Result<(), Failure> {
    let before = context.inspect(MembersRequest::default()).await?;
    let response = context.inspect(ResizeRequest { size }).await?;
    let Some(timeout) = timeout else {
        return context
            .print
            .response(&response, |out| out.line(format!("Cluster size set to {size}")));
    };
    // The members at the endpoints may be among those that are removed.
    let urls = before.members.iter().flat_map(|member| &member.client_urls);
    let urls: BTreeSet<_> = urls.collect();
    let is_local = urls.iter().all(|url| url.contains("//localhost:"));
    // If all members advertise one local URL, it leads to no other member.
    let others: Vec<_> = if is_local && urls.len() <= 1 {
        Vec::new()
    } else {
        urls.iter().filter_map(|url| context.client.member(url).ok()).collect()
    };
    let began = Instant::now();
    loop {
        let mut status = context.inspect(MembersRequest::default()).await;
        for other in &others {
            if status.is_err() {
                status = other.read(MembersRequest::default()).await.or(status);
            }
        }
        match status {
            // The others may listen only on their own machines.
            Err(failure) if is_local && failure.reason == Some(Reason::MemberRemoved) => {
                return context.print.response(&response, |out| {
                    out.line(format!(
                        "Cluster size set to {size}, and this member was removed. Before you stop \
                         other servers, run `quoratectl status` on a remaining member"
                    ))
                });
            }
            Ok(status) if status.size == size && voters(&status) == size as usize => {
                return print_report(context, &Report::new(status, context.client.clone()));
            }
            _ if began.elapsed() < timeout => tokio::time::sleep(POLL_INTERVAL).await,
            status => {
                let status = describe(&Report::new(status?, context.client.clone()));
                let text = "timed out waiting for the resize, which continues in the background:";
                return Err(Failure::error(text).with_details(status));
            }
        }
    }
}

async fn resize_before_scaling(
    context: &Context,
    size: u32,
    timeout: Duration,
) -> Result<(), Failure> {
    let Ok(servers) = std::env::var("ETCD_CLUSTER_SIZE") else {
        // Argo CD runs the hooks of an upgrade before an installation, too.
        note!("ETCD_CLUSTER_SIZE is not set, so there are no servers yet");
        return Ok(());
    };
    let invalid = |error| Failure::error(format!("ETCD_CLUSTER_SIZE: {error}"));
    let servers: u32 = servers.parse().map_err(invalid)?;
    // Also if the number stays: an earlier attempt may have set another size, and then failed.
    match resize(context, size, (size < servers).then_some(timeout)).await {
        Err(mut failure) if failure.reason == Some(Reason::LoginFailed) => {
            failure.text += ". Correct the password in the Secret, or set it as root's password by \
                             running `quorate util reset-root-password` in a member's pod";
            Err(failure)
        }
        // Unlike a missing quorum, further servers cannot cure this.
        Err(failure)
            if size != servers
                && matches!(failure.reason, Some(Reason::NoUser | Reason::PermissionDenied)) =>
        {
            Err(failure)
        }
        Err(failure) if size >= servers => {
            note!("could not set the size: {}", failure.text);
            note!("once the cluster has a quorum, run `quoratectl cluster resize {size}`");
            Ok(())
        }
        result => result,
    }
}

fn voters(status: &MembersResponse) -> usize {
    status.members.iter().filter(|member| !member.is_learner).count()
}

/// The progress of `defrag`, if the member was ever asked for one.
fn defrag_line(member: &Member) -> Option<String> {
    let defrag = member.status.as_ref()?.defrag.as_ref()?;
    let name = member_name(member);
    let revision = defrag.requested_revision;
    let progress = if defrag.finished_revision >= revision {
        format!("is done up to revision {revision}")
    } else if defrag.waits_for.is_empty() {
        format!("up to revision {revision} is running")
    } else {
        format!("up to revision {revision} is waiting for {}", defrag.waits_for)
    };
    Some(format!("{name}: defrag {progress}"))
}

fn describe(report: &Report) -> Vec<String> {
    let status = &report.cluster;
    let mut lines = vec![match status.size {
        0 if voters(status) == 1 => "1 voter (static membership)".to_owned(),
        0 => format!("{} voters (static membership)", voters(status)),
        size => format!("voters: {} of {size}", voters(status)),
    }];
    if responding_voters(status) < voters(status) {
        lines[0] += &format!(", only {} responding", responding_voters(status));
    }
    let mut members: Vec<_> = status.members.iter().collect();
    members.sort_by_key(|member| (member.name.len(), &member.name));
    lines.extend(members.iter().copied().map(line));
    lines.extend(describe_tolerance(status));
    lines.extend(members.iter().copied().filter_map(defrag_line));
    lines.extend(report.findings.iter().flat_map(report::describe));
    lines
}

fn responding_voters(status: &MembersResponse) -> usize {
    status.members.iter().filter(|member| !member.is_learner && member.is_reachable).count()
}

fn line(member: &Member) -> String {
    let role = match member {
        Member { is_reachable: false, .. } => "is not responding",
        Member { is_leader: true, .. } => "is the leader",
        Member { is_replica: true, .. } => "is a read replica",
        Member { is_learner: true, .. } => "is a learner",
        Member { .. } => "is a follower",
    };
    let urls = member.peer_urls.join(",");
    format!("  {} ({:x}, {urls}) {role}", member.name, member.id)
}
