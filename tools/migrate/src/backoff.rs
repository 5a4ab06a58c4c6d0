//! Slows down a copy that keeps failing: each attempt reads the same data from etcd again.

use std::cell::Cell;
use std::time::Duration;

use crate::command::Migrate;

/// The longest pause of `--verify`, which runs unattended for weeks.
const MAX_VERIFY_PAUSE: Duration = Duration::from_secs(1_800);
/// The longest pause of a migration, which should catch up before etcd's next compaction.
const MAX_PAUSE: Duration = Duration::from_secs(60);

/// Counts the failed attempts since the copy last made progress.
#[derive(Default)]
pub(crate) struct Backoff {
    /// Whether the copy has read data from etcd since its last failure.
    has_attempted: Cell<bool>,
    /// When this attempt began to follow etcd.
    following_since: Cell<Option<Duration>>,
    failures: Cell<u32>,
    /// The highest revision that the copy has reached.
    revision: Cell<i64>,
}

impl Backoff {
    /// Records that both clusters respond, so etcd is about to send a snapshot or a backlog.
    pub(crate) fn begin_attempt(&self) {
        self.has_attempted.set(true);
    }

    /// Records that the initial copy is complete.
    pub(crate) fn begin_following(&self, now: Duration) {
        self.following_since.set(Some(now));
    }

    /// Records that the copy is healthy.
    pub(crate) fn reset(&self) {
        self.failures.set(0);
    }

    /// Records a failure with the copy at `revision`, and returns the extra pause, if any.
    pub(crate) fn fail(&self, command: &Migrate, revision: i64, now: Duration) -> Option<Duration> {
        // Clients may be waiting for a cut-over, which has its own deadline.
        if !self.has_attempted.take() || command.cut_over {
            return None;
        }
        if revision > self.revision.get() {
            self.revision.set(revision);
            self.reset();
        }
        let (fast_retries, max_pause) =
            if command.verify { (1, MAX_VERIFY_PAUSE) } else { (10, MAX_PAUSE) };
        // An idle source has no new revisions, but its occasional disconnects must not add up.
        let since = self.following_since.take();
        if since.is_some_and(|since| now > since + max_pause) {
            self.reset();
        }
        let failures = self.failures.replace(self.failures.get() + 1);
        let seconds = 2_u64.saturating_pow(failures.checked_sub(fast_retries)?);
        Some(Duration::from_secs(seconds).min(max_pause))
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[test]
    fn a_stuck_copy_backs_off_until_it_makes_progress() {
        for (flag, longest) in [
            (None, Some(MAX_PAUSE)),
            (Some("--verify"), Some(MAX_VERIFY_PAUSE)),
            (Some("--cut-over"), None),
        ] {
            let words = ["migrate", "--from=http://a:1", "--to=http://b:1"];
            let command = Migrate::try_parse_from(words.into_iter().chain(flag)).unwrap();
            let backoff = Backoff::default();
            let fail = |revision| {
                backoff.begin_attempt();
                backoff.fail(&command, revision, Duration::from_hours(1))
            };
            let pauses: Vec<_> = (0..1_000).map(|_| fail(5)).collect();
            assert!(pauses.is_sorted());
            assert_eq!((pauses[0], pauses[999]), (None, longest));
            let pause = backoff.fail(&command, 5, Duration::ZERO);
            assert_eq!(pause, None, "an outage reads no data");
            assert_eq!(fail(6), None);
            for hour in 0..1_000 {
                backoff.begin_attempt();
                backoff.begin_following(Duration::from_hours(hour));
                let pause = backoff.fail(&command, 6, Duration::from_hours(hour + 1));
                assert_eq!(pause, None, "an idle source is not stuck");
            }
        }
    }
}
