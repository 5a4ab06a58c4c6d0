//! The bytes of responses that a connection's client has not read yet, and when to close the
//! connection because of them.
//!
//! UNREAD-1: while [`Counters::max_unread_bytes`] wait in all, a connection with a long response is
//!     closed if its client reads nothing for [`STALL_TIMEOUT`]. If twice that waits on other
//!     connections, it is closed at once.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Sleep, sleep};

use crate::Counters;

/// Connections with fewer unread bytes are not closed.
pub(crate) const LONG_BYTES: usize = 64 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of unread bytes of one connection. Included in the total of all connections until this is
/// dropped.
pub struct Unread {
    counters: Arc<Counters>,
    bytes: usize,
    /// Runs while the client does not read a long response.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Unread {
    /// For a connection that `counters` include.
    pub fn new(counters: &Arc<Counters>) -> Self {
        Self { counters: counters.clone(), bytes: 0, stalled: None }
    }

    pub(crate) fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            // Add before subtracting, so that other threads never see too low a total.
            self.counters.buffered_response_bytes.add(bytes as u64);
            self.counters.buffered_response_bytes.take(before as u64);
        }
        // The client has read something, so restart the stall timer.
        if bytes < before {
            self.stalled = None;
        }
    }

    /// Whether each connection is limited to one response.
    pub(crate) fn is_limited(&self) -> bool {
        self.has_reached(1, 0)
    }

    /// Whether the unread bytes of all connections, except `exempt_bytes`, have reached this
    /// multiple of their limit.
    fn has_reached(&self, factor: u64, exempt_bytes: u64) -> bool {
        self.counters.buffered_response_bytes.get()
            >= factor * self.counters.max_unread_bytes() + exempt_bytes
    }

    /// Ready if the connection must be closed (UNREAD-1).
    pub(crate) fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.bytes < LONG_BYTES {
            return Poll::Pending;
        }
        while !self.has_reached(2, self.bytes as u64) {
            let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
            ready!(stalled.as_mut().poll(context));
            self.stalled = None;
            // A stalled client is tolerated as long as memory is not short.
            if self.is_limited() {
                break;
            }
        }
        let reason = "the client is not reading its responses and the response buffers are full";
        Poll::Ready(io::Error::new(io::ErrorKind::TimedOut, reason))
    }
}

impl Drop for Unread {
    fn drop(&mut self) {
        self.set(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::MAX_UNREAD_BYTES;
    use futures_util::FutureExt;
    use std::future::poll_fn;

    /// UNREAD-1
    #[tokio::test(start_paused = true)]
    async fn a_stalled_connection_is_closed_only_when_too_many_bytes_wait() {
        let counters = Arc::default();
        let [mut large, mut stalled, mut small] = [(); 3].map(|()| Unread::new(&counters));
        stalled.set(LONG_BYTES);
        small.set(LONG_BYTES - 1);
        let wait = async |unread: &mut Unread, time| {
            let closed = poll_fn(|context| unread.poll_stalled(context));
            tokio::time::timeout(time, closed).await.is_ok()
        };
        assert!(!wait(&mut stalled, 3 * STALL_TIMEOUT).await);
        large.set(MAX_UNREAD_BYTES as usize);
        assert!(!wait(&mut stalled, STALL_TIMEOUT / 2).await);
        stalled.set(2 * LONG_BYTES);
        stalled.set(LONG_BYTES);
        assert!(!wait(&mut stalled, STALL_TIMEOUT / 2).await, "it has read");
        assert!(wait(&mut stalled, STALL_TIMEOUT).await);
        assert!(!wait(&mut small, 3 * STALL_TIMEOUT).await);
        large.set(2 * MAX_UNREAD_BYTES as usize);
        let at_once = poll_fn(|context| stalled.poll_stalled(context)).now_or_never();
        assert!(at_once.is_some());
        assert!(!wait(&mut large, STALL_TIMEOUT / 2).await, "it may be read");
        drop((large, stalled, small));
        assert_eq!(counters.buffered_response_bytes.get(), 0);
    }
}
