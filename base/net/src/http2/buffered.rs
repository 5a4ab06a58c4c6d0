//! Backpressure: how many bytes of responses a client may leave unread before its other calls wait.
//!
//! The response to a write is created when the write is applied. So a write begins only when there
//! is room for a response of the expected length, which is estimated from the previous ones.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use tokio::sync::Semaphore;

use super::call::Encoded;
use crate::turns;

/// Number of unread bytes of one connection at which its long reads wait.
pub(super) const LONG_READ_BYTES: usize = 3 << 20;
/// Additional unread bytes at which its other calls wait, too. A single response may be longer.
const RESERVED_BYTES: usize = 1 << 20;
const MAX_BYTES: usize = LONG_READ_BYTES + RESERVED_BYTES;
const KIB: usize = 1 << 10;
/// Expected length of the response to a connection's first write.
const FIRST_KIB: u32 = 64;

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

/// Room for the responses to one connection's writes.
pub(super) struct Writes {
    /// Free space, in KiB.
    room: Semaphore,
    /// Expected length of a response, in KiB: at least 1.
    expected: AtomicU32,
}

impl Writes {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            room: Semaphore::new(MAX_BYTES / KIB),
            expected: AtomicU32::new(FIRST_KIB),
        })
    }

    /// Begins a write once there is room for its response.
    pub(super) async fn admit(&self, handling: impl Future<Output = Encoded>) -> Encoded {
        let expected = self.expected.load(Relaxed);
        let room = self.room.acquire_many(expected).await;
        let mut room = Some(room.expect("the semaphore is never closed"));
        let mut handling = pin!(handling);
        let response = poll_fn(|context| {
            let polled = handling.as_mut().poll(context);
            if turns::is_paused() {
                // A txn that only reads. It must not keep writes waiting (CALLS-2).
                room = None;
            }
            polled
        });
        let response = response.await;
        drop(room);
        // Cap the estimate at the semaphore's size, or the next write could never start.
        let actual = (response.len() / KIB).clamp(1, MAX_BYTES / KIB) as u32;
        // The expected length falls slowly after a long response.
        let expected = self.expected.load(Relaxed);
        let expected = actual.max(expected - expected.div_ceil(8));
        self.expected.store(expected.max(1), Relaxed);
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    fn response(bytes: usize) -> impl Future<Output = Encoded> {
        std::future::ready(Encoded::Message(vec![0; bytes].into()))
    }

    #[tokio::test]
    async fn a_write_waits_for_buffer_space_of_the_previous_response_size() {
        let writes = Writes::new();
        let mut under_way = Box::pin(writes.admit(std::future::pending()));
        assert!(under_way.as_mut().now_or_never().is_none());
        let small = writes.admit(response(100)).now_or_never();
        assert!(small.is_some(), "there is room for some");
        let large = writes.admit(response(MAX_BYTES)).now_or_never();
        assert!(large.is_some(), "its length is not known in advance");
        let mut next = Box::pin(writes.admit(response(100)));
        assert!(next.as_mut().now_or_never().is_none());
        drop(under_way);
        next.await;
    }
}
