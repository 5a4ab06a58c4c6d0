//! Ends a cut-over that makes no progress, because clients cannot write while it runs.
//!
//! A retry repeats steps that have succeeded before. So a step is progress only if its attempt has
//! come further than all earlier attempts at the same revision.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use crate::host::Host;

/// Records progress.
pub(crate) struct Watchdog {
    host: Rc<dyn Host>,
    state: RefCell<State>,
}

#[derive(Default)]
struct State {
    marks: Marks,
    progress_at: Duration,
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
    pub(crate) fn new(host: Rc<dyn Host>) -> Self {
        let state = RefCell::<State>::default();
        state.borrow_mut().progress_at = host.now();
        Self { host, state }
    }

    /// Records that a revision was copied.
    pub(crate) fn copied(&self, revision: i64) {
        self.record(|marks| marks.copied(revision));
    }

    /// Records one of a finite number of steps, such as a part of a download.
    pub(crate) fn step(&self) {
        self.record(Marks::step);
    }

    /// Records that an attempt has failed, and that the next one begins.
    pub(crate) fn retry(&self, error: String) {
        let mut state = self.state.borrow_mut();
        state.marks.steps = 0;
        state.error = Some(error);
    }

    /// Waits until the cut-over has made no progress for `timeout`. Returns the text of the error.
    pub(crate) async fn stalled(&self, timeout: Duration) -> String {
        let deadline = || self.state.borrow().progress_at + timeout;
        while self.host.now() < deadline() {
            self.host.sleep(deadline().saturating_sub(self.host.now())).await;
        }
        let seconds = timeout.as_secs();
        let error = self.state.borrow().error.clone();
        let cause = error.as_deref().unwrap_or(
            "a cluster is not responding or needs a longer --stall-timeout for its checksum",
        );
        format!("the cut-over has made no progress for {seconds} s: {cause}")
    }

    fn record(&self, is_progress: impl FnOnce(&mut Marks) -> bool) {
        let mut state = self.state.borrow_mut();
        if is_progress(&mut state.marks) {
            state.progress_at = self.host.now();
            state.error = None;
        }
    }
}

impl Marks {
    fn copied(&mut self, revision: i64) -> bool {
        let is_new = revision > self.revision;
        if is_new {
            *self = Self { revision, ..Self::default() };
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
