//! Decides when a full copy starts: see [`CopySchedule::maybe_start_copy`].
//!
//! Intervals are measured with the monotonic clock. Only an *inherited* copy, from before this
//! process or from another leader, has no age but that by the wall clock, and several readings must
//! agree on it (BACKUP-6).

use std::time::Duration;

use quorate_planted::planted;
use quorate_store::UnixMs;

use crate::catalog::Point;
use crate::config::WriterConfig;
use crate::error::BackupError;

/// A failed copy is retried after this multiple of the time that it took, so that failures cost
/// little CPU.
const BACKOFF_FACTOR: u32 = 3;

/// The full copies of one process.
#[derive(Default)]
pub(crate) struct CopySchedule {
    config: WriterConfig,
    newest: Option<KnownCopy>,
    /// When the copy in progress began. It includes the expiry that follows it.
    running_since: Option<Duration>,
    /// Why the copy that is due has failed, and when to retry it.
    failure: Option<(BackupError, Duration)>,
}

#[derive(Default)]
struct KnownCopy {
    index: u64,
    /// When this member took it, or first saw it.
    since: Duration,
    is_inherited: bool,
    /// Since when the wall clock shows that it is too old.
    old_since: Option<Duration>,
}

impl CopySchedule {
    pub(crate) fn new(config: WriterConfig) -> Self {
        Self {
            config,
            ..Self::default()
        }
    }

    /// Returns whether a full copy starts now. The leader asks after each upload of the log.
    ///
    /// `base_copy` is the newest copy from which that log can be restored. There is none in a new
    /// backup, after a gap in the log, and after objects were lost or found corrupt.
    pub(crate) fn maybe_start_copy(
        &mut self,
        base_copy: Option<Point>,
        now: Duration,
        wall: UnixMs,
    ) -> bool {
        // A copy is due if there is no usable one, or if that is older than `--backup-interval`.
        if base_copy.is_some_and(|copy| !self.is_too_old(copy, now, wall)) {
            self.failure = None;
            return false;
        }
        // It waits for the previous one to end, and for the backoff if that has failed.
        let is_backing_off = self.failure.as_ref().is_some_and(|(_, retry)| now < *retry);
        if self.running_since.is_some() || is_backing_off {
            return false;
        }
        self.running_since = Some(now);
        true
    }

    /// Records the log index of a copy, or its error. Returns the retention if an expiry follows.
    pub(crate) fn copy_ended(
        &mut self,
        result: Result<u64, BackupError>,
        duration: Duration,
    ) -> Option<Duration> {
        let began = self.running_since.take().expect("a copy was started");
        let index = match result {
            Ok(index) => index,
            Err(error) => {
                self.failure = Some((error, began + duration * (1 + BACKOFF_FACTOR)));
                return None;
            }
        };
        self.newest = Some(KnownCopy {
            index,
            since: began,
            ..KnownCopy::default()
        });
        self.failure = None;
        self.running_since = self.config.retention.map(|_| began);
        self.config.retention
    }

    pub(crate) fn expiry_ended(&mut self) {
        self.running_since = None;
    }

    /// Why the copy that is due has failed.
    pub(crate) fn error(&self) -> Option<&BackupError> {
        self.failure.as_ref().map(|(error, _)| error)
    }

    fn is_too_old(&mut self, copy: Point, now: Duration, wall: UnixMs) -> bool {
        let interval = self.config.copy_interval;
        self.newest.take_if(|known| known.index != copy.index);
        let known = self.newest.get_or_insert(KnownCopy {
            index: copy.index,
            since: now,
            is_inherited: true,
            old_since: None,
        });
        // A copy from the future has an unknown age.
        let wall_age = Duration::from_millis(wall.0.abs_diff(copy.time.0));
        if planted!(CopiesByOneClockReading) {
            return wall_age >= interval;
        }
        let looks_old = known.is_inherited && wall_age >= interval;
        known.old_since = looks_old.then(|| known.old_since.unwrap_or(now));
        let is_confirmed = |since| now - since >= self.config.clock_confirmation;
        now - known.since >= interval || known.old_since.is_some_and(is_confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which a copy from second 0 is due, with an interval of 1,000 s.
    fn due_at(is_own: bool, wall_s: impl Fn(u64) -> u64) -> Option<u64> {
        let mut schedule = CopySchedule::new(WriterConfig {
            copy_interval: Duration::from_secs(1_000),
            ..WriterConfig::default()
        });
        let copy = Point {
            time: UnixMs(5_000_000),
            ..Point::default()
        };
        if is_own {
            assert!(schedule.maybe_start_copy(None, Duration::ZERO, copy.time));
            schedule.copy_ended(Ok(copy.index), Duration::ZERO);
        }
        (0..2_000).find(|&second| {
            let wall = UnixMs(wall_s(second) * 1_000);
            schedule.maybe_start_copy(Some(copy), Duration::from_secs(second), wall)
        })
    }

    #[test]
    fn a_clock_that_jumps_neither_hastens_nor_delays_a_copy() {
        for is_own in [true, false] {
            for wrong in [0, 99_999] {
                let glitch = |second| {
                    if second % 50 == 7 {
                        wrong
                    } else {
                        5_000 + second
                    }
                };
                assert_eq!(due_at(is_own, glitch), Some(1_000));
            }
            assert_eq!(due_at(is_own, |second| 4_500 + second), Some(1_000));
        }
        assert_eq!(due_at(true, |second| 99_999 + second), Some(1_000));
    }

    #[test]
    fn a_failed_copy_is_retried_after_three_times_its_duration() {
        let mut schedule = CopySchedule::default();
        assert!(schedule.maybe_start_copy(None, Duration::ZERO, UnixMs(0)));
        schedule.copy_ended(Err(BackupError::NotLeader), Duration::from_secs(10));
        let starts = (10..100).filter(|second| {
            schedule.maybe_start_copy(None, Duration::from_secs(*second), UnixMs(0))
        });
        assert_eq!(Vec::from_iter(starts), [40]);
    }

    #[test]
    fn an_inherited_copy_keeps_its_age() {
        assert_eq!(due_at(false, |second| 5_900 + second), Some(110));
    }
}
