//! The disk's reserve and the limits on writes, for [`quorate_member::admission`].

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use quorate_log::{Config, Disk as _, ReserveState};
use quorate_member::StateLimits;
use quorate_member::admission::QueueLimits;
use quorate_store::Store;
use tokio::sync::watch;

use crate::disk::{FsDisk, is_out_of_inodes};
use crate::inbox::MAX_WAITING;
use crate::mutex::Mutex;
use crate::shortage::Shortages;

/// Available space, and the writes that were refused since [`Space::take`].
#[derive(Debug)]
pub(super) struct Space {
    disk: FsDisk,
    pub(super) limits: StateLimits,
    pub(super) queue: QueueLimits,
    /// Length of the longest entry that fits into a segment.
    pub(super) longest_entry: usize,
    /// The disk's reserve, once it is known.
    pub(super) reserve: watch::Receiver<Option<ReserveState>>,
    pub(super) shortages: Shortages,
    refusals: Mutex<Option<quorate_member::Space>>,
    /// Number of writes that had to wait for purging since the start.
    pub(super) delayed_writes: AtomicU64,
}

impl Space {
    pub(super) fn new(
        disk: FsDisk,
        limits: StateLimits,
        log: Config,
        reserve: watch::Receiver<Option<ReserveState>>,
        shortages: Shortages,
    ) -> Self {
        let budget = shortages.budget;
        let max_requests = MAX_WAITING.min(budget.waiting_requests());
        let max_bytes = budget.queue_bytes().min(log.segment_bytes as usize);
        Self {
            disk,
            limits,
            queue: QueueLimits::new(max_requests, max_bytes, budget.line_bytes())
                .for_quota(&limits),
            longest_entry: log.longest_entry(),
            reserve,
            shortages,
            refusals: Mutex::default(),
            delayed_writes: AtomicU64::new(0),
        }
    }

    /// The state of the reserve for a full disk; `None` before it is known.
    pub(super) fn reserve(&self) -> Option<ReserveState> {
        *self.reserve.borrow()
    }

    /// Total size of the files in the data directory, in bytes.
    pub(crate) fn directory_bytes(&self) -> Option<u64> {
        self.disk.used_bytes().ok()
    }

    /// Free space of the file system with the data directory, in bytes.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    pub(crate) fn is_out_of_inodes(&self) -> bool {
        is_out_of_inodes(&self.disk)
    }

    /// Whether the disk ran out of space and has not recovered since.
    pub(super) fn is_low_on_space(&self) -> bool {
        self.reserve().is_some_and(|reserve| reserve.is_low_on_space)
    }

    /// Whether the disk is short of space, or more than half of the quota is used.
    pub(super) fn is_low(&self, store: &Store) -> bool {
        self.is_low_on_space()
            // Counting the live data a second time tests against half of the quota.
            || self
                .limits
                .is_over_quota(store, store.live_bytes())
    }

    pub(super) fn delayed_writes(&self) -> u64 {
        self.delayed_writes.load(Relaxed)
    }

    /// Notes a refused write for the next decision.
    pub(super) fn refuse(&self, refusal: quorate_member::Space) {
        self.refusals.lock().get_or_insert_default().merge(refusal);
    }

    /// Whether a write was refused, so that a decision is due.
    pub(super) fn has_refused(&self) -> bool {
        self.refusals.lock().is_some()
    }

    /// See [`quorate_driver::Host::take_refusals`].
    pub(super) fn take(&self) -> Option<quorate_member::Space> {
        // Until the reserve is known, leave the rejections for a later call.
        let reserve = self.reserve()?;
        let refusals = self.refusals.lock().take().unwrap_or_default();
        Some(quorate_member::Space { is_low_on_space: reserve.is_low_on_space, ..refusals })
    }
}
