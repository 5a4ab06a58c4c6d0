//! Values that are not in memory when a command needs them (APPLY-4).
//!
//! Source: `node::driver::loader`.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};

use quorate_store::{BytesError, ValueAt, Values};

use crate::rng::Rng;

/// Decides which commands wait, and for how long.
pub(super) struct SimLoader {
    /// `None` if all values are in memory.
    rng: Option<RefCell<Rng>>,
    /// The number of further calls of `apply` during the running load.
    remaining_calls: Cell<u64>,
}

/// The values for one slice of commands.
pub(super) struct SliceValues<'a>(pub(super) &'a dyn Values, pub(super) &'a SimLoader);

impl SimLoader {
    pub(super) fn new(rng: Option<Rng>) -> Self {
        Self { rng: rng.map(RefCell::new), remaining_calls: Cell::new(0) }
    }

    /// Counts a call of `apply`. Returns whether a load is still running.
    pub(super) fn advance(&self) -> bool {
        let remaining = self.remaining_calls.get();
        self.remaining_calls.set(remaining.saturating_sub(1));
        remaining > 0
    }
}

impl Values for SliceValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        self.0.read(at)
    }

    fn must_wait(&self, _: &mut dyn Iterator<Item = ValueAt>) -> bool {
        let Some(mut rng) = self.1.rng.as_ref().map(RefCell::borrow_mut) else {
            return false;
        };
        let is_cold = rng.one_in(4);
        if is_cold {
            self.1.remaining_calls.set(rng.below(3));
        }
        is_cold
    }
}
