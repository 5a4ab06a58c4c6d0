//! `--back`: repeats the writes of the new cluster in etcd, at the same revisions, and lets clients return to it.
//!
//! The source is still etcd, and the target the new cluster. The revision of etcd says where to continue.

mod leases;
mod replay;

use std::time::Duration;

use quorate_client::client::{Client, RequestError};
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::mirrorpb::{EndRequest, FreezeRequest, StatusRequest, StatusResponse};
use quorate_store::mirror::Refusal;
use tokio::time::{sleep, timeout};

use super::progress::Progress;
use super::source::{COMPACTED, Source};
use super::target::Target;
use super::{MAX_BEHIND, Stop, alarm, compare, report, retry, v2};
use crate::config::Migrate;
use crate::util::note;

/// Pause after etcd has caught up.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Time that a stop waits for the status of the new cluster, which may be down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until clients can return if it is a cut-over, and otherwise until `shutdown`.
pub(super) async fn run(
    source: &Source,
    target: &Target,
    command: &Migrate,
    shutdown: impl Future<Output = ()>,
) -> Result<(), String> {
    let renewer = Client::new(source.client.settings.clone()).map_err(|failure| failure.text)?;
    let work = async {
        retry(async || check_pair(source, target).await).await?;
        let result = tokio::select! {
            result = retry(async || advance(source, target, command).await) => result,
            () = shutdown, if !command.cut_over => return stop(source, target).await,
        };
        if let Err(why) = &result {
            note(why);
            retry(async || cancel(source, target).await).await?;
        }
        result.map_err(|_| "etcd is not up to date. If you cannot remove the cause, restore it from a snapshot of the new cluster".to_owned())
    };
    tokio::select! {
        result = work => result,
        never = leases::keep_alive(&renewer) => match never {},
    }
}

/// Refuses clusters that have not been through a cut-over together.
async fn check_pair(source: &Source, target: &Target) -> Result<(), Stop> {
    let status = target.status().await?;
    let latest = source.latest().await?;
    alarm::check_others(source, false).await?;
    let why = if status.source != latest.cluster_id {
        "--to was not migrated from --from: with --back, keep both as they were"
    } else if status.ended_at == 0 && alarm::is_raised(source).await? {
        "the cut-over was interrupted: repeat it first, without --back, or undo it with --abort"
    } else if status.is_v2 {
        "v2 keys cannot be copied back"
    } else if status.ended_at == target.revision() && latest.revision > status.ended_at {
        "etcd has a write of its own since the cut-over, and the new cluster has none. If clients still use etcd, migrate it to a \
         new, empty cluster"
    } else {
        return Ok(());
    };
    Err(Stop::Fail(why.to_owned()))
}

/// Keeps the leases of etcd from expiring while nothing renews them.
async fn stop(source: &Source, target: &Target) -> Result<(), String> {
    // Another command may be letting clients return.
    if matches!(timeout(STATUS_TIMEOUT, target.status()).await, Ok(Ok(status)) if status.is_mirror)
    {
        return Ok(());
    }
    let raised = alarm::raise(source).await;
    raised.map_err(
        |_| "cannot raise the alarm of etcd: repeat this command before its leases expire",
    )?;
    note("etcd refuses writes again. Repeat this command to continue");
    Ok(())
}

/// Leaves the clients with the new cluster.
async fn cancel(source: &Source, target: &Target) -> Result<(), Stop> {
    let status = target.status().await?;
    if status.is_frozen {
        target.end(EndRequest::default()).await?;
    }
    if status.ended_at > 0 {
        alarm::raise(source).await?;
        note("the new cluster accepts writes, and etcd refuses them");
    }
    Ok(())
}

async fn advance(source: &Source, target: &Target, command: &Migrate) -> Result<(), Stop> {
    let cut_over = command.cut_over;
    let mut progress = Progress::new("copied back", source.latest().await?.revision);
    let mut is_compared = false;
    loop {
        // In this order: all that etcd has must be older than the status.
        let revision = source.latest().await?.revision;
        let old_leases = leases::list(&source.client).await?;
        let status = target
            .send(StatusRequest { with_leases: true }, true)
            .await?;
        let latest = target.revision();
        if status.ended_at == 0 {
            if !command.without_v2 {
                v2::read_only::end(source).await?;
            }
            return report(
                "Switch now: clients must use etcd. It accepts writes, and the new cluster refuses them",
            );
        }
        check(&status, revision, latest)?;
        if !is_compared && alarm::is_raised(source).await? {
            leases::revive(&source.client).await?;
            alarm::clear(source).await?;
        }
        leases::grant_missing(&source.client, &old_leases, &status.leases).await?;
        replay::run(source, target, revision, &mut progress).await?;
        leases::revoke_ended(&source.client, &old_leases, &status.leases).await?;
        compact(source, target, &status).await?;
        let returns = cut_over && status.is_frozen;
        if !is_compared || returns {
            compare::run(source, target, latest).await?;
            report(format_args!(
                "the v3 keys of both clusters were equal at revision {latest}"
            ))?;
            is_compared = true;
        }
        if returns {
            alarm::check_others(source, false).await?;
            // The replay may have granted leases that have ended.
            let old_leases = leases::list(&source.client).await?;
            leases::revoke_ended(&source.client, &old_leases, &status.leases).await?;
            target.begin(status.source, latest).await?;
            note("changes of users and roles are not copied back");
        } else if cut_over && latest - revision <= MAX_BEHIND {
            target.send(FreezeRequest {}, true).await?;
            note("the new cluster refuses writes now");
        } else {
            sleep(ROUND_PAUSE).await;
        }
    }
}

/// Checks that the revisions after `revision` of etcd, up to `latest` of the new cluster, can be repeated.
fn check(status: &StatusResponse, revision: i64, latest: i64) -> Result<(), Stop> {
    let compacted = status.compacted;
    Err(Stop::Fail(if status.has_v2_nodes {
        Refusal::HasV2Nodes.to_string()
    } else if revision > latest {
        replay::own_write(revision)
    } else if revision < compacted {
        format!(
            "etcd is at revision {revision}, but the new cluster has compacted its history up to {compacted}"
        )
    } else {
        return Ok(());
    }))
}

/// Gives both clusters the same compaction, because their checksums depend on it.
async fn compact(source: &Source, target: &Target, status: &StatusResponse) -> Result<(), Stop> {
    // etcd may compact automatically.
    let (own, compacted) = (source.compacted(target.revision()).await?, status.compacted);
    if own.max(1) == compacted.max(1) {
        return Ok(());
    }
    if own > compacted && status.is_frozen {
        target.compacted.set(own);
        return target.write(source, Vec::new(), target.revision()).await;
    }
    let request = CompactionRequest {
        revision: own.max(compacted),
        physical: false,
    };
    let behind = if own < compacted {
        &source.client
    } else {
        &target.client
    };
    match behind.request(request, true).await {
        Err(RequestError::Status(status)) if status.message() == COMPACTED => Ok(()),
        result => Ok(result.map(drop)?),
    }
}
