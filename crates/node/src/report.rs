//! Logs and counts what the engine reports.

use std::time::{Duration, Instant};

use quorate_member::{Committed, Done, Reclaimed};
use quorate_store::command::Body;
use quorate_store::{Alarm, AlarmBy, AlarmKind};

use super::{Node, Shared};

/// Counts a tick that is so late that the leader's heartbeats were late.
pub(super) fn late_tick(shared: &Shared, since: Duration) {
    let is_late = since > 2 * shared.config.heartbeat_interval;
    if is_late && !shared.peers.links.is_empty() && shared.engine().replica().leads() {
        shared.metrics.late_heartbeats.increment();
    }
}

pub(super) fn leader(shared: &Shared) {
    // Keep the lock, so that two threads do not record their leaders in the wrong order.
    let engine = shared.engine();
    let leader = engine.replica().status().leader;
    let election = shared.config.election_timeout;
    if shared.leadership.note(leader, Instant::now(), election) {
        shared.metrics.leader_changes.increment();
    }
}

/// Counts and logs a batch of entries that took long to apply.
pub(super) fn applied(shared: &Shared, entries: &[Committed], took: Duration) {
    if took > shared.config.slow_apply {
        shared.metrics.applied.slow.increment();
        let (entries, took_ms) = (entries.len(), took.as_millis());
        tracing::warn!(entries, took_ms, "applying entries of the log took long");
    }
}

pub(super) fn done(shared: &Shared, done: &Done) {
    match done {
        Done::Checkpoint(Ok(checkpoint)) => {
            tracing::info!(bytes = checkpoint.bytes, "checkpoint taken");
            shared.metrics.took_checkpoint(checkpoint.bytes);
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
pub(super) fn disk_stalled(shared: &Shared, to: Option<u64>) {
    shared.metrics.disk_stalls.increment();
    let timeout_ms = shared.config.election_timeout.as_millis();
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

/// Reports that members have different states. `members` are those in the minority; their state is rebuilt. If no
/// majority agrees, `members` is empty, and the CORRUPT alarm stops all writes.
pub(super) fn diverged(node: Node, members: &[u64], index: u64) {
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
        node.propose_own(Body::Alarm { alarm, raise, by });
    }
}
