//! The sizes of batches and pages. Tests divide them, so that little data goes far beyond them.

/// Sizes of the requests of a migration.
#[derive(Clone, Copy)]
pub(super) struct Limits {
    /// Size of the writes in a request, in bytes, unless a single revision has more.
    pub(super) batch_bytes: usize,
    /// Size of the batches in flight, in bytes: the target receives some while it syncs others. A
    /// member of seven queues 9 MiB.
    pub(super) in_flight_bytes: usize,
    /// Size of a request that the target certainly accepts, in bytes.
    pub(super) request_bytes: usize,
    /// Revisions by which a copy may be behind when the writes of clients are stopped.
    pub(super) max_behind: i64,
    /// Names of keys in a response.
    pub(super) names: i64,
    /// Concurrent requests for the TTLs of leases.
    pub(super) ttl_requests: usize,
    /// Leases that are renewed on one stream.
    pub(super) renewals: usize,
}

impl Limits {
    pub(super) fn divided_by(divisor: u32) -> Self {
        let limit = |default: u32| (default / divisor).max(1);
        Self {
            batch_bytes: limit(1 << 20) as usize,
            in_flight_bytes: limit(8 << 20) as usize,
            request_bytes: limit(60 << 20) as usize,
            max_behind: limit(1_000).into(),
            names: limit(10_000).into(),
            ttl_requests: limit(64) as usize,
            renewals: limit(50) as usize,
        }
    }
}
