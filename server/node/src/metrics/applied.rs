//! Applied commands: how many, and how long that took.

use std::time::{Duration, SystemTime};

use quorate_metrics::{Bounds, Counter, Text};
use quorate_store::command::{Command, RequestId};
use quorate_store::{Outcome, Reply};

use super::{LastLong, StepBounds, StepTimes};

/// API version and name of each kind of command, by its number in docs/formats/command.md. The
/// names are those of etcd's `etcd_server_apply_duration_seconds`, where it has such a command.
const KINDS: [(&str, &str); 18] = [
    ("", ""),
    ("v3", "Put"),
    ("v3", "DeleteRange"),
    ("v3", "Txn"),
    ("v3", "Compaction"),
    ("v3", "LeaseGrant"),
    ("v3", "LeaseRevoke"),
    ("v2", "Write"),
    ("v2", "Expire"),
    ("v3", "Tick"),
    ("v3", "ClusterMemberAttrSet"),
    ("v3", "Range"),
    ("v3", "Alarm"),
    ("v3", "LeaseRenew"),
    ("v3", "LeaseCheckpoint"),
    ("v3", "Auth"),
    ("v3", "Mirror"),
    ("v3", "LeaseRenewBatch"),
];

/// Applied v3 commands, and expired leases.
#[derive(Debug, Default)]
pub struct Applied {
    pub puts: Counter,
    pub deletes: Counter,
    pub ranges: Counter,
    pub txns: Counter,
    pub granted: Counter,
    pub revoked: Counter,
    pub expired: Counter,
    /// When the last compaction was applied, in seconds since 1970.
    pub compacted_at_s: Counter,
    /// Batches of entries that took long to apply.
    pub slow: Counter,
    pub long: LastLong,
    /// For each kind of command, the durations of those that were refused and of those that
    /// succeeded.
    times: [[StepTimes; 2]; KINDS.len()],
}

impl Applied {
    /// Counts an applied command, which is encoded in `entry`.
    pub(crate) fn add(&self, entry: &[u8], id: &RequestId, outcome: &Outcome, took: Duration) {
        let kind = Command::kind_of(entry).map(usize::from);
        if let Some(times) = kind.and_then(|kind| self.times.get(kind)) {
            times[usize::from(outcome.result.is_ok())].record(took);
        }
        match &outcome.result {
            Ok(Reply::LeaseGranted { .. }) => self.granted.increment(),
            Ok(Reply::Compacted) => {
                let since_epoch = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
                self.compacted_at_s.set(since_epoch.as_secs());
            }
            Ok(Reply::LeaseRevoked) => {
                self.revoked.increment();
                // Counter 0: no client asked for it, the lease expired.
                self.expired.add(u64::from(id.counter == 0));
            }
            Ok(reply) if self.add_ops(reply) > 1 => self.txns.increment(),
            Ok(_) | Err(_) => {}
        }
    }

    /// Counts the operations of a command. Returns their number.
    fn add_ops(&self, reply: &Reply) -> u64 {
        let counter = match reply {
            Reply::Put { .. } => &self.puts,
            Reply::Deleted { .. } => &self.deletes,
            Reply::Range(_) => &self.ranges,
            Reply::Txn(txn) => {
                let replies = txn.responses.iter();
                return replies.map(|(_, reply)| self.add_ops(reply)).sum();
            }
            // Not part of the key-value API.
            _ => return 0,
        };
        counter.increment();
        1
    }

    /// Renders `etcd_server_apply_duration_seconds`.
    pub fn render(&self, out: &mut Text) {
        out.family("etcd_server_apply_duration_seconds", "histogram");
        for ((version, op), times) in KINDS.iter().zip(&self.times) {
            for (success, times) in ["false", "true"].iter().zip(times) {
                if times.count() > 0 {
                    let labels = [("version", *version), ("op", op), ("success", success)];
                    out.durations(&labels, StepBounds::US, &[times]);
                }
            }
        }
    }
}
