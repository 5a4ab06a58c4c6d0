//! What a tenant may use.

use alloc::format;
use alloc::string::String;

/// The limits whose default is the quota divided by a number, and their minimum. `apply` uses this
/// table, so it is part of the log's format. Checkpoints copy the memory of the state, and a member
/// keeps three of them.
const FOLLOW_QUOTA: [(Limit, u64, u64); 2] =
    [(Limit::MemoryBytes, 4, 16 << 20), (Limit::LogBytesPerSecond, 1_024, 64 << 10)];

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
    /// [`Store::memory_bytes`](crate::Store::memory_bytes), and again the memory of its connections
    /// to one member.
    MemoryBytes = 7,
    /// Bytes per second that it writes to the log, and so to the backup, through all members.
    LogBytesPerSecond = 8,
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
        Self::MemoryBytes,
        Self::LogBytesPerSecond,
    ];

    /// Its name in the API, and as a flag of `quoratectl tenant`.
    pub const fn name(self) -> &'static str {
        self.properties().0
    }

    /// The name, the default, and what a client can do when it is exceeded.
    const fn properties(self) -> (&'static str, u64, &'static str) {
        match self {
            Self::QuotaBytes => ("quota-bytes", 2 << 30, "delete keys and compact"),
            Self::HistoryBytes => ("history-bytes", 64 << 20, "compact"),
            Self::Keys => ("max-keys", 1_000_000, "delete keys"),
            Self::Leases => ("max-leases", 100_000, "revoke leases"),
            Self::KeysPerWrite => (
                "max-keys-per-write",
                10_000,
                "use smaller ranges and fewer expiring keys per lease or directory",
            ),
            Self::Watches => ("max-watches", 10_000, "cancel watches"),
            // An API server opens 62 connections, and one more for each CRD. This is enough for
            // three of them with 1,600 CRDs.
            Self::Connections => ("max-connections", 5_000, "close connections"),
            Self::MemoryBytes => ("memory-bytes", 512 << 20, "delete keys and directories"),
            Self::LogBytesPerSecond => {
                ("log-bytes-per-second", 2 << 20, "reduce the write rate, retry later")
            }
        }
    }

    /// The error for a client that exceeds it.
    pub(super) fn exceeded(self, value: u64) -> String {
        let (name, _, advice) = self.properties();
        format!(
            "the tenant's {name} limit of {value} was exceeded: {advice}, or ask the operator to \
             raise it"
        )
    }
}

/// A value for each [`Limit`]; 0 means no limit.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct TenantLimits([u64; Limit::ALL.len()]);

impl Default for TenantLimits {
    fn default() -> Self {
        Self(Limit::ALL.map(|limit| limit.properties().1))
    }
}

impl TenantLimits {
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

    /// Changes some limits. Those on the memory and the log follow a new quota, if they have the
    /// default for the old one and are not changed, too.
    pub fn set(&mut self, values: impl IntoIterator<Item = (Limit, u64)>) {
        let (before, mut is_set) = (*self, [false; Limit::ALL.len()]);
        for (limit, value) in values {
            (self.0[limit as usize], is_set[limit as usize]) = (value, true);
        }
        for (limit, divisor, min) in FOLLOW_QUOTA {
            let default = |limits: &Self| match limits.get(Limit::QuotaBytes) {
                0 => 0,
                quota_bytes => (quota_bytes / divisor).max(min),
            };
            if !is_set[limit as usize] && before.get(limit) == default(&before) {
                self.0[limit as usize] = default(self);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Limit::{LogBytesPerSecond, MemoryBytes, QuotaBytes};
    use super::*;

    #[test]
    fn memory_and_log_follow_the_quota_until_they_are_set() {
        let mut limits = TenantLimits::default();
        for (values, expected) in [
            (&[(QuotaBytes, 8 << 30)][..], [2 << 30, 8 << 20]),
            (&[(QuotaBytes, 0)], [0, 0]),
            (&[(QuotaBytes, 1)], [16 << 20, 64 << 10]),
            (&[(MemoryBytes, 16 << 20), (QuotaBytes, 1 << 30)], [16 << 20, 1 << 20]),
            (&[(QuotaBytes, 2 << 30)], [16 << 20, 2 << 20]),
        ] {
            limits.set(values.iter().copied());
            assert_eq!([MemoryBytes, LogBytesPerSecond].map(|limit| limits.get(limit)), expected);
        }
    }
}
