//! The inputs and outputs of the decisions about a disk or memory that is too small.

use quorate_accounts::max_holding;
use quorate_store::{AlarmKind, Operation, ReplicatedState, Revision, Store, StoreId};

/// Time for an early compaction to be applied, in milliseconds. One that is proposed twice is
/// refused the second time.
pub(super) const APPLY_MS: u64 = 200;
/// A check visits all stores, so the next one waits a millisecond for this number of them.
pub(super) const STORES_PER_MS: u64 = 10;

/// What a member's machine offers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resources {
    /// `None` if it is unknown.
    pub disk: Option<DiskSize>,
    /// Memory for the keys and the history of all stores, in bytes; `None` for no limit.
    pub state_bytes: Option<u64>,
}

/// The space for a data directory, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskSize {
    /// The free space of its file system.
    pub free_bytes: u64,
    /// That, and the size of its files.
    pub total_bytes: u64,
}

impl DiskSize {
    /// The size up to which each of `tenants` may grow, if all stores have `stored_bytes`.
    pub(crate) fn share_bytes(self, stored_bytes: u64, tenants: u64) -> u64 {
        let file_bytes = self.total_bytes.saturating_sub(self.free_bytes);
        // Versions that share a value here each have a copy after a state transfer.
        max_holding(self.total_bytes, file_bytes.max(stored_bytes), tenants)
    }
}

/// A resource that is too small for the history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Shortage {
    /// The disk.
    Disk,
    /// The memory.
    Memory,
    /// The quota of the default store.
    Quota,
}

/// A compaction before the end of the retention period.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EarlyCompaction {
    /// The store to compact.
    pub store: StoreId,
    /// Its oldest revision afterwards. Its client may want to compact the latest one, so that is
    /// used only for a tenant that can no longer write.
    pub revision: Revision,
    /// The reason.
    pub shortage: Shortage,
}

impl EarlyCompaction {
    /// The command to propose.
    pub fn operation(&self) -> Operation {
        let revision = self.revision.to_wire();
        Operation::Compact { revision }
    }
}

/// A mirror repeats the compactions of its source, and a tenant that is not served stays unchanged.
/// A CORRUPT alarm refuses compactions, so all members would propose them until it is cleared.
pub(super) fn can_compact(state: &ReplicatedState, store: &Store) -> bool {
    let is_corrupt =
        store.is_raised(AlarmKind::Corrupt) || state.is_raised_for_cluster(AlarmKind::Corrupt);
    !is_corrupt && store.is_time_running()
}

pub(super) fn previous(revision: Revision) -> Revision {
    Revision::new(revision.get().saturating_sub(1))
}

/// The lowest revision up to `last` at which a compaction leaves at most `max_bytes` in the quota;
/// `last` if there is none.
pub(super) fn revision_for(store: &Store, last: Revision, max_bytes: u64) -> Revision {
    let (mut low, mut high) = (store.oldest().min(last).get(), last.get());
    while low < high {
        let middle = low.midpoint(high);
        if store.live_bytes_after_compaction(Revision::new(middle)) <= max_bytes {
            high = middle;
        } else {
            low = middle + 1;
        }
    }
    Revision::new(high)
}
