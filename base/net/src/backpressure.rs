//! Pauses the long reads of an HTTP/2 connection while its client leaves too much of their
//! responses unread (CALLS-2).
//!
//! The connection decides for each call whether it may continue a long read, and closes its `Gate`
//! while it polls one that may not. That call still runs, because its response may be short. If it
//! reaches [`response_room`], it leaves its waker at the gate, and the connection resumes it later.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use crate::gate::Gate;
use crate::memory::CallMemory;
use crate::turns::thread_turn;

/// Waits for the other long reads of this thread, and then for [`response_room`]. A read that may
/// wait needs [`while_room`], too.
pub async fn long_read_turn(memory: &CallMemory<'_>) {
    thread_turn().await;
    // Checked after the turn, because the reads before this one may have filled the connection.
    response_room(memory).await;
}

/// Whether [`response_room`] would return at once.
#[inline]
pub fn has_response_room(memory: &CallMemory<'_>) -> bool {
    closed_gate(memory).is_none()
}

/// Waits until the call's connection has room for a long response.
pub async fn response_room(memory: &CallMemory<'_>) {
    let opened = poll_fn(|context| {
        let Some(gate) = closed_gate(memory) else { return Poll::Ready(()) };
        gate.wait(context.waker());
        Poll::Pending
    });
    opened.await;
}

/// Runs a long read that may have to wait, for example for the disk. If other reads fill the
/// connection meanwhile, it is dropped with all that it has loaded, and `None` is returned
/// (CALLS-2). The caller then waits for [`response_room`], and begins again.
pub async fn while_room<T>(memory: &CallMemory<'_>, read: impl Future<Output = T>) -> Option<T> {
    let mut read = pin!(read);
    let gated = poll_fn(|context| {
        if !has_response_room(memory) {
            return Poll::Ready(None);
        }
        read.as_mut().poll(context).map(Some)
    });
    gated.await
}

#[inline]
fn closed_gate<'a>(memory: &'a CallMemory<'_>) -> Option<&'a Gate> {
    if !memory.has_backpressure() {
        return None;
    }
    let gate = &memory.client().connection()?.gate;
    gate.is_closed().then_some(gate)
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;
    use std::task::Waker;

    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt as _, StreamExt as _};
    use tokio::sync::oneshot;

    use super::*;
    use crate::memory::Client;
    use crate::memory::tests::{MIB, connection, pool};

    /// A paused read frees what it has loaded (CALLS-2).
    #[test]
    fn a_waiting_read_is_dropped_if_its_connection_fills_up() {
        let open = connection(&pool(MIB));
        let client = Client::of(&open);
        let memory = CallMemory::with_backpressure(&client);
        for is_full in [false, true] {
            let (disk, loaded) = oneshot::channel();
            let mut read = pin!(while_room(&memory, loaded));
            assert!(read.as_mut().now_or_never().is_none());
            let piece = Rc::new(());
            disk.send(piece.clone()).expect("the read waits");
            if is_full {
                let (polled, _) = open.gate.close_during(|| read.as_mut().now_or_never());
                assert!(matches!(polled, Some(None)));
                assert_eq!(Rc::strong_count(&piece), 1, "the piece is freed");
            } else {
                assert!(matches!(read.now_or_never(), Some(Some(Ok(_)))));
            }
        }
    }

    /// A set of futures polls only those that were woken.
    #[test]
    fn a_paused_read_leaves_a_waker_that_resumes_it() {
        let open = connection(&pool(MIB));
        let client = Client::of(&open);
        let memory = CallMemory::with_backpressure(&client);
        let mut reads: FuturesUnordered<_> = [response_room(&memory)].into_iter().collect();
        let (polled, wakers) = open.gate.close_during(|| reads.next().now_or_never());
        assert_eq!(polled, None);
        assert_eq!(reads.next().now_or_never(), None);
        wakers.into_iter().for_each(Waker::wake);
        assert_eq!(reads.next().now_or_never(), Some(Some(())));
    }
}
