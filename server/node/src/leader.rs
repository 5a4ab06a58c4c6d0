//! Tracks when leaders were found and lost.
//!
//! Source: docs/spec/v3-api.md §2.13.

use std::time::{Duration, Instant};

use quorate_member::Status;
use tokio::sync::watch;

use crate::mutex::Mutex;

/// Election timeouts without a leader after which the leader counts as lost.
const LEADER_LOST_TIMEOUTS: u32 = 3;

/// Updated at the driver's ticks.
#[derive(Default)]
pub(super) struct Leadership {
    seen: Mutex<Seen>,
    /// There has been no leader for [`LEADER_LOST_TIMEOUTS`] election timeouts, or this member is
    /// stalled.
    pub(super) is_lost: watch::Sender<bool>,
}

#[derive(Default)]
struct Seen {
    leader: Option<u64>,
    /// When `leader` last changed; `None` before the first tick.
    since: Option<Instant>,
    /// When the newest leader was first seen.
    found: Option<Instant>,
    is_stalled: bool,
}

impl Leadership {
    /// How long the newest leader has been known; zero before the first one.
    pub(super) fn known_for(&self) -> Duration {
        let found = self.seen.lock().found;
        found.map_or(Duration::ZERO, |found| found.elapsed())
    }

    /// Records the current leader. Returns whether it is a new one.
    pub(super) fn note(&self, status: Status, now: Instant, election: Duration) -> bool {
        let mut seen = self.seen.lock();
        let leader = status.leader;
        let has_changed = leader != seen.leader;
        // A member that starts without a leader counts from its first tick.
        if has_changed || seen.since.is_none() {
            seen.since = Some(now);
        }
        seen.leader = leader;
        let is_found = has_changed && leader.is_some();
        if is_found {
            seen.found = Some(now);
        }
        let is_long = |since| now >= since + LEADER_LOST_TIMEOUTS * election;
        let is_lost = status.is_stalled || (leader.is_none() && seen.since.is_some_and(is_long));
        let was_stalled = std::mem::replace(&mut seen.is_stalled, status.is_stalled);
        drop(seen);
        match (was_stalled, status.is_stalled) {
            (false, true) => tracing::warn!(
                "this member cannot apply updates from the cluster and is turning clients away; \
                 check its disk and its connectivity to and from the leader"
            ),
            (true, false) => {
                tracing::info!("this member resumed applying updates from the cluster")
            }
            _ => {}
        }
        // Waiters choose their error by the cause, so wake them even if `is_lost` stays true.
        let has_new_cause = was_stalled != status.is_stalled;
        self.is_lost.send_if_modified(|published| {
            let was_lost = std::mem::replace(published, is_lost);
            was_lost != is_lost || has_new_cause
        });
        is_found
    }

    /// Whether a request probably failed because the leader was lost: a new leader was found within
    /// two election timeouts after the request.
    pub(super) fn has_changed_soon_after(&self, requested_at: Instant, election: Duration) -> bool {
        let found = self.seen.lock().found;
        found.is_some_and(|found| requested_at < found && found < requested_at + 2 * election)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ELECTION: Duration = Duration::from_secs(1);

    fn status(leader: Option<u64>) -> Status {
        Status { leader, ..Status::default() }
    }

    #[test]
    fn a_stalled_member_has_lost_the_leader_that_it_hears() {
        let leadership = Leadership::default();
        for is_stalled in [false, true, false] {
            let status = Status { is_stalled, ..status(Some(1)) };
            leadership.note(status, Instant::now(), ELECTION);
            assert_eq!(*leadership.is_lost.borrow(), is_stalled);
        }
    }

    #[test]
    fn a_leader_is_lost_after_three_election_timeouts_without_one() {
        let leadership = Leadership::default();
        let start = Instant::now();
        let look = |leader, ms| {
            let is_found =
                leadership.note(status(leader), start + Duration::from_millis(ms), ELECTION);
            (is_found, *leadership.is_lost.borrow())
        };
        assert_eq!(look(None, 0), (false, false));
        assert_eq!(look(Some(1), 2_900), (true, false));
        assert_eq!(look(Some(1), 5_000), (false, false));
        assert_eq!(look(None, 5_100), (false, false));
        assert_eq!(look(None, 8_000), (false, false));
        assert_eq!(look(None, 8_100), (false, true));
        assert_eq!(look(Some(1), 8_200), (true, false));
        assert_eq!(look(Some(2), 8_300), (true, false));
    }

    #[test]
    fn only_requests_just_before_an_election_blame_the_lost_leader() {
        let leadership = Leadership::default();
        let start = Instant::now();
        let found = start + Duration::from_secs(10);
        leadership.note(status(Some(1)), start, ELECTION);
        leadership.note(status(None), start + Duration::from_secs(9), ELECTION);
        leadership.note(status(Some(2)), found, ELECTION);
        let blames =
            |ms| leadership.has_changed_soon_after(start + Duration::from_millis(ms), ELECTION);
        assert_eq!([7_900, 8_100, 9_900, 10_100].map(blames), [false, true, true, false]);
    }
}
