//! Decides from the syncs of the last seconds whether a member's disk is slow.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_planted::planted;
use quorate_proto::inspect::SlowSyncs;

/// Older syncs do not count, so a finding begins and ends within this many seconds.
const WINDOW_S: u64 = 15;
/// A sync that takes longer is slow. An SSD needs a few milliseconds.
const SLOW: Duration = Duration::from_millis(30);
/// Fewer slow syncs are noise on any volume.
const MIN_SLOW_SYNCS: u64 = 3;
/// The disk is slow if at least one in this many syncs is.
const SLOW_ONE_IN: u64 = 4;
/// It is also slow if slow syncs took this much of the window. Under load, a few long syncs delay
/// most writes.
const MAX_SLOW_TIME: Duration = Duration::from_secs(5);

/// The recent syncs of a member's log.
#[derive(Clone, Debug, Default)]
pub struct RecentSyncs {
    /// One item for each second of the window that had a sync, the oldest first.
    seconds: VecDeque<Second>,
    /// The number of slow syncs since the last fast one. A quiet member has too few in one window.
    slow_in_a_row: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Second {
    number: u64,
    syncs: u64,
    slow_syncs: u64,
    slow_time: Duration,
}

impl RecentSyncs {
    /// Records a sync that has ended at `now`, by a monotonic clock with any origin.
    pub fn record(&mut self, now: Duration, took: Duration) {
        let number = now.as_secs();
        if self.seconds.back().is_none_or(|last| last.number < number) {
            self.seconds.retain(|second| second.is_recent(now));
            self.seconds.push_back(Second { number, ..Second::default() });
        }
        let second = self.seconds.back_mut().expect("the current second was added");
        second.syncs += 1;
        if took <= SLOW {
            self.slow_in_a_row = 0;
            return;
        }
        second.slow_syncs += 1;
        second.slow_time += took;
        self.slow_in_a_row += 1;
    }

    /// Describes the slow syncs of the window; `None` unless the disk is slow (DIAGNOSIS-3).
    pub fn slow(&self, now: Duration) -> Option<SlowSyncs> {
        let mut total = Second::default();
        for second in self.seconds.iter().filter(|second| second.is_recent(now)) {
            total.syncs += second.syncs;
            total.slow_syncs += second.slow_syncs;
            total.slow_time += second.slow_time;
        }
        if total.slow_syncs == 0 {
            return None;
        }
        let is_repeated = total.slow_syncs.max(self.slow_in_a_row) >= MIN_SLOW_SYNCS;
        let is_frequent = total.slow_syncs * SLOW_ONE_IN >= total.syncs;
        let is_slow = (is_repeated && is_frequent) || total.slow_time >= MAX_SLOW_TIME;
        is_slow.then(|| SlowSyncs {
            count: total.slow_syncs,
            total: total.syncs,
            mean_ms: total.slow_time.as_millis() as u64 / total.slow_syncs,
            window_s: WINDOW_S,
        })
    }
}

impl Second {
    fn is_recent(&self, now: Duration) -> bool {
        if planted!(JudgesDiskSinceStart) {
            return true;
        }
        self.number + WINDOW_S > now.as_secs()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk, and its clock.
    #[derive(Default)]
    struct Disk {
        syncs: RecentSyncs,
        now: Duration,
    }

    impl Disk {
        /// Repeats syncs with these durations in milliseconds, with a pause before each.
        fn run(&mut self, seconds: u64, pause_ms: u64, durations_ms: &[u64]) {
            let end = self.now + Duration::from_secs(seconds);
            for took_ms in durations_ms.iter().cycle() {
                self.now += Duration::from_millis(pause_ms + took_ms);
                self.syncs.record(self.now, Duration::from_millis(*took_ms));
                if self.now >= end {
                    return;
                }
            }
        }

        fn is_slow(&self) -> bool {
            self.syncs.slow(self.now).is_some()
        }
    }

    /// Only the last seconds count (DIAGNOSIS-3).
    #[test]
    fn a_day_of_fast_syncs_neither_hides_nor_prolongs_slow_ones() {
        let mut disk = Disk::default();
        disk.run(86_400, 200, &[1]);
        assert!(!disk.is_slow());
        assert!(disk.syncs.seconds.len() as u64 <= WINDOW_S);
        disk.run(WINDOW_S, 0, &[120]);
        assert_eq!(disk.syncs.slow(disk.now).unwrap().mean_ms, 120);
        disk.run(WINDOW_S, 200, &[1]);
        assert!(!disk.is_slow());
    }

    #[test]
    fn a_quiet_member_reports_a_slow_disk_until_it_stops_writing() {
        let mut disk = Disk::default();
        disk.run(20, 10_000, &[250]);
        assert!(!disk.is_slow(), "two syncs");
        disk.run(10, 10_000, &[250]);
        assert!(disk.is_slow());
        disk.now += Duration::from_secs(WINDOW_S);
        assert!(!disk.is_slow());
    }

    #[test]
    fn rare_slow_syncs_count_only_if_they_take_much_of_the_time() {
        for (slow_ms, is_slow) in [(100, false), (900, true)] {
            let mut durations_ms = vec![1; 500];
            durations_ms.push(slow_ms);
            let mut disk = Disk::default();
            disk.run(60, 0, &durations_ms);
            assert_eq!(disk.is_slow(), is_slow, "{slow_ms}");
        }
    }
}
