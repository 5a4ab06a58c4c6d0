//! Keeps the state within a member's memory.
//!
//! The live keys may take seven eighths of the memory for the state, and the history takes what
//! they leave. Members may have different limits, and `apply` knows none of them: like a full disk,
//! a full memory only makes its member propose compactions and its alarm. The leader also compacts
//! for the voter with the least memory (`consensus::memory`).
//!
//! MAINTENANCE-7: history that does not fit into the memory is compacted. Only live keys that do
//!     not fit raise the alarm, and a large excess of history that cannot be compacted.
//!
//! Source: docs/decisions/006-full-disk.md.

use quorate_store::{Revision, Store};

use super::shortage::{APPLY_MS, EarlyCompaction, Shortage, can_compact, previous};
use crate::clocks::Monotonic;

#[derive(Debug, Default)]
pub(super) struct MemoryMaintenance {
    pub(super) usage: MemoryUse,
    next_check_ms: u64,
    /// The oldest revision when a compaction was proposed, until the next check.
    proposed_at: Option<Revision>,
}

/// The approximate memory of the state at the last check, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    /// The live keys, and an excess of history that this cluster cannot compact.
    pub keys_bytes: u64,
    /// The limit on that.
    pub max_keys_bytes: u64,
    /// The keys have exceeded their limit, and are not yet a tenth below it.
    pub is_full: bool,
}

impl MemoryMaintenance {
    /// `state_bytes` is this member's memory for the state. The history must fit into `min_bytes`.
    pub(super) fn decide(
        &mut self,
        now: Monotonic,
        store: &Store,
        state_bytes: u64,
        min_bytes: u64,
        leads: bool,
    ) -> Option<EarlyCompaction> {
        // Fast writes can fill the memory again before the time for a compaction is over.
        let is_applied = self.proposed_at.is_some_and(|oldest| oldest < store.oldest());
        if now.0 < self.next_check_ms && !is_applied {
            return None;
        }
        self.proposed_at = None;
        self.next_check_ms = now.0;
        self.measure(store, state_bytes);
        // MAINTENANCE-5. Until the purge, another compaction would not help either.
        if !store.is_purged() || !can_compact(store) {
            return None;
        }
        let max_bytes = min_bytes - store.live_memory_bytes().min(min_bytes - min_bytes / 8);
        // A follower first gives the leader time to compact.
        let tolerance = if leads { 0 } else { max_bytes / 8 };
        if store.history_memory_bytes().saturating_sub(tolerance) <= max_bytes {
            return None;
        }
        self.next_check_ms = now.0 + APPLY_MS;
        self.proposed_at = Some(store.oldest());
        shorten(store, max_bytes / 4 * 3)
    }

    fn measure(&mut self, store: &Store, state_bytes: u64) {
        let mut keys_bytes = store.live_memory_bytes();
        if store.is_purged() && !can_compact(store) {
            // Such history raises the alarm only if the state exceeds its memory by a quarter.
            keys_bytes += store.history_memory_bytes().saturating_sub(state_bytes / 8 * 3);
        }
        let max_keys_bytes = state_bytes - state_bytes / 8;
        let margin = if self.usage.is_full { max_keys_bytes / 10 } else { 0 };
        let is_full = keys_bytes > max_keys_bytes - margin;
        self.usage = MemoryUse { keys_bytes, max_keys_bytes, is_full };
    }
}

/// The compaction that leaves about `max_bytes` of history.
fn shorten(store: &Store, max_bytes: u64) -> Option<EarlyCompaction> {
    let bytes = store.history_memory_bytes();
    // Estimate from the average size how many changes exceed the limit.
    let change_bytes = (bytes / store.history_len().max(1) as u64).max(1);
    let excess = bytes.saturating_sub(max_bytes).div_ceil(change_bytes) as usize;
    let revision = store.revision_at(excess.min(store.history_len().checked_sub(1)?))?;
    // A client may want to compact the latest revision.
    let revision = revision.min(previous(store.revision()));
    (revision > store.oldest()).then_some(EarlyCompaction { revision, shortage: Shortage::Memory })
}
