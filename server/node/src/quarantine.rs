//! Stops serving clients from a state that may be wrong, until it is rebuilt.
//!
//! New requests are refused. Requests in progress wait, so a watch resumes at its last position.
//! `quorate_member` decides when a quarantine begins and ends (`consensus::repair`).
//!
//! During a quarantine, no task reads state or values for a client, and no watch hub learns of
//! changes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Waker};

use quorate_member::Quarantine;
use quorate_planted::test_assert;

use crate::mutex::Mutex;

/// Blocks readers during a quarantine.
#[derive(Default)]
pub(super) struct Gate {
    is_shut: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reason: Option<Quarantine>,
    waiting: Vec<Waker>,
}

impl Gate {
    pub(super) fn is_shut(&self) -> bool {
        self.is_shut.load(Ordering::Acquire)
    }

    /// Whether a task must wait; it is woken when the quarantine ends.
    pub(crate) fn must_wait(&self, context: &Context<'_>) -> bool {
        if !self.is_shut() {
            return false;
        }
        let mut state = self.state.lock();
        // Check again under the lock: if the gate just opened, nobody would wake this task.
        let is_shut = state.reason.is_some();
        let waker = context.waker();
        if is_shut && !state.waiting.iter().any(|known| known.will_wake(waker)) {
            state.waiting.push(waker.clone());
        }
        is_shut
    }

    pub(crate) fn reason(&self) -> Option<Quarantine> {
        if !self.is_shut() {
            return None;
        }
        self.state.lock().reason
    }

    /// Begins a quarantine, or changes its reason. Returns whether it is new.
    pub(crate) fn shut(&self, reason: Quarantine) -> bool {
        let mut state = self.state.lock();
        test_assert!(self.is_shut() == state.reason.is_some(), "the flag changes with the reason");
        let is_new = state.reason.replace(reason).is_none();
        self.is_shut.store(true, Ordering::Release);
        is_new
    }

    /// Ends a quarantine, if there is one. Returns the tasks to wake.
    pub(crate) fn open(&self) -> Option<Vec<Waker>> {
        let mut state = self.state.lock();
        state.reason.take()?;
        self.is_shut.store(false, Ordering::Release);
        Some(std::mem::take(&mut state.waiting))
    }
}

/// Describes the reason for operators.
pub fn describe(reason: Quarantine) -> String {
    match reason {
        Quarantine::Differs { index } => {
            format!("its state at entry {index} differs from the majority's")
        }
        Quarantine::Lost { index: Quarantine::UNKNOWN_INDEX, .. } => {
            "its log is corrupt, and its last entry is lost".to_owned()
        }
        Quarantine::Lost { index, .. } => {
            format!("its log is corrupt, so replay cannot reach entry {index}")
        }
        Quarantine::Rebuilt { until } => {
            format!("it received a state snapshot and is replaying the log up to entry {until}")
        }
    }
}
