//! Divides a member's anonymous memory among its state, its queues and its requests.
//!
//! A member that receives another member's state has two states for a while, and a deletion of all
//! keys nearly doubles one. So the state may grow to half of what the process and the queues leave.
//! Requests share all that the state does not use at the moment (`quorate_net::memory`).
//!
//! Source: docs/decisions/006-full-disk.md, docs/decisions/030-memory-account.md.

use quorate_member::MemoryUse;
use quorate_member::admission::REQUEST_BYTES;

use crate::config::Config;

/// The memory of an empty member, in bytes.
const PROCESS_BYTES: u64 = 16 << 20;
/// The pool has at least this multiple of the longest request.
const MIN_POOL_REQUESTS: u64 = 12;
/// The memory of an entry in the backlog of the backup, with unused capacity, in bytes.
const BACKLOG_ENTRY_BYTES: u64 = 48;

/// The limit on a member's anonymous memory. Its methods return shares of it. Each queue but the
/// backup's also has a fixed limit, which applies from about 4 GiB on.
#[derive(Clone, Copy, Debug)]
pub struct MemoryBudget {
    /// The limit, in bytes.
    pub bytes: u64,
    max_request_bytes: u64,
    /// The limit is that of a flag.
    is_fixed: bool,
}

impl MemoryBudget {
    /// The flag, or else the limit of the process's control group or machine.
    pub fn of(config: &Config) -> Self {
        Self {
            bytes: config.memory_limit_bytes.unwrap_or_else(quorate_os::memory_limit_bytes),
            max_request_bytes: config.max_request_bytes,
            is_fixed: config.memory_limit_bytes.is_some(),
        }
    }

    /// The budget with the present limit of the control group. Only the state and the pool
    /// follow that: the queues keep the sizes of the start.
    #[must_use]
    pub fn current(self) -> Self {
        if self.is_fixed {
            return self;
        }
        Self { bytes: quorate_os::memory_limit_bytes(), ..self }
    }

    /// A limit within which live keys of `keys_bytes` fit, with a tenth to spare, in bytes. It is a
    /// multiple of 1 MiB.
    pub fn limit_for_keys(keys_bytes: u64) -> u64 {
        let state_bytes = (keys_bytes + keys_bytes / 10).div_ceil(7) * 8;
        ((2 * state_bytes + PROCESS_BYTES).div_ceil(3) * 4).next_multiple_of(1 << 20)
    }

    /// For the live keys, in bytes. Beyond that, the member raises the NOSPACE alarm.
    pub fn keys_bytes(self) -> u64 {
        MemoryUse::keys_share(self.state_bytes())
    }

    /// For the keys and the history, in bytes.
    pub fn state_bytes(self) -> u64 {
        let rest = (self.bytes - self.bytes / 4).saturating_sub(PROCESS_BYTES);
        // With a very low limit, the fixed overhead would leave nothing for the state.
        (rest / 2).max(self.bytes / 8)
    }

    /// For each queue of requests or frames, in bytes. The longest request fits, also as JSON.
    pub(crate) fn queue_bytes(self) -> usize {
        count((self.bytes / 16).max(5 * self.max_request_bytes))
    }

    /// For the entries that wait for the disk, in bytes. A leader has fewer in flight.
    pub(crate) fn unsynced_bytes(self) -> usize {
        count((self.bytes / 8).clamp(16 << 20, 64 << 20))
    }

    /// For the process, the state and the pool together, in bytes.
    pub fn planned_bytes(self) -> u64 {
        // The guard begins to close connections at seven eighths. A sixteenth is for Raft's queues.
        self.bytes / 16 * 13
    }

    /// For all requests and responses, while the state and the idle connections have `used_bytes`.
    pub(crate) fn pool_bytes(self, used_bytes: u64) -> u64 {
        let rest = self.planned_bytes().saturating_sub(PROCESS_BYTES + used_bytes);
        // The longest request must fit, or a full member could not be told to delete anything.
        rest.max(self.bytes / 16).max(MIN_POOL_REQUESTS * self.max_request_bytes)
    }

    /// For the writes that wait for room among those in flight, in bytes. The pool counts them,
    /// too.
    pub(crate) fn line_bytes(self) -> u64 {
        4 * self.queue_bytes() as u64
    }

    pub(crate) fn waiting_requests(self) -> usize {
        count(self.queue_bytes() as u64 / REQUEST_BYTES)
    }

    pub(crate) fn backlog_entries(self) -> usize {
        count(self.bytes / 32 / BACKLOG_ENTRY_BYTES).max(1)
    }
}

fn count(number: u64) -> usize {
    usize::try_from(number).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_fit_into_the_limit_that_is_advised_for_them() {
        for keys_bytes in [10 << 20, 123_456_789, 1 << 40] {
            let bytes = MemoryBudget::limit_for_keys(keys_bytes);
            let allowed_bytes =
                MemoryBudget { bytes, max_request_bytes: 0, is_fixed: true }.keys_bytes();
            assert!((keys_bytes..keys_bytes + keys_bytes / 5).contains(&allowed_bytes));
        }
    }

    #[test]
    fn two_states_and_the_queues_fit_into_any_budget() {
        for bytes in [32 << 20, 256 << 20, 1 << 40, u64::MAX] {
            let max_request_bytes = 3 << 19;
            let budget = MemoryBudget { bytes, max_request_bytes, is_fixed: true };
            let rest = bytes - PROCESS_BYTES - 2 * budget.state_bytes();
            assert!(rest >= bytes / 4 && budget.state_bytes() >= bytes / 8);
            assert!(budget.queue_bytes() as u64 > 4 * max_request_bytes);
        }
    }
}
