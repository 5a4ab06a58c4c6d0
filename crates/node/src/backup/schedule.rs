//! Decides when a full copy is due. Reads no clock.
//!
//! Intervals are measured with the monotonic clock. Only a copy from before this process, or from
//! another leader, has no age but that by the wall clock, and several readings must agree on it.

use std::time::{Duration, Instant};

use quorate_backup::Point;
use quorate_store::UnixMs;

/// For how long the wall clock must show that an inherited copy is too old.
const CONFIRMATION: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Schedule {
    newest: Option<KnownCopy>,
}

struct KnownCopy {
    index: u64,
    /// When this member took it, or first saw it.
    since: Instant,
    is_inherited: bool,
    /// Since when the wall clock shows that it is too old.
    old_since: Option<Instant>,
}

impl Schedule {
    /// Records a copy that this member began at `began`.
    pub(super) fn copied(&mut self, index: u64, began: Instant) {
        self.newest = Some(KnownCopy {
            index,
            since: began,
            is_inherited: false,
            old_since: None,
        });
    }

    /// Whether `copy`, the newest usable one, is older than `interval`.
    pub(super) fn is_due(
        &mut self,
        copy: Point,
        interval: Duration,
        (now, wall): (Instant, UnixMs),
    ) -> bool {
        self.newest.take_if(|known| known.index != copy.index);
        let known = self.newest.get_or_insert(KnownCopy {
            index: copy.index,
            since: now,
            is_inherited: true,
            old_since: None,
        });
        // A copy from the future has an unknown age.
        let age = Duration::from_millis(wall.0.abs_diff(copy.time.0));
        let looks_old = known.is_inherited && age >= interval;
        known.old_since = looks_old.then(|| known.old_since.unwrap_or(now));
        let is_confirmed = |since| now.duration_since(since) >= CONFIRMATION;
        now.duration_since(known.since) >= interval || known.old_since.is_some_and(is_confirmed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first second at which a copy from second 0 is due, with an interval of 1,000 s.
    fn due_at(is_own: bool, wall_s: impl Fn(u64) -> u64) -> Option<u64> {
        let (start, mut schedule) = (Instant::now(), Schedule::default());
        let copy = Point {
            time: UnixMs(5_000_000),
            ..Point::default()
        };
        if is_own {
            schedule.copied(copy.index, start);
        }
        (0..2_000).find(|&second| {
            let now = start + Duration::from_secs(second);
            let wall = UnixMs(wall_s(second) * 1_000);
            schedule.is_due(copy, Duration::from_secs(1_000), (now, wall))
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
    fn an_inherited_copy_keeps_its_age() {
        assert_eq!(due_at(false, |second| 5_900 + second), Some(110));
    }
}
