use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::{MoveLeaderRequest, StatusRequest};

use super::member;
use crate::arguments::{member_id, required};
use crate::context::Context;

/// Transfer leadership to another member.
#[derive(clap::Args)]
pub(crate) struct MoveLeader {
    /// Name or hex ID of the new leader.
    member: Option<String>,
}

impl MoveLeader {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let target = required(self.member, "move-leader command needs 1 argument")?;
        let target_id = member::find(&context.client, &target, member_id).await?;
        let endpoints = &context.client.settings().endpoints;
        for endpoint in endpoints {
            let member = context.client.member(endpoint)?;
            let status = member.read(StatusRequest {}).await?;
            let leader = status.leader;
            // Only the leader accepts the request.
            if status.header.is_some_and(|header| header.member_id == leader) {
                let response = member.write(MoveLeaderRequest { target_id }).await?;
                let text = format!("Leadership transferred from {leader:x} to {target_id:x}");
                return context.print.response(&response, |out| out.line(text));
            }
        }
        let endpoints = endpoints.join(" ");
        Err(Failure::arguments(format!("no leader endpoint given at [{endpoints}]")))
    }
}
