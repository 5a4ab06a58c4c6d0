//! The times at which something happens to a hold, in order.

use alloc::collections::BTreeSet;

use crate::hold::{Hold, HoldId};

#[derive(Debug, Default)]
pub(crate) struct Timers {
    /// When the turn of a waiting call ends.
    pub(crate) turns: Timer,
    /// When a waiting call is refused. Each has one.
    pub(crate) deadlines: Timer,
    /// When a hold that waits for its client becomes overdue.
    pub(crate) stalls: Timer,
}

/// Holds by a time in milliseconds.
#[derive(Debug, Default)]
pub(crate) struct Timer(BTreeSet<(u64, HoldId)>);

impl Timers {
    pub(crate) fn add(&mut self, id: HoldId, hold: &Hold) {
        self.visit(hold, |timer, at_ms| timer.0.insert((at_ms, id)));
    }

    /// Undoes [`Self::add`] of a hold that has not changed since.
    pub(crate) fn remove(&mut self, id: HoldId, hold: &Hold) {
        self.visit(hold, |timer, at_ms| timer.0.remove(&(at_ms, id)));
    }

    /// Calls `visitor` for each timer of a hold.
    fn visit(&mut self, hold: &Hold, visitor: impl Fn(&mut Timer, u64) -> bool) {
        if let Some(waiter) = hold.waiter {
            visitor(&mut self.deadlines, waiter.claim.deadline_ms);
            if let Some(turn_end_ms) = waiter.turn_end_ms {
                visitor(&mut self.turns, turn_end_ms);
            }
        }
        if !hold.is_overdue
            && let Some(due_ms) = hold.due_ms()
        {
            visitor(&mut self.stalls, due_ms);
        }
    }
}

impl Timer {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The first hold whose time has come.
    pub(crate) fn expired(&self, now_ms: u64) -> Option<HoldId> {
        let (at_ms, id) = self.0.first()?;
        (*at_ms <= now_ms).then_some(*id)
    }
}
