//! Lets etcd accept writes again, after a failed cut-over or with `--abort`.
//!
//! CUTOVER-2: a failed cut-over releases etcd only if it has stopped etcd itself, the target
//!     refuses writes, and no request in flight can change that. Otherwise its error names the
//!     commands to run.

use std::time::Duration;

use quorate_planted::planted;
use quorate_proto::mirrorpb::FreezeRequest;

use crate::command::Migrate;
use crate::pair::Pair;
use crate::source::{Source, StoppedBy};
use crate::stop::Stop;
use crate::target::Target;
use crate::{alarm, v2};

/// Time to reach the target, which may be down.
const FENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time to let a cluster accept writes again.
pub(crate) const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);

/// The result of an attempt to fence the target.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
enum TargetState {
    /// It refuses writes, and every `End` in flight.
    Fenced,
    Writable,
    /// It refuses writes because of `--back` or `--abort`.
    Frozen,
    /// No cut-over from this etcd has begun there, or it was restored since.
    Unrelated,
    /// It does not respond.
    Unknown,
}

/// Whether a failed cut-over may let etcd accept writes again (CUTOVER-2).
fn may_release(stopped_by: StoppedBy, has_sent_end: bool, target: TargetState) -> bool {
    let refuses_writes = match target {
        TargetState::Fenced => true,
        TargetState::Writable | TargetState::Frozen => false,
        TargetState::Unrelated | TargetState::Unknown => !has_sent_end,
    };
    refuses_writes && stopped_by == StoppedBy::ThisProcess
}

/// Whether a cut-over has made etcd refuse writes of either API.
pub(crate) async fn is_stopped(source: &Source, command: &Migrate) -> Result<bool, Stop> {
    Ok(!source.is_etcd_2 && alarm::is_raised(source).await?
        || !command.without_v2 && v2::read_only::is_ours(source).await?)
}

/// Releases etcd if that is safe. Returns `reason` with the state of both clusters and the remedy.
pub(crate) async fn after_failure(pair: Pair<'_>, reason: String) -> String {
    let (source, target, command) = pair.parts();
    if planted!(FailedCutOverKeepsEtcdStopped) {
        return reason;
    }
    // The current members may be the ones that do not respond.
    source.client.disconnect();
    target.client.disconnect();
    let repeat = command.with_flags("--cut-over");
    let abort = command.with_flags("--abort");
    let force = command.with_flags("--abort --force");
    let env = &source.env;
    let is_stopped = async || is_stopped(source, command).await;
    let stopped_by = match source.stopped_by.get() {
        Some(stopped_by) => stopped_by,
        None => match env.retry_for(FENCE_TIMEOUT, is_stopped).await {
            Some(true) => StoppedBy::EarlierProcess,
            Some(false) => return reason,
            None => return format!("{reason}. If etcd is read-only, run {repeat} or {abort}"),
        },
    };
    let fencing = async || fence(target, cluster_id(source).await?).await;
    let state = env.retry_for(FENCE_TIMEOUT, fencing).await;
    let state = state.unwrap_or(TargetState::Unknown);
    let has_sent_end = target.has_sent_end();
    if may_release(stopped_by, has_sent_end, state) {
        assert_ne!(state, TargetState::Writable, "MIGRATE-3: only one cluster accepts writes");
        let release = async || allow_writes(source, command).await;
        return match source.env.retry_for(RELEASE_TIMEOUT, release).await {
            Some(()) => format!("{reason}. etcd accepts writes again"),
            None => format!("{reason}. etcd may still be read-only: run {abort}"),
        };
    }
    match state {
        TargetState::Frozen => reason,
        TargetState::Writable if !has_sent_end => reason,
        TargetState::Writable => format!(
            "{reason}. The new cluster accepts writes, so etcd is still read-only: run {repeat} \
             before clients switch"
        ),
        TargetState::Fenced => format!(
            "{reason}. etcd is still read-only because of an earlier cut-over: run {repeat}. Or, \
             unless that cut-over completed to another cluster, run {abort}"
        ),
        TargetState::Unrelated => format!(
            "{reason}. etcd is still read-only because its clients may have switched to another \
             cluster, or to this one before a restore: check --to. If they have not, run {force}"
        ),
        TargetState::Unknown => format!(
            "{reason}. etcd is still read-only because the new cluster may be accepting writes: \
             when it responds, run {repeat}. Or permanently shut down the new cluster and run \
             {force}"
        ),
    }
}

/// Makes a mirror of the cluster with the id `source` refuse every `End` that was sent so far.
async fn fence(target: &Target, source: u64) -> Result<TargetState, Stop> {
    let status = target.status().await?;
    if status.source != source || status.attempt == 0 && status.ended_at == 0 {
        return Ok(TargetState::Unrelated);
    }
    if !status.is_mirror {
        return Ok(TargetState::Writable);
    }
    if status.is_frozen {
        // `Begin` would complete a return.
        return Ok(TargetState::Frozen);
    }
    if planted!(ReleasesWithoutFence) {
        return Ok(TargetState::Fenced);
    }
    target.begin_attempt(&status, status.complete_at).await?;
    Ok(TargetState::Fenced)
}

async fn cluster_id(source: &Source) -> Result<u64, Stop> {
    if source.is_etcd_2 {
        let (cluster_id, _) = v2::latest(source).await?;
        return Ok(cluster_id);
    }
    Ok(source.latest().await?.cluster_id)
}

/// `--abort`: makes the target refuse writes, and then releases etcd.
pub(crate) async fn abort(pair: Pair<'_>) -> Result<(), String> {
    let (source, _, command) = pair.parts();
    let env = &source.env;
    if command.force {
        env.note("warning: not checking that the cluster at --to is read-only");
    } else {
        stop_writes_of_target(pair).await?;
    }
    let release = async || {
        allow_writes(source, command).await?;
        source.env.report("etcd accepts writes again")
    };
    env.retry(release).await
}

/// Fails unless the target certainly refuses writes. One that does not respond may only have
/// refused the certificate of this process, or be cut off from it.
async fn stop_writes_of_target(pair: Pair<'_>) -> Result<(), String> {
    let (source, target, command) = pair.parts();
    let env = &source.env;
    let source_id = env.retry(async || cluster_id(source).await).await?;
    let fencing = env.retry(async || fence(target, source_id).await);
    let state = env.timeout(RELEASE_TIMEOUT, fencing).await;
    let state = state.unwrap_or(Ok(TargetState::Unknown));
    if planted!(AbortLeavesTargetWritable) && state == Ok(TargetState::Writable) {
        return Ok(());
    }
    let reason = match state {
        Ok(TargetState::Fenced) => return Ok(()),
        // After an interrupted return, a frozen cluster may have writes that etcd lacks.
        Ok(TargetState::Writable | TargetState::Frozen) => {
            let freeze = async || freeze_unused(target, command).await;
            return env.retry(freeze).await;
        }
        Ok(TargetState::Unrelated) => {
            let is_stopped = env.retry(async || is_stopped(source, command).await);
            if !is_stopped.await? {
                env.note("no cut-over has made etcd read-only, so --to was not changed");
                return Ok(());
            }
            "no cut-over from that etcd was started at --to, or that cluster has since been \
             restored"
                .to_owned()
        }
        Ok(TargetState::Unknown) => "--to is not responding or refused the connection".to_owned(),
        Err(reason) => reason,
    };
    Err(format!(
        "{reason}. Clients may be writing to the copy, so nothing was changed: check --to, the \
         credentials and the certificates. To discard the copy and all writes to it, permanently \
         shut down the new cluster and add --force"
    ))
}

/// Makes the target refuse writes, unless it has some that etcd lacks.
async fn freeze_unused(target: &Target, command: &Migrate) -> Result<(), Stop> {
    let status = target.status().await?;
    let copied_to = status.copied_to.max(status.ended_at);
    if target.revision() == copied_to {
        let frozen = target.send(FreezeRequest {}, true).await?;
        // A client may have written just before the freeze.
        if target.revision() == copied_to {
            target.env.note("the new cluster is now read-only");
            return Ok(());
        }
        target.end_attempt(&frozen).await?;
    }
    Err(Stop::Fail(format!(
        "the new cluster has writes after revision {copied_to} that etcd may be missing: copy them \
         back with {}. To discard them, permanently shut down the new cluster and add --force",
        command.with_flags("--back --cut-over")
    )))
}

async fn allow_writes(source: &Source, command: &Migrate) -> Result<(), Stop> {
    if !source.is_etcd_2 {
        alarm::clear(source).await?;
    }
    if command.without_v2 { Ok(()) } else { v2::read_only::end(source).await }
}

#[cfg(test)]
mod tests {
    use super::StoppedBy::{EarlierProcess, ThisProcess};
    use super::TargetState::{Fenced, Unknown, Writable};
    use super::may_release;

    // CUTOVER-2.
    #[test]
    fn etcd_is_released_only_if_no_end_can_take_effect() {
        assert!(may_release(ThisProcess, true, Fenced));
        assert!(!may_release(EarlierProcess, false, Fenced));
        assert!(may_release(ThisProcess, false, Unknown));
        assert!(!may_release(ThisProcess, true, Unknown));
        assert!(!may_release(EarlierProcess, false, Unknown));
        assert!(!may_release(ThisProcess, false, Writable));
    }
}
