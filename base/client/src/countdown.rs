//! Counts a lease's time without the server. No clocks: times are arguments.
//!
//! The server restarts the TTL when it processes a renewal, which is after the client has sent it.
//! So the lease certainly exists until one TTL after the last successful renewal was *sent*,
//! however late the response arrives. The client gives up a tenth of the TTL earlier. That leaves
//! time to stop the work that the lease protects, and covers clocks that run at different speeds.
//!
//! CLIENT-3: A countdown ends before the server can expire its lease, and never resumes.

use std::time::Duration;

/// Times are readings of one monotonic clock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Countdown {
    ttl: Duration,
    /// When the grant or the last successful renewal was sent; `None` once the lease has ended.
    renewed_at: Option<Duration>,
}

impl Countdown {
    /// Starts when the request for the lease was sent.
    pub(crate) fn new(ttl: Duration, sent_at: Duration) -> Self {
        Self { ttl, renewed_at: Some(sent_at) }
    }

    /// Time for which the client may rely on the lease.
    pub(crate) fn remaining(&self, now: Duration) -> Duration {
        self.until(self.ttl - self.ttl / 10, now)
    }

    /// Time until the next renewal is due.
    pub(crate) fn until_renewal(&self, now: Duration) -> Duration {
        self.until(self.ttl / 3, now)
    }

    /// Timeout for a renewal, which leaves time to try other members. Zero if it is too late.
    pub(crate) fn renewal_timeout(&self, now: Duration) -> Duration {
        self.remaining(now).min(self.ttl / 5)
    }

    /// Records that the renewal sent at `sent_at` has succeeded.
    pub(crate) fn renew(&mut self, sent_at: Duration, now: Duration) {
        // The holder may have seen the end, and stopped its work.
        if !self.remaining(now).is_zero() {
            self.renewed_at = Some(sent_at);
        }
    }

    /// Records that the lease no longer exists.
    pub(crate) fn end(&mut self) {
        self.renewed_at = None;
    }

    fn until(&self, age: Duration, now: Duration) -> Duration {
        let time = self.renewed_at.map(|start| start.saturating_add(age));
        time.unwrap_or_default().saturating_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn s(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A TTL of 30 s, requested at 100 s.
    fn countdown() -> Countdown {
        Countdown::new(s(30), s(100))
    }

    #[test]
    fn it_ends_a_tenth_of_the_ttl_before_the_lease() {
        let remaining = [100, 126, 127, 100_000].map(|now| countdown().remaining(s(now)));
        assert_eq!(remaining, [s(27), s(1), s(0), s(0)], "CLIENT-3");
    }

    #[test]
    fn a_renewal_counts_from_when_it_was_sent() {
        let mut countdown = countdown();
        countdown.renew(s(110), s(125));
        assert_eq!(countdown.remaining(s(125)), s(12), "CLIENT-3");
        assert_eq!(countdown.until_renewal(s(125)), s(0));
    }

    #[test]
    fn a_late_response_does_not_resume_it() {
        let mut countdown = countdown();
        countdown.renew(s(126), s(127));
        assert_eq!(countdown.remaining(s(127)), s(0), "CLIENT-3");
    }

    #[test]
    fn a_revoked_lease_ends_at_once_and_for_good() {
        let mut countdown = countdown();
        countdown.end();
        countdown.renew(s(101), s(102));
        assert_eq!(countdown.remaining(s(102)), s(0));
        assert_eq!(countdown.renewal_timeout(s(102)), s(0));
    }

    #[test]
    fn renewals_that_hang_leave_time_for_three_members() {
        let countdown = countdown();
        assert_eq!(countdown.until_renewal(s(100)), s(10));
        let timeouts = [110, 116, 122, 127].map(|now| countdown.renewal_timeout(s(now)));
        assert_eq!(timeouts, [s(6), s(6), s(5), s(0)]);
    }
}
