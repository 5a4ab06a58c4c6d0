//! The counters of a member since its start.
//!
//! Counting is one relaxed atomic addition. This module uses no other module of the crate except
//! `trace`: `quorate_api::admin` renders `/metrics` from these counters and the state of the node.

#![allow(missing_docs, reason = "a counter's name says what it counts")]

mod applied;
mod call;
mod calls;
mod client_totals;
mod last_long;
mod lease_clients;
mod lease_grants;
mod origin;
mod peers;
mod series;
mod sync_window;
mod tree;
mod writers;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use quorate_metrics::{Counter, Doubling, Histogram};

pub use applied::Applied;
pub use call::Call;
pub use calls::Calls;
pub(crate) use calls::buckets;
pub(crate) use client_totals::client_totals;
pub use last_long::LastLong;
pub use lease_clients::LeaseClients;
pub use lease_grants::LeaseGrants;
pub use peers::{Peer, Peers};
pub use series::{Outcomes, StepBounds, StepTimes};
pub use sync_window::SyncWindow;
pub use tree::{TreeCounts, WriteKind};
pub use writers::Writers;

/// Lines that an output of the server's log has lost. The log belongs to the process.
pub static LOST_LOG_LINES: AtomicU64 = AtomicU64::new(0);

/// The counters of one run of a member.
#[derive(Debug, Default)]
pub struct Metrics {
    pub network: Arc<quorate_net::Counters>,
    pub calls: Calls,
    /// Bytes of gRPC messages, without their frames.
    pub received_bytes: Counter,
    pub sent_bytes: Counter,
    pub tree: TreeCounts,
    pub probes: [Probe; CHECKS.len()],
    /// Checks of `/health`.
    pub health: Outcomes,
    /// Proposals that were accepted, but failed or timed out.
    pub proposals_failed: Counter,
    pub reads_failed: Counter,
    /// Requests refused because too many were waiting.
    pub requests_refused: Counter,
    /// Comparisons of a password by bcrypt.
    pub passwords_compared: Arc<Counter>,
    pub leader_changes: Counter,
    pub leases_renewed: Counter,
    pub lease_clients: LeaseClients,
    pub lease_grants: LeaseGrants,
    pub writers: Writers,
    /// Range requests that were served without the log.
    pub ranges: Counter,
    /// The time that reading took for failed and for successful ranges, without waiting for the
    /// log.
    pub range_times: [StepTimes; 2],
    pub events_sent: Counter,
    pub watch_streams: Arc<Counter>,
    /// Durations of snapshots that were sent completely, in the buckets of etcd's
    /// `etcd_disk_backend_snapshot_duration_seconds`: 10 ms to 11 min.
    pub snapshots: Histogram<Doubling<10_000, 17>>,
    pub checkpoints: Counter,
    /// The size of the newest checkpoint of this run.
    pub checkpoint_bytes: Counter,
    /// Bytes of values copied out of sparse segments.
    pub bytes_moved: Counter,
    /// Corrupt values that were repaired from another member.
    pub values_repaired: Counter,
    /// How often this member's state was quarantined and rebuilt.
    pub states_rebuilt: Counter,
    pub peers: Peers,
    /// Ticks of the leader that were so late that its heartbeats were late.
    pub late_heartbeats: Counter,
    /// Stalls of this leader's disk. A stall counts again if leadership is transferred later.
    pub disk_stalls: Counter,
    /// Learners that were promoted by requests to this member.
    pub promotions: Counter,
    pub applied: Applied,
}

/// Results of a check of `/livez` or `/readyz`.
#[derive(Debug, Default)]
pub struct Probe {
    pub outcomes: Outcomes,
    /// 1 if the last check succeeded, otherwise 0.
    pub is_healthy: Counter,
}

/// The checks, with the probe they belong to. Source: docs/spec/v3-api.md §3.4.
pub const CHECKS: [(&str, &str); 5] = [
    ("livez", "serializable_read"),
    ("readyz", "data_corruption"),
    ("readyz", "serializable_read"),
    ("readyz", "linearizable_read"),
    ("readyz", "non_learner"),
];

impl Metrics {
    /// Requests that clients have started, through either API version.
    pub fn requests(&self) -> u64 {
        self.calls.started() + self.tree.requests()
    }

    /// Counts a range request and how long reading took.
    pub fn read_range(&self, is_success: bool, took: Duration) {
        self.ranges.increment();
        self.range_times[usize::from(is_success)].record(took);
    }

    /// Counts a checkpoint and notes its size.
    pub(crate) fn took_checkpoint(&self, bytes: u64) {
        self.checkpoints.increment();
        self.checkpoint_bytes.set(bytes);
    }

    /// Counts the result of a check.
    pub fn probed(&self, check: usize, is_healthy: bool) {
        let probe = &self.probes[check];
        probe.outcomes.add(is_healthy);
        probe.is_healthy.set(u64::from(is_healthy));
    }
}

/// Durations of syncs, in the buckets of etcd's `etcd_disk_wal_fsync_duration_seconds`: 1 ms to 8
/// s.
type SyncTimes = Histogram<Doubling<1_000, 14>>;

/// Writes through one handle of the data directory.
#[derive(Debug, Default)]
pub struct WriteStats {
    /// Duration of each sync.
    pub syncs: SyncTimes,
    /// Duration of each write before its sync.
    pub writes: SyncTimes,
    pub long_sync: LastLong,
    pub recent_syncs: SyncWindow,
    /// Bytes written.
    pub bytes: AtomicU64,
}

/// This member's writes to its disk.
#[derive(Debug)]
pub struct DiskTimes {
    pub log: Arc<WriteStats>,
    /// Of checkpoints, which are synced piece by piece.
    pub checkpoints: Arc<WriteStats>,
}
