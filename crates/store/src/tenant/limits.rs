//! What a tenant may use.

use alloc::format;
use alloc::string::String;

/// A limit of a tenant. The number is its code in commands and rows.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Limit {
    /// [`Store::live_bytes`](crate::Store::live_bytes). Beyond it, the tenant gets NOSPACE.
    QuotaBytes = 0,
    /// [`Store::history_bytes`](crate::Store::history_bytes). Beyond it, the history is compacted.
    HistoryBytes = 1,
    /// Keys that exist.
    Keys = 2,
    /// Leases that exist.
    Leases = 3,
    /// Keys that one command deletes or examines, and so also the keys of one lease, and the nodes
    /// of a v2 directory with a TTL. Commands are applied in order, so this bounds how long one
    /// tenant delays the writes of others.
    KeysPerWrite = 4,
    /// Open watches on one member.
    Watches = 5,
    /// Open connections to one member.
    Connections = 6,
    /// Requests per second to one member.
    RequestsPerSecond = 7,
    /// Bytes of requests and responses per second on one member.
    BytesPerSecond = 8,
}

impl Limit {
    /// All limits, in the order of their codes.
    pub const ALL: [Self; 9] = [
        Self::QuotaBytes,
        Self::HistoryBytes,
        Self::Keys,
        Self::Leases,
        Self::KeysPerWrite,
        Self::Watches,
        Self::Connections,
        Self::RequestsPerSecond,
        Self::BytesPerSecond,
    ];

    /// Its name in the API, and as a flag of `quoratectl tenant`.
    pub const fn name(self) -> &'static str {
        self.properties().0
    }

    /// The name, the default, and what a client can do when it is exceeded.
    const fn properties(self) -> (&'static str, u64, &'static str) {
        match self {
            Self::QuotaBytes => ("quota-bytes", 2 << 30, "delete keys, and compact"),
            Self::HistoryBytes => ("history-bytes", 64 << 20, "compact"),
            Self::Keys => ("max-keys", 1_000_000, "delete keys"),
            Self::Leases => ("max-leases", 100_000, "revoke leases"),
            Self::KeysPerWrite => (
                "max-keys-per-write",
                10_000,
                "use smaller ranges, and let fewer keys expire with one lease or directory",
            ),
            Self::Watches => ("max-watches", 10_000, "cancel watches"),
            // An API server opens 62 connections, and one more for each CRD. This is enough for
            // three of them with 1,600 CRDs.
            Self::Connections => ("max-connections", 5_000, "close connections"),
            Self::RequestsPerSecond => ("max-requests-per-second", 5_000, "try again later"),
            Self::BytesPerSecond => ("max-bytes-per-second", 64 << 20, "try again later"),
        }
    }

    /// The error for a client that exceeds it.
    pub(super) fn exceeded(self, value: u64) -> String {
        let (name, _, advice) = self.properties();
        format!(
            "the tenant's limit {name} of {value} is exceeded: {advice}, or ask the operator to \
             raise it"
        )
    }
}

/// A value for each [`Limit`]; 0 means no limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Limits([u64; Limit::ALL.len()]);

impl Default for Limits {
    fn default() -> Self {
        Self(Limit::ALL.map(|limit| limit.properties().1))
    }
}

impl Limits {
    /// No limits at all.
    pub const NONE: Self = Self([0; Limit::ALL.len()]);

    /// The value of a limit; 0 means no limit.
    pub fn get(&self, limit: Limit) -> u64 {
        self.0[limit as usize]
    }

    /// The same, but `u64::MAX` if there is no limit.
    pub fn max(&self, limit: Limit) -> u64 {
        match self.get(limit) {
            0 => u64::MAX,
            value => value,
        }
    }

    /// Changes some limits.
    pub fn set(&mut self, values: impl IntoIterator<Item = (Limit, u64)>) {
        for (limit, value) in values {
            self.0[limit as usize] = value;
        }
    }
}
