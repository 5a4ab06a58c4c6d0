//! Tracks when leaders were found and lost.
//!
//! Source: docs/spec/v3-api.md §2.13.

use std::time::{Duration, Instant};

use quorate_member::Status;
use tokio::sync::watch;

use crate::mutex::Mutex;

/// Updated at the driver's ticks.
#[derive(Default)]
pub(super) struct Leadership {
    seen: Mutex<Seen>,
    /// [`Status::has_lost_leader`], or [`Status::is_stalled`].
    pub(super) is_lost: watch::Sender<bool>,
}

#[derive(Default)]
struct Seen {
    leader: Option<u64>,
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
    pub(super) fn note(&self, status: Status, now: Instant) -> bool {
        let mut seen = self.seen.lock();
        let leader = status.leader;
        let has_changed = leader != seen.leader;
        seen.leader = leader;
        let is_found = has_changed && leader.is_some();
        if is_found {
            seen.found = Some(now);
        }
        let is_lost = status.is_stalled || status.has_lost_leader;
        let was_stalled = std::mem::replace(&mut seen.is_stalled, status.is_stalled);
        drop(seen);
        match (was_stalled, status.is_stalled) {
            (false, true) if status.needs_state => {
                tracing::info!("turning clients away until this member has the cluster's state");
            }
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
            leadership.note(status, Instant::now());
            assert_eq!(*leadership.is_lost.borrow(), is_stalled);
        }
    }

    #[test]
    fn only_a_change_to_a_leader_counts_as_a_new_one() {
        let leadership = Leadership::default();
        let leaders = [None, Some(1), Some(1), None, Some(1), Some(2)];
        let are_new = leaders.map(|leader| leadership.note(status(leader), Instant::now()));
        assert_eq!(are_new, [false, true, false, false, true, true]);
    }

    #[test]
    fn only_requests_just_before_an_election_blame_the_lost_leader() {
        let leadership = Leadership::default();
        let start = Instant::now();
        let found = start + Duration::from_secs(10);
        leadership.note(status(Some(1)), start);
        leadership.note(status(None), start + Duration::from_secs(9));
        leadership.note(status(Some(2)), found);
        let blames =
            |ms| leadership.has_changed_soon_after(start + Duration::from_millis(ms), ELECTION);
        assert_eq!([7_900, 8_100, 9_900, 10_100].map(blames), [false, true, true, false]);
    }
}
