use quorate_client::Client;
use quorate_client::cli::failure::Failure;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use quorate_proto::etcdserverpb::{AlarmRequest, AlarmResponse};

use crate::context::Context;

/// List and clear alarms.
#[derive(clap::Subcommand)]
pub(crate) enum Alarm {
    /// List all alarms.
    List,
    /// Clear all alarms.
    Disarm,
}

impl Alarm {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut response = list(&context.client).await?;
        if matches!(self, Self::Disarm) {
            // The result combines several responses, so it has no header.
            response.header = None;
            for alarm in std::mem::take(&mut response.alarms) {
                let request = AlarmRequest {
                    action: AlarmAction::Deactivate.into(),
                    member_id: alarm.member_id,
                    alarm: alarm.alarm,
                };
                let disarmed = context.client.write(request).await?;
                response.alarms.extend(disarmed.alarms);
            }
        }
        context.print.response(&response, |out| {
            for alarm in &response.alarms {
                let member = alarm.member_id;
                let alarm = alarm.alarm().as_str_name();
                match member {
                    0 => out.line(format_args!("alarm:{alarm}")),
                    _ => out.line(format_args!("memberID:{member}  alarm:{alarm}")),
                }
            }
        })
    }
}

pub(super) async fn list(client: &Client) -> Result<AlarmResponse, Failure> {
    // The defaults request all alarms of all members.
    Ok(client.read(AlarmRequest::default()).await?)
}
