//! The bytes of responses that a connection's client has not read yet, and when to close the
//! connection because of them.
//!
//! UNREAD-1: while [`Counters::max_unread_bytes`] wait in all, a connection with a long response is
//!     closed if its client reads nothing for [`STALL_TIMEOUT`]. If twice that waits on other
//!     connections, it is closed at once. For a tenant's connection, its account decides both.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use quorate_scheduler::MemoryCharge;
use tokio::time::{Sleep, sleep};

use crate::Counters;

/// Connections with fewer unread bytes are not closed.
pub(crate) const LONG_BYTES: usize = 64 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of unread bytes of one connection. Included in the total of all connections until this is
/// dropped.
pub struct Unread {
    counters: Arc<Counters>,
    charge: MemoryCharge,
    bytes: usize,
    /// Runs while the client does not read a long response.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Unread {
    /// For a connection that `counters` include.
    pub fn new(counters: &Arc<Counters>) -> Self {
        Self {
            counters: counters.clone(),
            charge: MemoryCharge::default(),
            bytes: 0,
            stalled: None,
        }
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
            if self.charge.attach() {
                self.counters.charged_response_bytes.add(bytes as u64);
                self.counters.charged_response_bytes.take(self.charge.bytes());
                self.charge.set(bytes as u64);
            }
        }
        // The client has read something, so restart the stall timer.
        if bytes < before {
            self.stalled = None;
        }
    }

    /// Whether each connection is limited to one response.
    pub(crate) fn is_limited(&self) -> bool {
        self.charge.is_tight().unwrap_or_else(|| self.has_reached(1, 0))
    }

    /// Whether the connections without a tenant have reached this multiple of their limit, without
    /// counting `exempt_bytes`.
    fn has_reached(&self, factor: u64, exempt_bytes: u64) -> bool {
        let exempt_bytes = exempt_bytes + self.counters.charged_response_bytes.get();
        self.counters.buffered_response_bytes.get()
            >= factor * self.counters.max_unread_bytes() + exempt_bytes
    }

    /// Ready if the connection must be closed (UNREAD-1).
    pub(crate) fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.bytes < LONG_BYTES {
            return Poll::Pending;
        }
        while self.charge.has_account() || !self.has_reached(2, self.bytes as u64) {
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

    #[tokio::test]
    async fn tenants_that_read_nothing_lose_only_their_own_connections() {
        let (counters, ledger) = (Arc::default(), quorate_scheduler::Ledger::new(1 << 30));
        let connect = |count| {
            let account = ledger.open();
            (0..count).map(move |_| crate::open::connect_to(&account))
        };
        let all: Vec<_> = connect(1).chain([1_000; 8].into_iter().flat_map(connect)).collect();
        let respond = |open: &Arc<crate::OpenConnection>| {
            let mut unread = Unread::new(&counters);
            crate::open::run_for(open, || unread.set(4 << 20));
            unread
        };
        let responses: Vec<_> = all.iter().map(respond).collect();
        let is_open = |open: &&Arc<crate::OpenConnection>| !open.task.wait().is_finished();
        while all.iter().filter(is_open).count() >= 256 {
            tokio::task::yield_now().await;
        }
        assert!(is_open(&&all[0]) && !responses[0].is_limited());
        assert!(!Unread::new(&counters).is_limited(), "the operator");
        drop(responses);
        assert_eq!(counters.charged_response_bytes.get(), 0);
    }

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
