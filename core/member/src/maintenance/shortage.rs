//! The inputs and outputs of the decisions about a disk or memory that is too small.

use quorate_store::{AlarmKind, Operation, Revision, Store};

/// What a member's machine offers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Resources {
    /// `None` if it is unknown.
    pub disk: Option<DiskSize>,
    /// Memory for the keys and the history, in bytes; `None` for no limit.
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

/// A resource that is too small for the history.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Shortage {
    /// The disk.
    Disk,
    /// The memory.
    Memory,
    /// The quota.
    Quota,
    /// The memory that the settings allow for history.
    History,
}

/// A compaction before the end of the retention period.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct EarlyCompaction {
    /// The oldest revision afterwards.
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

/// A mirror repeats the compactions of its source.
/// A CORRUPT alarm refuses compactions, so all members would propose them until it is cleared.
pub(super) fn can_compact(store: &Store) -> bool {
    !store.is_raised(AlarmKind::Corrupt) && store.mirror().is_none()
}

pub(super) fn previous(revision: Revision) -> Revision {
    Revision::new(revision.get().saturating_sub(1))
}

/// The lowest revision up to `last` at which a compaction leaves at most `max_bytes` in the quota;
/// `last` if there is none.
pub(super) fn revision_for(store: &Store, last: Revision, max_bytes: u64) -> Revision {
    let mut low = store.oldest().min(last).get();
    let mut high = last.get();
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
