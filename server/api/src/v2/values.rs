//! Reserves the memory for long values before they are rendered as JSON.

use std::borrow::Cow;
use std::cell::Cell;

use quorate_net::memory::CallMemory;
use quorate_store::{BytesError, CorruptValue, ValueAt, Values};

use crate::web::json;

/// The text of shorter values is bounded by the length of a piece.
pub(super) const LONG_BYTES: usize = 4 << 10;

/// The values of one attempt to write a piece of a response. If one has no memory yet, the
/// attempt fails, and the reader waits and repeats it.
pub(super) struct ReservedValues<'a> {
    memory: &'a CallMemory<'a>,
    values: &'a dyn Values,
    bytes: Cell<u64>,
}

impl<'a> ReservedValues<'a> {
    pub(super) fn new(memory: &'a CallMemory<'a>, values: &'a dyn Values) -> Self {
        Self { memory, values, bytes: Cell::new(0) }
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
            self.memory.cover(self.bytes.get()).map_err(BytesError::NoMemory)?;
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
