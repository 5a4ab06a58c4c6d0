//! Keeps the state within a member's memory.
//!
//! The live keys may take seven eighths of the memory for the state, and the history takes what
//! they leave. Members may have different limits, and `apply` knows none of them: like a full disk,
//! a full memory only makes its member propose compactions and its alarm. The leader also compacts
//! for the voter with the least memory (`consensus::memory`).
//!
//! MAINTENANCE-7: history that does not fit into the memory is compacted. Only live keys that do
//!     not fit raise the alarm, and a large excess of history that cannot be compacted.
//! MAINTENANCE-9: steps that fit into a [`MemoryRoom`] raise no alarm by themselves, and keys that
//!     fitted before their deletion fit again, unless the history must be kept. Deletions alone
//!     need no room.
//!
//! Source: docs/decisions/006-full-disk.md.

use quorate_store::{MemoryGrowth, ReplicatedState, Store};

use super::compactor::Demand;
use super::shortage::{EarlyCompaction, Shortage, can_compact, previous};

/// The approximate memory of the state at the last check, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    /// The whole state.
    pub total_bytes: u64,
    /// The live keys, and an excess of history that this cluster cannot compact.
    pub keys_bytes: u64,
    /// The limit on that.
    pub max_keys_bytes: u64,
    /// The keys have exceeded their limit, and are not yet a tenth below it.
    pub is_full: bool,
    /// The smallest memory for the state among the voters, as far as this member knows them.
    pub voter_state_bytes: Option<u64>,
}

/// How much more the smallest voter can hold before it raises the alarm.
#[derive(Clone, Copy, Debug)]
pub struct MemoryRoom {
    /// In bytes.
    pub free_bytes: u64,
    /// Only clients compact, so the history counts like live keys.
    pub counts_history: bool,
}

impl MemoryRoom {
    pub(super) fn new(store: &Store, state_bytes: u64, counts_history: bool) -> Self {
        let history_bytes = if counts_history { store.history_memory_bytes() } else { 0 };
        let used_bytes = store.live_memory_bytes() + history_bytes;
        let free_bytes = MemoryUse::keys_share(state_bytes).saturating_sub(used_bytes);
        Self { free_bytes, counts_history }
    }

    /// The room that these steps need at their peak, in bytes (MAINTENANCE-9).
    pub fn needed_bytes(&self, steps: impl Iterator<Item = MemoryGrowth>) -> u64 {
        let mut sum = MemoryGrowth::default();
        let mut peak_live_bytes = 0;
        for step in steps {
            sum += step;
            peak_live_bytes = sum.live_bytes.max(peak_live_bytes);
        }
        if !sum.has_put {
            // Their tombstones take memory, but only a deletion lets a compaction free a key.
            return 0;
        }
        if self.counts_history { sum.total_bytes } else { peak_live_bytes.cast_unsigned() }
    }
}

impl MemoryUse {
    /// The part of a member's memory for the state that live keys may take, in bytes.
    pub fn keys_share(state_bytes: u64) -> u64 {
        state_bytes - state_bytes / 8
    }

    /// `state_bytes` is this member's memory for the state. With `keeps_history`, only clients
    /// compact.
    pub(super) fn update(
        &mut self,
        state: &ReplicatedState,
        state_bytes: u64,
        keeps_history: bool,
    ) {
        let store = state.store();
        let mut keys_bytes = store.live_memory_bytes();
        if store.is_purged() && keeps_history {
            keys_bytes += store.history_memory_bytes();
        } else if store.is_purged() && !can_compact(store) {
            // Such history raises the alarm only if the state exceeds its memory by a quarter.
            keys_bytes += store.history_memory_bytes().saturating_sub(state_bytes / 8 * 3);
        }
        let max_keys_bytes = Self::keys_share(state_bytes);
        let margin = if self.is_full { max_keys_bytes / 10 } else { 0 };
        let is_full = keys_bytes > max_keys_bytes - margin;
        *self = Self {
            total_bytes: state.memory_bytes(),
            keys_bytes,
            max_keys_bytes,
            is_full,
            ..*self
        };
    }
}

/// The oldest revision that the memory can afford, unless all history fits. The state must fit into
/// `state_bytes`, and its history also into `history_bytes`.
pub(super) fn demand(store: &Store, state_bytes: u64, history_bytes: u64) -> Option<Demand> {
    // MAINTENANCE-5. Until the purge, another compaction would not help either.
    if !store.is_purged() {
        return None;
    }
    let free_bytes =
        state_bytes - store.live_memory_bytes().min(MemoryUse::keys_share(state_bytes));
    let max_bytes = free_bytes.min(history_bytes);
    let bytes = store.history_memory_bytes();
    if bytes <= max_bytes {
        return None;
    }
    // Estimate from the average size how many changes exceed three quarters of the limit.
    let change_bytes = (bytes / store.history_len().max(1) as u64).max(1);
    let excess = (bytes - max_bytes / 4 * 3).div_ceil(change_bytes) as usize;
    let revision = store.revision_at(excess.min(store.history_len().checked_sub(1)?))?;
    // A client may want to compact the latest revision.
    let revision = revision.min(previous(store.revision()));
    if revision <= store.oldest() {
        return None;
    }
    let shortage = if free_bytes < history_bytes { Shortage::Memory } else { Shortage::History };
    let is_urgent = bytes.saturating_sub(free_bytes / 8) > free_bytes;
    Some(Demand { compaction: EarlyCompaction { revision, shortage }, is_urgent })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn maintenance_9_steps_need_room_for_their_peak_or_for_all_their_history() {
        let growth = |live_bytes| MemoryGrowth { live_bytes, total_bytes: 1_000, has_put: true };
        let needed = |counts_history, steps: [i64; 3]| {
            let room = MemoryRoom::new(&Store::default(), 8_000, counts_history);
            assert_eq!(room.free_bytes, 7_000);
            room.needed_bytes(steps.into_iter().map(growth))
        };
        assert_eq!(needed(false, [500, 200, -700]), 700);
        assert_eq!(needed(false, [-700, 500, 100]), 0);
        assert_eq!(needed(true, [-700, 500, 100]), 3_000);
    }

    #[test]
    fn maintenance_9_deletions_alone_need_no_room() {
        let room = MemoryRoom { free_bytes: 0, counts_history: true };
        let deletion = MemoryGrowth { live_bytes: -100, total_bytes: 60, has_put: false };
        let put = MemoryGrowth { live_bytes: 100, total_bytes: 110, has_put: true };
        assert_eq!(room.needed_bytes([deletion, deletion].into_iter()), 0);
        assert_eq!(room.needed_bytes([put, deletion].into_iter()), 170);
    }
}
