//! The sizes of batches and pages. Tests divide them, so that little data goes far beyond them.

use quorate_proto::mvccpb::KeyValue;

/// Sizes of the requests of a migration.
#[derive(Clone, Copy, Debug)]
pub struct CopyLimits {
    /// Size of the writes in a request, in bytes, unless a single revision has more.
    pub batch_bytes: usize,
    /// Size of the batches in flight, in bytes: the target receives some while it syncs others. It
    /// shrinks for a while if the target's queue is full.
    pub in_flight_bytes: usize,
    /// Size of a request that the target certainly accepts, in bytes.
    pub request_bytes: usize,
    /// Revisions by which a copy may be behind when the writes of clients are stopped.
    pub max_behind: i64,
    /// Names of keys in a response.
    pub names: i64,
    /// Concurrent requests for the TTLs of leases.
    pub ttl_requests: usize,
    /// Leases that are renewed on one stream.
    pub renewals: usize,
    /// Operations in one transaction of `--back`; at least 2. By default, etcd allows 128 for the
    /// sum of all levels of nested ones.
    pub txn_ops: usize,
    /// Keys in a range of `--verify`, and revisions in its replay of a watch.
    pub sample: i64,
}

impl CopyLimits {
    /// The default limits, divided by `divisor`, but at least 1.
    pub fn divided_by(divisor: u32) -> Self {
        let limit = |default: u32| (default / divisor).max(1);
        Self {
            batch_bytes: limit(1 << 20) as usize,
            in_flight_bytes: limit(8 << 20) as usize,
            request_bytes: limit(60 << 20) as usize,
            max_behind: limit(1_000).into(),
            names: limit(10_000).into(),
            ttl_requests: limit(64) as usize,
            renewals: limit(50) as usize,
            txn_ops: 32,
            sample: limit(100).into(),
        }
    }
}

/// The approximate size of a write, in bytes.
pub(crate) fn write_bytes(kv: &KeyValue) -> usize {
    32 + kv.key.len() + kv.value.len()
}
