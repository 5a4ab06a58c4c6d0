//! Compacts the history of a tenant that approaches its share of the disk.
//!
//! Admission refuses the tenant's writes beyond that share. Both compare the same size with the
//! same [`DiskSize::share_bytes`], and neither waits for another store.
//!
//! UPKEEP-9: a tenant stays beyond its share only if its live keys fill fifteen sixteenths of it.
//!
//! Source: docs/decisions/024-accounts.md.

use quorate_store::{ReplicatedState, Revision, Store, StoreId};

use super::shortage::{APPLY_MS, DiskSize, EarlyCompaction, STORES_PER_MS, Shortage, can_compact};
use crate::clocks::Monotonic;

#[derive(Debug, Default)]
pub(super) struct ShareUpkeep {
    next_check_ms: u64,
}

impl ShareUpkeep {
    /// `stored_bytes` is the size of all stores.
    pub(super) fn decide(
        &mut self,
        now: Monotonic,
        state: &ReplicatedState,
        disk: DiskSize,
        stored_bytes: u64,
    ) -> Vec<EarlyCompaction> {
        if now.0 < self.next_check_ms {
            return Vec::new();
        }
        let tenants = state.tenant_count() as u64;
        self.next_check_ms = now.0 + APPLY_MS + tenants / STORES_PER_MS;
        let share_bytes = disk.share_bytes(stored_bytes, tenants);
        let compactions = state.stores(StoreId(1)).filter_map(|(id, store)| {
            let revision = compaction(store, share_bytes)?;
            can_compact(state, store).then_some(EarlyCompaction {
                store: id,
                revision,
                shortage: Shortage::Disk,
            })
        });
        compactions.collect()
    }
}

fn compaction(store: &Store, share_bytes: u64) -> Option<Revision> {
    let bytes = store.live_bytes_after_purge();
    if bytes <= share_bytes / 8 * 7 {
        return None;
    }
    // The latest revision is left to the tenant's clients, as long as they can write a newer one.
    let mut high = store.revision().get() - u64::from(bytes <= share_bytes);
    let mut low = store.oldest().get() + 1;
    let bytes_after = |revision| store.live_bytes_after_compaction(Revision::new(revision));
    // Compactions that gain little would only end the tenant's watches.
    if low > high || bytes - bytes_after(high) <= share_bytes / 16 {
        return None;
    }
    // Each compaction enlarges the share, so one removes about a quarter of the store.
    while low < high {
        let middle = low.midpoint(high);
        if bytes_after(middle) <= bytes / 4 * 3 {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Some(Revision::new(high))
}
