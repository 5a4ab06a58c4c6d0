//! `--back`: repeats the writes of the new cluster in etcd, at the same revisions, and lets clients
//! return to it.
//!
//! The source is still etcd, and the target the new cluster. The revision of etcd says where to
//! continue.
//!
//! BACK-1: a revision of etcd counts as copied only if this process has written it, or has compared
//!     both clusters afterwards.
//! BACK-2: all leases of etcd are renewed after the freeze, so none ends before the time that its
//!     holder was promised by the new cluster.

mod leases;
mod replay;
mod users;

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_planted::planted;
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_proto::mirrorpb::{FreezeRequest, StatusResponse};

use self::users::UserCheck;
use crate::client::Client;
use crate::env::race;
use crate::pair::Pair;
use crate::progress::Progress;
use crate::release::RELEASE_TIMEOUT;
use crate::source::Source;
use crate::stop::Stop;
use crate::target::{Target, has_v2_copy};
use crate::{alarm, compare, v2};

/// Pause after etcd has caught up.
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Time that a stop waits for the status of the new cluster, which may be down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until clients can return if it is a cut-over, and otherwise until `shutdown`.
pub(crate) async fn run(pair: Pair<'_>, shutdown: impl Future<Output = ()>) -> Result<(), String> {
    let (source, target, command) = pair.parts();
    let env = &source.env;
    let mut shutdown = pin!(shutdown);
    let renewer = Client(source.client.duplicate()?);
    let user_check = UserCheck::default();
    let work = async {
        let check = env.retry(async || check_pair(source, target).await);
        let was_switched = env.supervise(command, &mut shutdown, check).await?;
        let copy = env.retry(async || advance(pair, &user_check).await);
        let result = if command.cut_over {
            Some(env.supervise(command, shutdown, copy).await)
        } else {
            race(copy.map(Some), shutdown.map(|()| None)).await
        };
        match result {
            None => stop(source, target).await,
            Some(Ok(())) => Ok(()),
            Some(Err(reason)) => {
                env.note(reason);
                let may_have_returned = !was_switched || target.has_begun_attempt();
                Err(cancel(pair, may_have_returned).await)
            }
        }
    };
    race(work, leases::keep_alive(env, &renewer).map(|never| match never {})).await
}

/// Refuses clusters that have not been through a cut-over together. Returns whether the clients are
/// still with the new cluster.
async fn check_pair(source: &Source, target: &Target) -> Result<bool, Stop> {
    let status = target.status().await?;
    let latest = source.latest().await?;
    alarm::check_others(source, false).await?;
    let reason = if status.source != latest.cluster_id {
        "--to was not migrated from --from: with --back, pass the same --from and --to as in the \
         original migration"
    } else if status.ended_at == 0 && alarm::is_raised(source).await? {
        "the cut-over was interrupted: rerun it without --back first, or undo it with --abort"
    } else if has_v2_copy(&status) {
        "v2 keys, directories or TTLs were migrated and cannot be copied back"
    } else if status.ended_at == target.revision() && latest.revision > status.ended_at {
        "etcd has accepted a write of its own since the cut-over, but the new cluster has not. If \
         clients still use etcd, migrate it to a new, empty cluster"
    } else {
        return Ok(status.ended_at > 0);
    };
    Err(Stop::fail(reason))
}

/// Keeps the leases of etcd from expiring while nothing renews them.
async fn stop(source: &Source, target: &Target) -> Result<(), String> {
    // Another command may be letting clients return.
    let status = source.env.timeout(STATUS_TIMEOUT, target.status()).await;
    if matches!(status, Some(Ok(status)) if status.is_mirror) {
        return Ok(());
    }
    let raised = alarm::raise(source).await;
    raised.map_err(
        |_| "cannot raise the alarm on etcd: rerun this command before its leases expire",
    )?;
    source.env.note("etcd is read-only again. Rerun this command to continue");
    Ok(())
}

/// Leaves the clients with the new cluster. Returns the text of the error.
async fn cancel(pair: Pair<'_>, may_have_returned: bool) -> String {
    let (source, target, command) = pair.parts();
    // The current members may be the ones that do not respond.
    source.client.disconnect();
    target.client.disconnect();
    let unfreeze = async || {
        let status = target.status().await?;
        if status.is_frozen {
            target.end_attempt(&status).await?;
        }
        Ok(status.ended_at > 0)
    };
    let back = command.with_flags("--back");
    let cut_over = command.with_flags("--back --cut-over");
    let is_writable = source.env.retry_for(RELEASE_TIMEOUT, unfreeze).await;
    if !is_writable.unwrap_or(!may_have_returned) {
        return format!("the new cluster may be read-only: when it responds, run {cut_over}");
    }
    let raise = async || alarm::raise(source).await;
    if source.env.retry_for(RELEASE_TIMEOUT, raise).await.is_none() {
        return format!(
            "etcd is not up to date and may accept writes: keep clients away from it, and run \
             {back} when both clusters respond"
        );
    }
    if is_writable.is_none() {
        return format!(
            "etcd is read-only because the new cluster may be accepting writes: when it responds, \
             run {cut_over}. If it is permanently lost, run {}",
            command.with_flags("--abort --force")
        );
    }
    source.env.note("the new cluster accepts writes, and etcd is read-only");
    let repeat = if command.cut_over { cut_over } else { back };
    format!(
        "etcd is not up to date. To try again, run {repeat}. If you cannot fix the cause, restore \
         etcd from a snapshot of the new cluster"
    )
}

async fn advance(pair: Pair<'_>, user_check: &UserCheck) -> Result<(), Stop> {
    let (source, target, command) = pair.parts();
    let cut_over = command.cut_over;
    let mut progress = Progress::new(&source.env, "copied back", source.latest().await?.revision);
    // The revision that etcd has reached in the last round. The first round compares all versions.
    let mut copied = None;
    loop {
        // In this order: all that etcd has must be older than the status.
        let revision = source.latest().await?.revision;
        let old_leases = source.client.lease_ids().await?;
        let status = target.status_with_leases().await?;
        let latest = target.revision();
        if status.ended_at == 0 {
            if !command.without_v2 {
                v2::read_only::end(source).await?;
            }
            return source.env.report(
                "Switch now: clients must use etcd. It accepts writes, and the new cluster is \
                 read-only",
            );
        }
        check(&status, revision, latest)?;
        if planted!(BackSkipsStrayWrite) && copied.is_some() {
            copied = Some(revision);
        }
        // This process has not written any other revision, so it does not count as copied (BACK-1).
        if let Some(copied) = copied
            && copied != revision
        {
            return Err(Stop::Fail(replay::diverged_at(revision.min(copied + 1))));
        }
        user_check.run(pair).await?;
        if copied.is_none() && alarm::is_raised(source).await? {
            leases::revive(source).await?;
            alarm::clear(source).await?;
        }
        leases::grant_missing(source, &old_leases, &status.leases).await?;
        replay::run(source, target, revision, &mut progress).await?;
        leases::revoke_ended(source, &old_leases, &status.leases).await?;
        compact(source, target, &status).await?;
        let is_returning = cut_over && status.is_frozen;
        if copied.is_none() || is_returning {
            compare::run(source, target, latest).await?;
            source.env.report(format_args!(
                "the v3 keys of both clusters were equal at revision {latest}"
            ))?;
        }
        copied = Some(latest);
        if is_returning {
            complete_return(source, target, &status, latest).await?;
        } else if cut_over && latest - revision <= target.env.limits.max_behind {
            target.send(FreezeRequest {}, true).await?;
            source.env.note("the new cluster is now read-only");
        } else {
            source.env.host.sleep(ROUND_PAUSE).await;
        }
    }
}

/// Makes the frozen target a mirror again. Both clusters were equal at `latest`.
async fn complete_return(
    source: &Source,
    target: &Target,
    status: &StatusResponse,
    latest: i64,
) -> Result<(), Stop> {
    alarm::check_others(source, false).await?;
    // The replay may have granted leases that have ended.
    let old_leases = source.client.lease_ids().await?;
    leases::revoke_ended(source, &old_leases, &status.leases).await?;
    // No lease may end earlier than the new cluster has promised (BACK-2).
    leases::revive(source).await?;
    let mut revision = source.latest().await?.revision;
    if planted!(ReturnsWithExpiredLease) {
        revision = latest;
    }
    // A lease that has expired since the comparison was not renewed, and its keys are gone.
    if revision != latest {
        return Err(Stop::Fail(replay::diverged_at(latest + 1)));
    }
    target.begin_attempt(status, latest).await
}

/// Checks that the revisions after `revision` of etcd, up to `latest` of the new cluster, can be
/// repeated.
fn check(status: &StatusResponse, revision: i64, latest: i64) -> Result<(), Stop> {
    let compacted = status.compacted;
    if status.has_v2_nodes {
        return Err(Stop::fail(
            "the new cluster has v2 directories or TTLs, which cannot be copied back",
        ));
    }
    if revision > latest {
        return Err(Stop::Fail(replay::diverged_at(revision)));
    }
    if revision < compacted {
        return Err(Stop::Fail(format!(
            "etcd is at revision {revision}, but the new cluster has compacted its history up to \
             {compacted}"
        )));
    }
    Ok(())
}

/// Gives both clusters the same compaction, because their checksums depend on it.
async fn compact(source: &Source, target: &Target, status: &StatusResponse) -> Result<(), Stop> {
    // etcd may compact automatically.
    let etcd_compacted = source.compacted(target.revision()).await?;
    let compacted = status.compacted;
    if etcd_compacted.max(1) == compacted.max(1) {
        return Ok(());
    }
    if etcd_compacted > compacted && status.is_frozen {
        target.compacted.set(etcd_compacted);
        return target.write(source, Vec::new(), target.revision()).await;
    }
    let request = CompactionRequest { revision: etcd_compacted.max(compacted), physical: false };
    let behind = if etcd_compacted < compacted { &source.client } else { &target.client };
    match behind.request(request, true).await {
        Err(error) if error.reason == Some(Reason::Compacted) => Ok(()),
        result => Ok(result.map(drop)?),
    }
}
