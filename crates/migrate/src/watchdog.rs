//! Ends a cut-over that makes no progress, because clients cannot write while it runs.
//!
//! A retry repeats steps that have succeeded before. So a step is progress only if its attempt has
//! come further than all earlier attempts at the same revision.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use tokio::time::sleep_until;

/// Records progress, from any thread.
#[derive(Clone)]
pub(super) struct Watchdog(Arc<Mutex<State>>);

struct State {
    marks: Marks,
    progress_at: Instant,
    /// The last error since then.
    error: Option<String>,
}

/// Decides what is progress.
#[derive(Default)]
struct Marks {
    revision: i64,
    /// Steps of the current attempt since `revision` was reached.
    steps: u64,
    max_steps: u64,
}

impl Watchdog {
    pub(super) fn new() -> Self {
        Self(Arc::new(Mutex::new(State {
            marks: Marks::default(),
            progress_at: Instant::now(),
            error: None,
        })))
    }

    /// Records that a revision was copied.
    pub(super) fn copied(&self, revision: i64) {
        self.record(|marks| marks.copied(revision));
    }

    /// Records one of a finite number of steps, such as a part of a download.
    pub(super) fn step(&self) {
        self.record(Marks::step);
    }

    /// Records that an attempt has failed, and that the next one begins.
    pub(super) fn retry(&self, error: String) {
        let mut state = self.state();
        (state.marks.steps, state.error) = (0, Some(error));
    }

    /// Waits until there was no progress for `timeout`. Returns the text of the error.
    pub(super) async fn stalled(&self, timeout: Duration) -> String {
        let deadline = || self.state().progress_at + timeout;
        while Instant::now() < deadline() {
            sleep_until(deadline().into()).await;
        }
        let (seconds, error) = (timeout.as_secs(), self.state().error.clone());
        let cause = error.as_deref().unwrap_or(
            "a cluster does not respond, or needs a longer --stall-timeout for its checksum",
        );
        format!("the cut-over has made no progress for {seconds} s: {cause}")
    }

    fn record(&self, is_progress: impl FnOnce(&mut Marks) -> bool) {
        let mut state = self.state();
        if is_progress(&mut state.marks) {
            (state.progress_at, state.error) = (Instant::now(), None);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0
            .lock()
            .expect("nothing panics while it holds the lock")
    }
}

impl Marks {
    fn copied(&mut self, revision: i64) -> bool {
        let is_new = revision > self.revision;
        if is_new {
            *self = Self {
                revision,
                ..Self::default()
            };
        }
        is_new
    }

    fn step(&mut self) -> bool {
        self.steps += 1;
        let is_new = self.steps > self.max_steps;
        self.max_steps = self.max_steps.max(self.steps);
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_that_a_retry_repeats_are_not_progress() {
        let mut marks = Marks::default();
        assert!(marks.copied(5) && marks.step() && marks.step());
        marks.steps = 0;
        assert!(!marks.copied(5) && !marks.step() && !marks.step());
        assert!(marks.step(), "further than the first attempt");
        assert!(marks.copied(6) && marks.step());
    }
}
