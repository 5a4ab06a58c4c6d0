//! Slows down a thread that reads the whole state.
//!
//! After each read, the thread sleeps for longer the more requests arrived since the last read.
//! Otherwise it would compete with them for the cores and the lock of the state machine. On an idle
//! member it runs at full speed.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use crate::metrics::Metrics;

/// Sleep per request: about ten times what a request costs.
const PAUSE_PER_REQUEST: Duration = Duration::from_micros(400);
/// Longest sleep after a read. A snapshot reads 64 KiB of values at a time, so its rate stays above
/// 20 MiB/s.
const MAX_PAUSE: Duration = Duration::from_millis(2);

/// Throttles a thread by the number of requests since its last sleep.
pub(crate) struct RequestThrottle {
    metrics: Arc<Metrics>,
    requests: Cell<u64>,
}

impl RequestThrottle {
    pub(crate) fn new(metrics: &Arc<Metrics>) -> Self {
        Self { metrics: metrics.clone(), requests: Cell::new(metrics.requests()) }
    }

    /// Sleeps; call it on a thread that may block.
    pub(crate) fn pause(&self) {
        let requests = self.metrics.requests();
        let new_requests = requests - self.requests.replace(requests);
        std::thread::sleep(pause_after(new_requests));
    }
}

fn pause_after(requests: u64) -> Duration {
    let requests = u32::try_from(requests).unwrap_or(u32::MAX);
    PAUSE_PER_REQUEST.saturating_mul(requests).min(MAX_PAUSE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_the_requests_up_to_its_limit() {
        assert_eq!(pause_after(0), Duration::ZERO);
        assert_eq!(pause_after(2), 2 * PAUSE_PER_REQUEST);
        assert_eq!(pause_after(u64::MAX), MAX_PAUSE);
    }
}
