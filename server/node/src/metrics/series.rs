//! Kinds of series that several metrics share.

use quorate_metrics::{Counter, Doubling, Histogram};

/// Counts successes and failures.
#[derive(Debug, Default)]
pub struct Outcomes {
    pub successes: Counter,
    pub failures: Counter,
}

impl Outcomes {
    pub fn add(&self, is_success: bool) {
        if is_success { self.successes.increment() } else { self.failures.increment() }
    }
}

/// Durations of one step of a request, in the buckets of etcd's
/// `etcd_server_apply_duration_seconds`: 0.1 ms to 52 s.
pub type StepTimes = Histogram<StepBounds>;
pub type StepBounds = Doubling<100, 20>;
