//! The clocks of the consensus layer.

use quorate_store::{ClusterTime, UnixMs};

/// Milliseconds of this process's monotonic clock, from an arbitrary start.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub struct Monotonic(pub u64);

/// Clock readings at a step.
#[derive(Clone, Copy, Debug, Default)]
pub struct Now {
    /// For timers and cluster time.
    pub monotonic: Monotonic,
    /// For display only.
    pub wall: UnixMs,
}

/// A member's estimate of cluster time: the time in the leader's last message, or the highest one
/// in the log, plus the monotonic time since (docs/spec/one-store.md, M7). It is never ahead of the
/// leader's clock, so nothing expires early.
#[derive(Clone, Copy, Debug)]
pub struct ClusterClock {
    stamp: ClusterTime,
    received_at: Monotonic,
}

impl ClusterClock {
    /// A clock that showed `stamp` at the monotonic time `received_at`.
    pub fn new(stamp: ClusterTime, received_at: Monotonic) -> Self {
        Self { stamp, received_at }
    }

    /// Moves the clock forward to `time`, if it is behind.
    pub fn raise(&mut self, time: ClusterTime, now: Monotonic) {
        if time > self.at(now) {
            *self = Self::new(time, now);
        }
    }

    /// The cluster time now.
    pub fn at(&self, now: Monotonic) -> ClusterTime {
        let since = now.0.saturating_sub(self.received_at.0);
        ClusterTime(self.stamp.0.saturating_add(since))
    }
}
