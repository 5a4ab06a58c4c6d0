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

use crate::{ConnectionGroup, Counters};

/// The other connections of a group may have this part of the limit (GROUP-1).
const GROUP_DIVISOR: u64 = 4;
/// Connections with fewer unread bytes are not closed.
pub(crate) const LONG_BYTES: usize = 64 << 10;
const STALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Number of unread bytes of one connection. Included in the total of all connections until this is
/// dropped.
pub struct Unread {
    counters: Arc<Counters>,
    group: Option<Arc<ConnectionGroup>>,
    bytes: usize,
    /// Runs while the client does not read a long response.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl Unread {
    /// For a connection that `counters` include.
    pub fn new(counters: &Arc<Counters>) -> Self {
        Self {
            counters: counters.clone(),
            group: None,
            bytes: 0,
            stalled: None,
        }
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.counters
    }

    pub(crate) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.counters.buffered_response_bytes.add(bytes as u64);
            self.counters.buffered_response_bytes.take(before as u64);
            if before == 0 {
                self.group = ConnectionGroup::current();
            }
            if let Some(group) = &self.group {
                group.unread_bytes.add(bytes as u64);
                group.unread_bytes.take(before as u64);
            }
        }
        if bytes < before {
            self.stalled = None;
        }
    }

    /// Whether each connection is limited to one response.
    pub(crate) fn is_limited(&self) -> bool {
        self.has_reached(1, 0)
    }

    /// Whether the server or the group has reached this multiple of its limit, without counting
    /// `exempt_bytes` for the server.
    fn has_reached(&self, factor: u64, exempt_bytes: u64) -> bool {
        let max_bytes = factor * self.counters.max_unread_bytes();
        let max_group_bytes = max_bytes / GROUP_DIVISOR + self.bytes as u64;
        self.counters.buffered_response_bytes.get() >= max_bytes + exempt_bytes
            || (self.group.as_ref()).is_some_and(|it| it.unread_bytes.get() >= max_group_bytes)
    }

    /// Ready if the connection must be closed (UNREAD-1).
    pub(crate) fn poll_stalled(&mut self, context: &mut Context<'_>) -> Poll<io::Error> {
        if self.bytes < LONG_BYTES {
            return Poll::Pending;
        }
        while !self.has_reached(2, self.bytes as u64) {
            let stalled = self
                .stalled
                .get_or_insert_with(|| Box::pin(sleep(STALL_TIMEOUT)));
            ready!(stalled.as_mut().poll(context));
            self.stalled = None;
            if self.is_limited() {
                break;
            }
        }
        let reason = "the client does not read its responses, and too many wait";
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

    const MAX_GROUP_BYTES: u64 = MAX_UNREAD_BYTES / GROUP_DIVISOR;

    #[tokio::test]
    async fn group_1_a_group_that_reads_nothing_loses_only_its_own_connections() {
        let (counters, [stalled, other]) = (Arc::default(), [Arc::default(), Arc::default()]);
        let respond = |group| {
            let mut unread = Unread::new(&counters);
            crate::open::in_group(group, || unread.set(4 << 20));
            let closed = poll_fn(|context| unread.poll_stalled(context)).now_or_never();
            closed.is_none().then_some(unread)
        };
        let open = Vec::from_iter((0..1_000).filter_map(|_| respond(&stalled)));
        assert_eq!(open.len() as u64, 2 * MAX_GROUP_BYTES / (4 << 20));
        assert!(open[0].is_limited());
        assert!(!respond(&other).unwrap().is_limited());
        drop(open);
        assert_eq!(stalled.unread_bytes.get(), 0);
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
