//! Says which step delayed a slow request.
//!
//! [`LastLong`](super::metrics::LastLong) has the last long occurrence of each step. A slow request
//! is attributed to the step that took most of its time, so a request that is not slow costs
//! nothing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::base::Base;
use crate::mutex::Mutex;

/// Minimum time between two log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// Logs slow requests.
pub struct SlowRequests {
    base: Arc<Base>,
    rate_limit: Mutex<RateLimit>,
}

#[derive(Default)]
struct RateLimit {
    logged_at: Option<Instant>,
    /// The number of slow requests since then.
    suppressed: u64,
}

impl SlowRequests {
    pub(crate) fn new(base: &Arc<Base>) -> Arc<Self> {
        Arc::new(Self { base: base.clone(), rate_limit: Mutex::default() })
    }

    /// Logs a request if it took long. Logs at most one request per second, and how many others
    /// were slow.
    pub fn report_if_slow(&self, request: &str, took: Duration) {
        if took < self.base.process.config().slow_request {
            return;
        }
        let now = Instant::now();
        let others = {
            let mut rate_limit = self.rate_limit.lock();
            if rate_limit.logged_at.is_some_and(|logged_at| now < logged_at + LOG_INTERVAL) {
                rate_limit.suppressed += 1;
                return;
            }
            rate_limit.logged_at = Some(now);
            std::mem::take(&mut rate_limit.suppressed)
        };
        let took_ms = took.as_millis();
        let cause = self.cause_since(now - took, took);
        tracing::warn!(request, took_ms, others, "slow request: {cause}");
    }

    /// What took most of the last `took`, since `began`.
    fn cause_since(&self, began: Instant, took: Duration) -> String {
        let has_leader = self.base.cluster.status().leader.is_some();
        let with_leader =
            if has_leader { self.base.cluster.leader_known_for() } else { Duration::ZERO };
        // Count everything before the current leader was found as time without a leader.
        let leaderless = took.saturating_sub(with_leader);
        let steps = [
            ("waiting for a leader", leaderless),
            (
                "syncing the log to disk",
                self.base.process.disk_times().log.long_sync.share_since(began),
            ),
            ("applying log entries", self.base.process.metrics().applied.long.share_since(began)),
        ];
        let longest = steps.into_iter().max_by_key(|(_, share)| *share);
        match longest.filter(|(_, share)| *share > took / 2) {
            Some((step, share)) => format!("spent {} ms {step}", share.as_millis()),
            None if self.base.links.is_empty() => {
                "no single step dominated; the host may be overloaded".to_owned()
            }
            None => {
                "no single step on this member dominated; check the other members and the network"
                    .to_owned()
            }
        }
    }
}
