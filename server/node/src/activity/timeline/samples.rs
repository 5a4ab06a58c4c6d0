//! The load of this member during the last hour, from the differences of its counters.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_proto::inspect::{Bucket, Sample};
use quorate_store::UnixMs;

const INTERVAL: Duration = Duration::from_secs(5);
/// One hour.
const MAX_SAMPLES: usize = 720;

/// The counters of a member since its start.
#[derive(Default)]
pub(crate) struct Totals {
    /// When they were read.
    pub uptime: Duration,
    /// Requests of both APIs.
    pub requests: u64,
    /// The histogram of key-value requests; empty before the first one.
    pub request_times: Vec<Bucket>,
    /// The histogram of the log's syncs.
    pub sync_times: Vec<Bucket>,
    /// The watches that are open now.
    pub watches: usize,
}

impl Totals {
    /// Adds the histogram of one method.
    pub(crate) fn add_request_times(&mut self, times: &[Bucket]) {
        self.request_times.resize(times.len(), Bucket::default());
        for (sum, bucket) in self.request_times.iter_mut().zip(times) {
            sum.bound_us = bucket.bound_us;
            sum.count += bucket.count;
        }
    }
}

/// The samples of the last hour.
#[derive(Default)]
pub(crate) struct Samples {
    samples: VecDeque<Sample>,
    last: Totals,
}

impl Samples {
    /// Whether a new interval has begun. Intervals count from the start, so delays do not add up.
    pub(crate) fn is_due(&self, uptime: Duration) -> bool {
        let number = |uptime: Duration| uptime.as_secs() / INTERVAL.as_secs();
        number(uptime) > number(self.last.uptime)
    }

    /// Adds a sample for the time since the last one.
    pub(crate) fn add(&mut self, at: UnixMs, totals: Totals) {
        let last = &self.last;
        let duration_ms = (totals.uptime - last.uptime).as_millis();
        if self.samples.len() == MAX_SAMPLES {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample {
            at: at.0,
            duration_ms: duration_ms.try_into().unwrap_or(u32::MAX),
            requests: totals.requests - last.requests,
            request_p99_us: p99_us(&last.request_times, &totals.request_times),
            sync_p99_us: p99_us(&last.sync_times, &totals.sync_times),
            watches: totals.watches.try_into().unwrap_or(u32::MAX),
        });
        self.last = totals;
    }

    /// The newest `count` samples, the oldest first.
    pub(crate) fn newest(&self, count: usize) -> Vec<Sample> {
        let skipped = self.samples.len().saturating_sub(count);
        self.samples.range(skipped..).copied().collect()
    }
}

/// The 99th percentile of the durations that a histogram has gained; 0 if there are none. It is
/// interpolated within its bucket, as by Prometheus.
fn p99_us(before: &[Bucket], now: &[Bucket]) -> u32 {
    // `before` is empty until the first request.
    let gained = |at: usize| now[at].count - before.get(at).map_or(0, |bucket| bucket.count);
    let rank = 0.99 * (0..now.len()).map(gained).sum::<u64>() as f64;
    let mut lower_us = 0.0;
    let mut below = 0.0;
    for (at, bucket) in now.iter().enumerate() {
        let count = gained(at) as f64;
        // The last bucket has no upper bound.
        let upper_us = f64::max(lower_us, bucket.bound_us as f64);
        if count > 0.0 && below + count >= rank {
            return (lower_us + (upper_us - lower_us) * (rank - below) / count).round() as u32;
        }
        lower_us = upper_us;
        below += count;
    }
    0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn histogram(counts: [u64; 3]) -> Vec<Bucket> {
        let buckets = [1_000, 2_000, 0].into_iter().zip(counts);
        buckets.map(|(bound_us, count)| Bucket { bound_us, count }).collect()
    }

    #[test]
    fn a_percentile_covers_only_the_durations_since_the_last_sample() {
        let before = histogram([0, 0, 500]);
        assert_eq!(p99_us(&before, &before), 0);
        assert_eq!(p99_us(&before, &histogram([100, 0, 500])), 990);
        assert_eq!(p99_us(&before, &histogram([98, 2, 500])), 1_500);
        assert_eq!(p99_us(&before, &histogram([98, 0, 502])), 2_000);
        assert_eq!(p99_us(&[], &histogram([0, 1, 0])), 1_990);
    }

    #[test]
    fn after_a_day_exactly_the_last_hour_is_kept() {
        let mut samples = Samples::default();
        // Observations that are late, and 10 requests per second.
        for uptime_ms in (0..=24 * 3_600_000).step_by(300) {
            let uptime = Duration::from_millis(uptime_ms);
            if samples.is_due(uptime) {
                let totals = Totals { uptime, requests: uptime_ms / 100, ..Totals::default() };
                samples.add(UnixMs(uptime_ms), totals);
            }
        }
        let all = samples.newest(usize::MAX);
        assert_eq!(all.len(), MAX_SAMPLES);
        assert_eq!(all[0].at - u64::from(all[0].duration_ms), 23 * 3_600_000);
        for sample in &all {
            assert_eq!(sample.requests * 100, u64::from(sample.duration_ms));
        }
        assert_eq!(samples.newest(2), all[MAX_SAMPLES - 2..]);
        assert_eq!(samples.newest(0), []);
    }
}
