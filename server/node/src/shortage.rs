//! Tells `Maintenance` what the machine offers, and logs and counts what it does about a shortage.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use quorate_member::{
    DiskSize, EarlyCompaction, KindPolicy, KindSizes, MemoryUse, Resources, Shortage,
};
use quorate_metrics::Counter;
use quorate_net::RecentErrors;
use tokio::sync::watch;

use crate::budget::MemoryBudget;
use crate::mutex::Mutex;

/// Minimum time between two warnings about one cause of compactions, or about one kind.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// For each shortage, its label in the metrics and its text in the log.
const CAUSES: [(Shortage, &str, &str); 4] = [
    (Shortage::Disk, "disk", "not enough disk space"),
    (Shortage::Memory, "memory", "the memory limit is too low"),
    (Shortage::Quota, "quota", "the quota is full"),
    (Shortage::History, "history", "it exceeds --history-memory-bytes"),
];

/// The shortages of a member since its start.
#[derive(Debug)]
pub struct Shortages {
    /// The early compactions that this member has proposed, in the order of [`CAUSES`].
    compactions: [Counter; CAUSES.len()],
    /// Its memory.
    pub budget: MemoryBudget,
    memory_use: Mutex<MemoryUse>,
    /// A copy of [`MemoryUse::is_full`], which each write reads.
    is_memory_full: AtomicBool,
    disk_size: watch::Receiver<Option<DiskSize>>,
    kinds: Mutex<Arc<KindSizes>>,
    /// By kind, or by the label of a cause.
    warnings: Mutex<RecentErrors<String>>,
}

impl Shortages {
    pub(crate) fn new(
        disk_size: watch::Receiver<Option<DiskSize>>,
        budget: MemoryBudget,
        policy: KindPolicy,
    ) -> Self {
        Self {
            compactions: Default::default(),
            budget,
            kinds: Mutex::new(Arc::new(KindSizes::new(policy))),
            memory_use: Mutex::default(),
            is_memory_full: AtomicBool::new(false),
            disk_size,
            warnings: Mutex::default(),
        }
    }

    /// The number of early compactions that this member has proposed, by the label of their cause.
    pub fn early_compactions(&self) -> impl Iterator<Item = (&'static str, u64)> {
        CAUSES.iter().zip(&self.compactions).map(|((_, label, _), count)| (*label, count.get()))
    }

    /// The memory of the keys at the last tick.
    pub fn memory_use(&self) -> MemoryUse {
        *self.memory_use.lock()
    }

    pub(crate) fn is_memory_full(&self) -> bool {
        self.is_memory_full.load(Relaxed)
    }

    pub(crate) fn resources(&self) -> Resources {
        Resources {
            disk: *self.disk_size.borrow(),
            state_bytes: Some(self.budget.current().state_bytes()),
        }
    }

    pub(crate) fn publish(&self, usage: MemoryUse) {
        *self.memory_use.lock() = usage;
        let keys_bytes = usage.keys_bytes;
        let memory_limit_bytes = self.budget.current().bytes;
        match (self.is_memory_full.swap(usage.is_full, Relaxed), usage.is_full) {
            (false, true) => tracing::error!(
                keys_bytes,
                memory_limit_bytes,
                "keys, leases and users no longer fit in memory: delete some or raise the limit"
            ),
            (true, false) => tracing::info!(keys_bytes, "keys fit in memory again"),
            (false, false) | (true, true) => {}
        }
    }

    /// The Kubernetes objects in the store, once that has 80 % of its quota.
    pub fn kinds(&self) -> Arc<KindSizes> {
        self.kinds.lock().clone()
    }

    pub(crate) fn publish_kinds(&self, kinds: Arc<KindSizes>) {
        if let Some((kind, growth_bytes)) = kinds.growing()
            && self.warnings.lock().is_new(kind.clone(), WARNING_INTERVAL, Instant::now())
        {
            tracing::warn!(
                kind,
                growth_bytes,
                "over 80% of the quota is used, and this kind of Kubernetes objects has grown most \
                 since; if it keeps growing at a full quota, its writes are rejected"
            );
        }
        *self.kinds.lock() = kinds;
    }

    pub(crate) fn report(&self, compaction: &EarlyCompaction) {
        let mut causes = CAUSES.iter().zip(&self.compactions);
        let found = causes.find(|((shortage, ..), _)| *shortage == compaction.shortage);
        let ((_, label, cause), count) = found.expect("all shortages are listed");
        count.increment();
        if self.warnings.lock().is_new((*label).to_owned(), WARNING_INTERVAL, Instant::now()) {
            let revision = compaction.revision.get();
            tracing::warn!(revision, "compacting history early: {cause}");
        }
    }
}
