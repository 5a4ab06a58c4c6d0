//! Limits how often errors of connections are logged: a client or member that is refused retries
//! several times a second.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of errors that are remembered.
const MAX_ERRORS: usize = 32;

/// Errors that were logged recently, and when.
#[derive(Debug)]
pub struct RecentErrors<E>(VecDeque<(E, Instant)>);

impl<E> RecentErrors<E> {
    /// Nothing was logged yet.
    pub const fn new() -> Self {
        Self(VecDeque::new())
    }
}

impl<E> Default for RecentErrors<E> {
    fn default() -> Self {
        Self::new()
    }
}

impl<E: PartialEq> RecentErrors<E> {
    /// Whether to log this error now: the same one was not logged during the last `interval`.
    pub fn is_new(&mut self, error: E, interval: Duration, now: Instant) -> bool {
        self.0.retain(|(_, at)| now.duration_since(*at) < interval);
        if self.0.iter().any(|(logged, _)| *logged == error) {
            return false;
        }
        if self.0.len() == MAX_ERRORS {
            self.0.pop_front();
        }
        self.0.push_back((error, now));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_is_logged_once_per_interval() {
        const INTERVAL: Duration = Duration::from_secs(60);
        let mut logged = RecentErrors::new();
        let start = Instant::now();
        for (peer, error, after_s, is_new) in [
            (1, "a", 0, true),
            (1, "a", 1, false),
            (2, "a", 1, true),
            (1, "b", 1, true),
            (1, "a", 59, false),
            (1, "a", 60, true),
            (1, "b", 60, false),
        ] {
            let now = start + Duration::from_secs(after_s);
            let found = logged.is_new((peer, error), INTERVAL, now);
            assert_eq!(found, is_new, "{peer} {error} {after_s}");
        }
        for peer in 0..100 {
            logged.is_new((peer, "a"), INTERVAL, start);
        }
        assert_eq!(logged.0.len(), MAX_ERRORS);
    }
}
