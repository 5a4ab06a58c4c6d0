//! Checks that an imported member could accept writes, while etcd can still start.
//!
//! SWAP-4: etcd is not locked out if it accepted writes, and the imported member's quota, memory or
//!     disk would refuse them.

use quorate_node::{MemoryBudget, SEGMENTS_NEEDED};
use quorate_rescue::NewCluster;

/// The part of the quota that must be free, in bytes.
const MIN_FREE_BYTES: u64 = 4 << 10;

/// The limits of the server that imports.
#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    pub(super) quota_bytes: Option<u64>,
    pub(super) memory: MemoryBudget,
    /// The free space of its disk after the import.
    pub(super) free_bytes: u64,
    /// The length that its log's segments may reach.
    pub(super) segment_bytes: u64,
}

/// Why etcd's data does not fit. All sizes are in bytes.
#[derive(Debug, thiserror::Error)]
pub(super) enum Shortage {
    #[error(
        "the data takes {used} bytes, but the quota is {quota}. Unlike in etcd, v2 keys count, too. \
         Raise --quota-backend-bytes, or delete keys"
    )]
    Quota { used: u64, quota: u64 },
    #[error(
        "the keys need a memory limit of {} MiB, but it is {} MiB. Raise --memory-limit-bytes or \
         the container's limit, or delete keys",
        .needed >> 20, .limit >> 20
    )]
    Memory { needed: u64, limit: u64 },
    #[error(
        "the first {keys} keys already need more than the memory limit of {} MiB. Raise \
         --memory-limit-bytes or the container's limit: `quorate util import` into another \
         directory prints what is needed. If most of these keys are deleted, compact etcd first",
        .limit >> 20
    )]
    ManyKeys { keys: usize, limit: u64 },
    #[error(
        "besides a copy of the data, the disk needs {} MiB free for the log, but has {} MiB. Free \
         some space, or expand the disk",
        .needed.div_ceil(1 << 20), .free >> 20
    )]
    Disk { needed: u64, free: u64 },
}

impl Limits {
    pub(super) fn check(self, cluster: &NewCluster) -> Result<(), Shortage> {
        if cluster.keys_memory_bytes > self.memory.keys_bytes() {
            let needed = MemoryBudget::limit_for_keys(cluster.keys_memory_bytes);
            return Err(Shortage::Memory { needed, limit: self.memory.bytes });
        }
        if let Some(quota) = self.quota_bytes
            && cluster.quota_bytes + MIN_FREE_BYTES > quota
        {
            return Err(Shortage::Quota { used: cluster.quota_bytes, quota });
        }
        // Two further checkpoints take about as much as the keys do in memory.
        let needed = SEGMENTS_NEEDED * self.segment_bytes + cluster.keys_memory_bytes;
        if self.free_bytes < needed {
            return Err(Shortage::Disk { needed, free: self.free_bytes });
        }
        Ok(())
    }
}
