//! Backpressure: how many bytes of responses a client may leave unread before its other calls wait.
//!
//! This only keeps the calls of one connection from getting in each other's way. It does not depend
//! on the memory limit: [`crate::memory`] counts the same bytes for that.

/// Number of unread bytes of one connection at which its long reads wait.
pub(super) const LONG_READ_BYTES: usize = 3 << 20;
/// Additional unread bytes at which its other calls wait, too. A single response may be longer.
const RESERVED_BYTES: usize = 1 << 20;

/// The room beyond [`LONG_READ_BYTES`] (CALLS-2). Long reads that the client has begun to read may
/// use its first half; the second half is only for other calls. A half starts after the piece that
/// crossed into it, so that one long value cannot use it up.
#[derive(Default)]
pub(super) struct Reserve {
    /// Unread bytes after the last poll that began below the first half, and below the second.
    pub(super) first_start: usize,
    pub(super) second_start: usize,
}

impl Reserve {
    /// Unread bytes at which long reads wait even if the client has begun to read them.
    pub(super) fn max_reader_bytes(&self) -> usize {
        self.first_start.max(LONG_READ_BYTES) + RESERVED_BYTES / 2
    }

    /// Unread bytes at which all calls wait.
    pub(super) fn max_bytes(&self) -> usize {
        self.second_start.max(self.max_reader_bytes()) + RESERVED_BYTES / 2
    }
}
