//! Finds violations in a history.
//!
//! The check is exact, because every response contains its revision. From the events that the
//! members report after the run, the reference store computes the state at every revision, and thus
//! the expected response to every call.
//!
//! HISTORY-1: all members report the same events, without gaps, up to the last write.
//! HISTORY-2: each revision was created by one call, with exactly its changes. An acknowledged
//!     write occurs once, a refused one never, one with an unknown outcome at most once.
//! HISTORY-3: every response equals that of the reference store at its revision, on every member,
//! at any time.
//! HISTORY-4: a call sent after a client has seen a revision returns this revision or a newer one;
//!     if it writes, a newer one. Local reads may be older, but not older than a previous response
//!     of the same process.
//! HISTORY-5: a watcher receives each event from its start to the end, once, in order; in v3, all
//!     events of a revision arrive in one message.
//! HISTORY-6: no lease expires early.
//!
//! Uses no clock and no I/O. The tests add each kind of violation to a correct history.

mod index;
mod observed;
mod order;
mod replay;
#[cfg(test)]
mod tests;
mod violation;
mod watches;

use crate::history::{History, Outcome};
use violation::Violations;
pub use violation::{Kind, Violation};

/// The size of a history.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Calls with a response.
    pub acknowledged: usize,
    /// Calls with an unknown outcome.
    pub unknown: usize,
    /// Calls with an unknown outcome that were executed.
    pub unknown_done: usize,
    /// Revisions.
    pub revisions: usize,
    /// Events that watchers received.
    pub events: usize,
}

impl std::ops::AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.acknowledged += other.acknowledged;
        self.unknown += other.unknown;
        self.unknown_done += other.unknown_done;
        self.revisions += other.revisions;
        self.events += other.events;
    }
}

/// Returns all violations of a history, and its size.
pub fn check(history: &History) -> (Vec<Violation>, Counts) {
    let mut violations = Violations::default();
    let Some(log) = watches::common_log(history, &mut violations) else {
        return (violations.0, Counts::default());
    };
    let replayed = replay::replay(history, &log, &mut violations);
    order::real_time(history, &replayed, &mut violations);
    order::local_reads(history, &mut violations);
    for watch in &history.watches {
        watches::compare(watch, &log, history.end_revision, &mut violations);
    }
    let count =
        |is: fn(&Outcome) -> bool| history.calls.iter().filter(|call| is(&call.outcome)).count();
    let counts = Counts {
        acknowledged: count(|outcome| matches!(outcome, Outcome::Ok(_))),
        unknown: count(|outcome| matches!(outcome, Outcome::Unknown(_))),
        unknown_done: replayed.unknown_done.len(),
        revisions: log.revisions().count(),
        events: history.watches.iter().map(|watch| watch.events.len()).sum(),
    };
    (violations.0, counts)
}
