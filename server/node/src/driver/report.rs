//! Logs and counts what the driver reports.

use std::time::Duration;

use quorate_driver::{Event, Work};
use quorate_member::Committed;

use super::EventLoop;
use crate::cluster::Cluster;
use crate::error::Unavailable;
use crate::links::Links;
use crate::process::Process;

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
        let entries = entries.len();
        let took_ms = took.as_millis();
        tracing::warn!(entries, took_ms, "applying log entries took too long");
    }
}

impl EventLoop {
    /// Passes an event of the driver to the requests that wait for it, or to the log.
    pub(super) fn report(&mut self, event: Event) {
        match event {
            Event::ReadReady { last } => self.turns.reads.complete(last),
            Event::NotDone { counter, reason } => {
                let error = Unavailable::NotDone(reason);
                self.base.inbox.lock().waiters.complete(counter, Err(error));
            }
            Event::Quarantine(reason) => self.set_quarantine(reason),
            Event::Propose(operation) => self.proposer.propose_maintenance(operation),
            Event::Diverged { members, index } => diverged(&members, index),
            Event::DiskStalled { to } => disk_stalled(&self.base.cluster, to),
            Event::DiskProbeFailed(error) => {
                tracing::error!(
                    %error,
                    "disk probe failed: check the data directory's owner and permissions, its free \
                     inodes, its mount and the device"
                );
            }
            Event::PriorityTransfer { to } => {
                tracing::info!(
                    to = hex(to),
                    "transferring leadership to a higher --leader-priority"
                );
            }
            Event::Resources { memory, kinds, compaction } => {
                self.base.space.shortages.publish_kinds(kinds);
                self.base.space.shortages.publish(memory);
                self.base.resize_pool(memory.total_bytes);
                if let Some(compaction) = &compaction {
                    self.base.space.shortages.report(compaction);
                }
            }
            Event::Throttled => tracing::warn!(
                "throttling writes for up to 5 s: memory is full of history that cannot be purged \
                 yet"
            ),
            Event::CheckpointTaken(checkpoint) => {
                tracing::info!(bytes = checkpoint.bytes, "checkpoint taken");
                self.base.process.metrics().took_checkpoint(checkpoint.bytes);
            }
            Event::Reclaimed => tracing::info!("copied live values out of sparse segments"),
            Event::DialFailed { peer, url, reason } => {
                tracing::warn!(peer = hex(peer), url, error = reason, "cannot connect to peer")
            }
            Event::Disconnected { peer, reason } => {
                tracing::warn!(peer = hex(peer), error = reason, "lost connection to peer");
            }
            Event::Sending { peer, index } => {
                tracing::info!(peer = hex(peer), index, "sending the state to a member");
            }
            Event::Sent { peer, took_ms } => {
                tracing::info!(peer = hex(peer), took_ms, "sent the state to a member");
            }
            Event::Failed { work, peer, reason } => failed(work, peer, &reason),
            Event::Stuck(problem) => tracing::error!(
                work = problem.work.name(),
                peer = hex(problem.peer),
                stuck_ms = problem.stuck_ms,
                cause = problem.cause,
                "background work is stuck; run `quoratectl doctor`"
            ),
        }
    }
}

/// A member's id for the log; `None` for 0.
fn hex(member: u64) -> Option<String> {
    (member != 0).then(|| format!("{member:x}"))
}

fn failed(work: Work, peer: u64, error: &str) {
    let peer = hex(peer);
    match work {
        Work::SendState => tracing::warn!(peer, error, "could not send the state to a member"),
        Work::ReceiveState => {
            tracing::warn!(peer, error, "could not receive the state from a member")
        }
        Work::Log | Work::ReadLog | Work::Checkpoint | Work::Reclaim | Work::Purge | Work::Join => {
            tracing::error!(error, "{work} failed; will retry");
        }
    }
}

/// Raises no alarm: etcd has no kind for this, and any alarm makes its health checks fail.
fn disk_stalled(cluster: &Cluster, to: Option<u64>) {
    let process = &cluster.process;
    process.metrics().disk_stalls.increment();
    let (leader, waited_ms) = cluster.member.with(|member| {
        let consensus = member.consensus();
        (consensus.status().leader, consensus.disk_wait_ms())
    });
    match to {
        Some(member) => tracing::warn!(
            to = format!("{member:x}"),
            "disk sync stalled for {waited_ms} ms; transferring leadership"
        ),
        None if leader != Some(process.member_id()) => tracing::warn!(
            "disk sync stalled for {waited_ms} ms; writes that need this member wait for it"
        ),
        None => tracing::warn!(
            "disk sync stalled for {waited_ms} ms and no other member can take over; writes are \
             blocked"
        ),
    }
}

/// Reports that members have different states. `members` are those in the minority; their state is
/// rebuilt. If no majority agrees, `members` is empty, and the CORRUPT alarm stops all writes.
fn diverged(members: &[u64], index: u64) {
    if members.is_empty() {
        tracing::error!(
            index,
            "members have different states at the same index and no majority agrees; the CORRUPT \
             alarm blocks all writes. Run `quoratectl doctor` for next steps"
        );
        return;
    }
    let named: Vec<String> = members.iter().map(|id| format!("{id:x}")).collect();
    tracing::error!(
        members = named.join(","),
        index,
        "members have different states at the same index; the listed members will be rebuilt"
    );
}
