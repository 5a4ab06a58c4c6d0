//! Logs and counts what the `Member` reports.

use std::sync::Arc;
use std::time::Duration;

use quorate_member::{Committed, Done, Reclaimed};
use quorate_store::command::Operation;
use quorate_store::{Alarm, AlarmBy, AlarmKind};

use crate::cluster::Cluster;
use crate::links::Links;
use crate::process::Process;
use crate::proposer::Proposer;

/// Counts a tick that is so late that the leader's heartbeats were late.
pub(super) fn late_tick(cluster: &Cluster, links: &Links, since: Duration) {
    let process = &cluster.process;
    let is_late = since > 2 * process.config().heartbeat_interval;
    if is_late && !links.is_empty() && cluster.member.with(|member| member.consensus().leads()) {
        process.metrics().late_heartbeats.increment();
    }
}

/// Counts and logs a batch of entries that took long to apply.
pub(super) fn applied(process: &Process, entries: &[Committed], took: Duration) {
    if took > process.config().slow_apply {
        process.metrics().applied.slow.increment();
        let (entries, took_ms) = (entries.len(), took.as_millis());
        tracing::warn!(entries, took_ms, "applying entries of the log took long");
    }
}

pub(super) fn done(process: &Process, done: &Done) {
    match done {
        Done::Checkpoint(Ok(checkpoint)) => {
            tracing::info!(bytes = checkpoint.bytes, "checkpoint taken");
            process.metrics().took_checkpoint(checkpoint.bytes);
        }
        Done::Checkpoint(Err(error)) => tracing::error!(%error, "could not write a checkpoint"),
        Done::Reclaim(Reclaimed::Emptied) => {
            tracing::info!("copied live values out of sparse segments");
        }
        Done::Reclaim(Reclaimed::Unreadable(_) | Reclaimed::Nothing)
        | Done::Purge(_)
        | Done::SaveState(_) => {}
    }
}

/// Raises no alarm: etcd has no kind for this, and any alarm makes its health checks fail.
pub(super) fn disk_stalled(process: &Process, to: Option<u64>) {
    process.metrics().disk_stalls.increment();
    let timeout_ms = process.config().election_timeout.as_millis();
    match to {
        Some(member) => tracing::warn!(
            to = format!("{member:x}"),
            "the disk has not finished a sync for {timeout_ms} ms: transferring leadership"
        ),
        None => tracing::warn!(
            "the disk has not finished a sync for {timeout_ms} ms, and no other member can take \
            over: writes wait for the disk"
        ),
    }
}

/// Reports that members have different states. `members` are those in the minority; their state is
/// rebuilt. If no majority agrees, `members` is empty, and the CORRUPT alarm stops all writes.
pub(super) fn diverged(proposer: &Arc<Proposer>, members: &[u64], index: u64) {
    let named: Vec<String> = members.iter().map(|id| format!("{id:x}")).collect();
    tracing::error!(
        members = named.join(","),
        index,
        "members have different states at the same index; the state of those listed will be \
        replaced"
    );
    if members.is_empty() {
        let alarm = Alarm {
            member: 0,
            kind: AlarmKind::Corrupt,
        };
        let (raise, by) = (true, AlarmBy::Member);
        proposer.propose_own(Operation::Alarm { alarm, raise, by });
    }
}
