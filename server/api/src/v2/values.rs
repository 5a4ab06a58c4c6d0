//! Reserves the memory for long values before they are rendered as JSON.

use std::borrow::Cow;
use std::cell::Cell;

use quorate_net::memory;
use quorate_store::{BytesError, CorruptValue, ValueAt, Values};

use crate::web::json;

/// The text of shorter values is bounded by the length of a piece.
pub(super) const LONG_BYTES: usize = 4 << 10;

/// The values of one attempt to write a piece of a response. One that has no memory yet counts as
/// not resident, so the reader waits and repeats the attempt.
pub(super) struct ReservedValues<'a> {
    values: &'a dyn Values,
    bytes: Cell<u64>,
}

impl<'a> ReservedValues<'a> {
    pub(super) fn new(values: &'a dyn Values) -> Self {
        Self { values, bytes: Cell::new(0) }
    }
}

/// The memory of a copy of a value, and of its text in a buffer that may move.
pub(super) fn memory_bytes(value: &[u8]) -> u64 {
    (value.len() + 2 * json::max_string_len(value)) as u64
}

impl Values for ReservedValues<'_> {
    fn read<'a>(&'a self, at: &ValueAt) -> Result<Cow<'a, [u8]>, BytesError> {
        let value = self.values.read(at)?;
        if value.len() >= LONG_BYTES {
            self.bytes.set(self.bytes.get() + memory_bytes(&value));
            memory::cover(self.bytes.get()).map_err(|_| BytesError::NotResident)?;
        }
        Ok(value)
    }

    fn prefetch(&self, at: &ValueAt) {
        self.values.prefetch(at);
    }

    fn corrupt(&self, corrupt: &CorruptValue) {
        self.values.corrupt(corrupt);
    }
}
