//! Keeps the state of all stores within a member's memory.
//!
//! The live keys may take seven eighths of the memory for the state, and the history takes what
//! they leave. Members may have different limits, and `apply` knows none of them: like a full disk,
//! a full memory only makes its member propose compactions and its alarm. The leader also compacts
//! for the voter with the least memory (`consensus::memory`).
//!
//! UPKEEP-7: history that does not fit into the memory is compacted, that of the largest stores
//!     first. Only live keys that do not fit raise the alarm, and a large excess of history that
//!     cannot be compacted.
//!
//! Source: docs/decisions/006-full-disk.md.

use quorate_store::{ReplicatedState, Revision, Store, StoreId};

use super::shortage::{APPLY_MS, EarlyCompaction, STORES_PER_MS, Shortage, can_compact, previous};
use crate::clocks::Monotonic;

#[derive(Debug, Default)]
pub(super) struct MemoryUpkeep {
    pub(super) usage: MemoryUse,
    next_check_ms: u64,
    /// The default store's oldest revision when compactions were proposed, until the next check.
    proposed_at: Option<Revision>,
}

/// The approximate memory of all stores at the last check, in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemoryUse {
    /// The live keys, and an excess of history that this cluster cannot compact.
    pub keys_bytes: u64,
    /// The limit on that.
    pub max_keys_bytes: u64,
    /// What counts against the quotas. Versions can share a value in the log, so a member that
    /// receives the state may need more disk space than this one.
    pub stored_bytes: u64,
    /// The keys have exceeded their limit, and are not yet a tenth below it.
    pub is_full: bool,
}

impl MemoryUpkeep {
    /// `state_bytes` is this member's memory for the state. The history must fit into `min_bytes`.
    pub(super) fn decide(
        &mut self,
        now: Monotonic,
        state: &ReplicatedState,
        (state_bytes, min_bytes): (u64, u64),
        leads: bool,
    ) -> Vec<EarlyCompaction> {
        // Fast writes can fill the memory again before the time for a compaction is over.
        let is_applied =
            self.proposed_at.is_some_and(|oldest| oldest < state.default_store().oldest());
        if now.0 < self.next_check_ms && !is_applied {
            return Vec::new();
        }
        self.proposed_at = None;
        self.next_check_ms = now.0 + state.tenant_count() as u64 / STORES_PER_MS;
        let (mut keys_bytes, mut pinned_bytes, mut histories) = (0, 0, Vec::new());
        let mut stored_bytes = 0;
        for (id, store) in state.stores(StoreId::DEFAULT) {
            stored_bytes += store.live_bytes_after_purge();
            keys_bytes += store.live_memory_bytes();
            // UPKEEP-5. Another compaction would not help either.
            if !store.is_purged() {
                continue;
            }
            if can_compact(state, store) {
                histories.push((store.history_memory_bytes(), id, store));
            } else {
                pinned_bytes += store.history_memory_bytes();
            }
        }
        let max_keys_bytes = state_bytes - state_bytes / 8;
        let max_bytes = min_bytes - (keys_bytes + pinned_bytes).min(min_bytes - min_bytes / 8);
        // History that cannot be compacted displaces other history. It raises the alarm only if the
        // state exceeds its memory by a quarter, so that suspending a tenant does not stop others.
        keys_bytes += pinned_bytes.saturating_sub(state_bytes / 8 * 3);
        let margin = if self.usage.is_full { max_keys_bytes / 10 } else { 0 };
        self.usage = MemoryUse {
            keys_bytes,
            max_keys_bytes,
            stored_bytes,
            is_full: keys_bytes > max_keys_bytes - margin,
        };
        // A follower first gives the leader time to compact.
        let tolerance = if leads { 0 } else { max_bytes / 8 };
        let bytes: u64 = histories.iter().map(|(bytes, ..)| bytes).sum();
        if bytes.saturating_sub(tolerance) <= max_bytes {
            return Vec::new();
        }
        self.next_check_ms += APPLY_MS;
        self.proposed_at = Some(state.default_store().oldest());
        shorten(histories, max_bytes / 4 * 3)
    }
}

/// Compacts histories of these sizes to `max_bytes` in all. Each store gets an equal share, and
/// leaves what it does not need to the others.
fn shorten(mut histories: Vec<(u64, StoreId, &Store)>, mut max_bytes: u64) -> Vec<EarlyCompaction> {
    histories.sort_unstable_by_key(|(bytes, id, _)| (*bytes, *id));
    let remaining_stores = (1..=histories.len() as u64).rev();
    let compactions = histories.into_iter().zip(remaining_stores);
    let compactions = compactions.filter_map(|((bytes, id, store), remaining_stores)| {
        let share = bytes.min(max_bytes / remaining_stores);
        max_bytes -= share;
        // Estimate from the average size how many changes exceed the share.
        let change_bytes = (bytes / store.history_len().max(1) as u64).max(1);
        let excess = (bytes - share).div_ceil(change_bytes) as usize;
        let revision = store.revision_at(excess.min(store.history_len().checked_sub(1)?))?;
        let revision = revision.min(previous(store.revision()));
        (excess > 0 && revision > store.oldest()).then_some(EarlyCompaction {
            store: id,
            revision,
            shortage: Shortage::Memory,
        })
    });
    compactions.collect()
}
