//! A rate limit with a burst. It is repaid when it is used, so an idle tenant needs no timer.

use std::time::Duration;

/// A tenant may log the bytes of this many seconds at once. At the default rate, that is its quota.
pub const LOG_BURST_SECONDS: u64 = 1_024;
/// The largest debt beyond the burst, in bytes: more than the windows of five members. Only the
/// operator's writes and a member's catch-up exceed it, and clients must not wait long for those.
const MAX_EXCESS_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    /// Not zero.
    bytes_per_second: u64,
    burst: Duration,
    /// When all bytes so far are repaid.
    end: Duration,
}

impl Bucket {
    pub(crate) fn new(bytes_per_second: u64, burst_seconds: u64) -> Self {
        Self { bytes_per_second, burst: Duration::from_secs(burst_seconds), end: Duration::ZERO }
    }

    pub(crate) fn charge(&mut self, now: Duration, bytes: u64) {
        let time_for = |bytes: u64| {
            Duration::from_nanos(bytes.saturating_mul(1_000_000_000) / self.bytes_per_second)
        };
        let max_end = now + self.burst + time_for(MAX_EXCESS_BYTES.max(bytes));
        self.end = (self.end.max(now) + time_for(bytes)).min(max_end);
    }

    /// The time until the debt is within the burst.
    pub(crate) fn delay(&self, now: Duration) -> Duration {
        self.end.saturating_sub(now + self.burst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_debt_of_a_large_copy_is_bounded_and_idle_time_is_not_saved() {
        let (mut bucket, now) = (Bucket::new(1 << 20, 10), Duration::from_secs(1 << 20));
        bucket.charge(now, 11 << 20);
        assert_eq!(bucket.delay(now), Duration::from_secs(1));
        (0..10_000).for_each(|_| bucket.charge(now, 1 << 20));
        assert_eq!(bucket.delay(now), Duration::from_secs(16));
    }
}
