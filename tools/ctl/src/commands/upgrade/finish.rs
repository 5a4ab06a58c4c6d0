//! `upgrade finish`: gives the operator's consent to a new data format.
//!
//! The leader decides whether all members read the format (FORMAT-2). This command only names the
//! members that do not, and checks the outcome.

use std::time::Duration;

use quorate_client::cli::failure::Failure;
use quorate_diagnosis::member_name;
use quorate_proto::inspect::{FinishUpgradeRequest, Member, MembersResponse};
use quorate_store::command::FORMAT;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::commands::report::Report;
use crate::context::{Context, inspect_failure};
use crate::print::Format;

/// How long the members may take to apply the consent.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(context: &Context, cluster: &MembersResponse) -> Result<(), Failure> {
    let Context { client, print } = context;
    if !matches!(print.format, Format::Simple | Format::Json) {
        return Err(print.unsupported());
    }
    let obstacles: Vec<_> = cluster.members.iter().filter_map(obstacle).collect();
    if !obstacles.is_empty() {
        let text = format!("cannot switch to data format {FORMAT}, and nothing was changed:");
        let lines = obstacles.iter().map(|obstacle| format!("  {obstacle}"));
        return Err(Failure::error(text).with_details(lines));
    }
    let response = client.write(FinishUpgradeRequest {}).await.map_err(inspect_failure)?;
    let format = response.data_format;
    await_members(context, format).await?;
    print.line(if print.format == Format::Json {
        json!({"data_format": format}).to_string()
    } else {
        format!("the upgrade is finished: all members use data format {format}")
    })
}

/// Whether the members could use a newer data format than they do.
pub(super) fn is_pending(cluster: &MembersResponse) -> bool {
    let mut statuses = cluster.members.iter().filter_map(|member| member.status.as_ref());
    statuses.all(|status| (1..status.max_data_format).contains(&status.data_format))
}

fn obstacle(member: &Member) -> Option<String> {
    let name = member_name(member);
    let Some(status) = &member.status else {
        return Some(format!("{name} is not responding: start it, or remove it if it is gone"));
    };
    if status.max_data_format >= FORMAT.into() {
        return None;
    }
    Some(format!("{name} runs a build that cannot read that format: upgrade it"))
}

/// Waits until every member has applied the consent.
async fn await_members(context: &Context, format: u32) -> Result<(), Failure> {
    let deadline = Instant::now() + APPLY_TIMEOUT;
    loop {
        let mut members = Report::fetch(&context.client).await?.cluster.members;
        members.retain(|member| {
            member.status.as_ref().is_none_or(|status| status.data_format < format)
        });
        if members.is_empty() {
            return Ok(());
        }
        if Instant::now() >= deadline {
            let names: Vec<_> = members.iter().map(member_name).collect();
            return Err(Failure::error(format!(
                "the cluster has switched to data format {format}, but {} has not confirmed it: \
                 run `quoratectl doctor`, and then repeat this command",
                names.join(", ")
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}
