use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The upper bounds of a histogram's buckets.
pub trait Bounds {
    /// In microseconds, ascending.
    const US: &'static [u64];
}

/// `COUNT` bounds: `FIRST_US` microseconds, and each further one is twice the previous one.
pub struct Doubling<const FIRST_US: u64, const COUNT: usize>;

impl<const FIRST_US: u64, const COUNT: usize> Bounds for Doubling<FIRST_US, COUNT> {
    const US: &'static [u64] = &{
        let mut bounds = [FIRST_US; COUNT];
        let mut at = 1;
        while at < COUNT {
            bounds[at] = 2 * bounds[at - 1];
            at += 1;
        }
        bounds
    };
}

/// Counts durations in buckets. The last bucket has no upper bound.
pub struct Histogram<B> {
    buckets: Box<[AtomicU64]>,
    total_ns: AtomicU64,
    bounds: PhantomData<B>,
}

impl<B: Bounds> Default for Histogram<B> {
    fn default() -> Self {
        Self {
            buckets: (0..=B::US.len()).map(|_| AtomicU64::new(0)).collect(),
            total_ns: AtomicU64::new(0),
            bounds: PhantomData,
        }
    }
}

impl<B> fmt::Debug for Histogram<B> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.buckets.fmt(formatter)
    }
}

impl<B: Bounds> Histogram<B> {
    /// Counts one duration.
    pub fn record(&self, took: Duration) {
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        let bucket = B::US.iter().position(|bound| ns <= bound * 1_000);
        self.buckets[bucket.unwrap_or(B::US.len())].fetch_add(1, Relaxed);
        self.total_ns.fetch_add(ns, Relaxed);
    }

    /// The number of durations up to `bound_us` microseconds, which must be one of the bounds.
    pub(crate) fn within(&self, bound_us: u64) -> u64 {
        let buckets = B::US.partition_point(|bound| *bound <= bound_us);
        let buckets = self.buckets[..buckets].iter();
        buckets.map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// The number of durations in each bucket, which are one more than the bounds.
    pub fn counts(&self) -> impl Iterator<Item = u64> {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed))
    }

    /// The number of durations.
    pub fn count(&self) -> u64 {
        self.buckets.iter().map(|bucket| bucket.load(Relaxed)).sum()
    }

    /// The sum of all durations.
    pub(crate) fn total(&self) -> Duration {
        Duration::from_nanos(self.total_ns.load(Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_is_counted_in_the_smallest_bucket_that_contains_it() {
        type Times = Histogram<Doubling<1_000, 14>>;
        let times = Times::default();
        for ms in [0, 1, 2, 3, 8192, 8193, 100_000] {
            times.record(Duration::from_millis(ms));
        }
        let within = [1, 2, 4, 4_096, 8_192].map(|ms| times.within(ms * 1_000));
        assert_eq!((within, times.count()), ([2, 3, 4, 4, 5], 7));
        let total_ms = 6 + 8_192 + 8_193 + 100_000;
        assert_eq!(times.total(), Duration::from_millis(total_ms));
    }
}
