//! Holds back writes while they would fill the memory behind a blocked purge.
//!
//! Compactions keep the history within the memory, but only once it is purged, and a checkpoint or
//! another walk blocks the purge. Meanwhile, fast clients or a catch-up can add hundreds of
//! megabytes a second. So a leader stops appending, and a follower stops accepting entries, until
//! the walk has ended.

use quorate_store::Store;

/// The longest pause, in milliseconds. It is shorter than the timeout of a request, and afterwards
/// this member risks its own memory rather than the cluster's writes.
pub(crate) const MAX_THROTTLE_MS: u64 = 5_000;

#[derive(Debug, Default)]
pub(crate) struct Throttle {
    /// This member's memory for its state, in bytes; `None` for no limit.
    pub(crate) state_bytes: Option<u64>,
    /// Ticks since the state exceeded it; `None` if it has not, or the purge is not blocked.
    ticks: Option<u64>,
}

impl Throttle {
    /// Call this in each turn in which the purge is blocked.
    pub(crate) fn measure(&mut self, store: &Store, is_tick: bool) {
        if let Some(ticks) = &mut self.ticks {
            *ticks += u64::from(is_tick);
        } else if let Some(state_bytes) = self.state_bytes {
            // The budget has room for two states.
            let max_bytes = state_bytes.saturating_add(state_bytes / 2);
            self.ticks = (store.memory_bytes() > max_bytes).then_some(0);
        }
    }

    /// Call this when the purge is not blocked.
    pub(crate) fn reset(&mut self) {
        self.ticks = None;
    }

    /// Ticks for which the state has exceeded its memory behind a blocked purge.
    pub(crate) fn ticks(&self) -> Option<u64> {
        self.ticks
    }
}
