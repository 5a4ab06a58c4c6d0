use std::time::{Duration, Instant};

use quorate_diagnosis::RecentSyncs;
use quorate_proto::inspect::SlowSyncs;

use crate::mutex::Mutex;

/// [`RecentSyncs`] with a lock and a clock.
#[derive(Debug)]
pub struct SyncWindow {
    origin: Instant,
    syncs: Mutex<RecentSyncs>,
}

impl SyncWindow {
    /// Records a sync that has just ended.
    pub(crate) fn record(&self, began: Instant, took: Duration) {
        self.syncs.lock().record(began.duration_since(self.origin) + took, took);
    }

    /// See [`RecentSyncs::slow`].
    pub(crate) fn slow(&self) -> Option<SlowSyncs> {
        self.syncs.lock().slow(self.origin.elapsed())
    }
}

impl Default for SyncWindow {
    fn default() -> Self {
        Self { origin: Instant::now(), syncs: Mutex::default() }
    }
}
