use std::ffi::OsString;

use quorate_client::cli::failure::Failure;
use quorate_client::cli::time::seconds;
use quorate_client::{Watcher, prefix_end};
use quorate_proto::etcdserverpb::{
    RangeRequest, RangeResponse, ResponseHeader, WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::recipes::{Contender, LeaderStatus, leader};

use super::{get, work};
use crate::arguments::bytes;
use crate::context::Context;

/// Campaign in a leader election, or observe one.
///
/// The winner stays leader until it is interrupted or its command exits. As with `lock`, the
/// command is killed before another candidate can take over. ETCD_LOCK_KEY and ETCD_LOCK_REV hold
/// the leader's key and fencing token.
#[derive(clap::Args)]
pub(crate) struct Elect {
    /// Election name.
    name: Option<OsString>,
    /// Value to publish as leader.
    proposal: Option<OsString>,
    /// Command to run while leader.
    #[arg(trailing_var_arg = true)]
    command: Vec<OsString>,
    /// Watch for leader changes without campaigning.
    #[arg(short, long)]
    listen: bool,
    /// Time until a failed leader is replaced.
    ///
    /// A number of seconds, or a duration such as 5m.
    #[arg(long, default_value_t = 60, value_parser = seconds)]
    ttl: i64,
}

impl Elect {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let Some(name) = &self.name else {
            let text = "elect takes one election name argument and an optional proposal argument";
            return Err(Failure::arguments(text));
        };
        let name = bytes(name);
        if self.listen {
            if self.proposal.is_some() {
                return Err(Failure::arguments("proposal given but -l is set"));
            }
            let mut signals = work::Signals::new()?;
            return tokio::select! {
                result = observe(context, &name) => result,
                _ = signals.next() => Ok(()),
            };
        }
        let Some(proposal) = &self.proposal else {
            return Err(Failure::arguments("no proposal argument but -l not set"));
        };
        let contender = |lease| Contender::campaign(&name, lease, bytes(proposal));
        work::hold(context, self.ttl, contender, &self.command).await
    }
}

/// Prints the leader's value, again after each change.
async fn observe(context: &Context, name: &[u8]) -> Result<(), Failure> {
    loop {
        let response = context.client.idempotent_txn(&leader(name)).await?;
        let mut request = WatchCreateRequest::default();
        let leader = LeaderStatus::new(name, &response);
        let has_leader = matches!(leader, LeaderStatus::Leader { .. });
        match leader {
            LeaderStatus::Leader { row, from } => {
                let current = context.client.read(RangeRequest::of(row.key.clone())).await?;
                show(context, current.header, current.kvs.into_iter().next())?;
                request.key = row.key;
                request.start_revision = from;
            }
            LeaderStatus::NoLeader { prefix, from } => {
                request.range_end = prefix_end(&prefix);
                request.key = prefix;
                request.start_revision = from;
            }
        }
        let mut watcher = Watcher::new(&context.client);
        watcher.add(request);
        // A put of the leader's key is a new value. Anything else may mean a new leader.
        'same_leader: loop {
            let response = watcher.next().await?;
            if !has_leader || response.canceled {
                break;
            }
            for event in response.events {
                if event.r#type() != EventType::Put {
                    break 'same_leader;
                }
                show(context, response.header, event.kv)?;
            }
        }
    }
}

/// Prints the leader's key and value like `get`, but without a count.
fn show(
    context: &Context,
    header: Option<ResponseHeader>,
    leader: Option<KeyValue>,
) -> Result<(), Failure> {
    // The leader may have resigned before its key was read.
    let Some(leader) = leader else {
        return Ok(());
    };
    let response = RangeResponse { header, kvs: vec![leader], ..RangeResponse::default() };
    get::show(context, &response)
}
