//! The state that a connection and its calls share for backpressure.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Waker;

/// Whether the call that a connection is polling may continue a long read. Only the connection's
/// task uses it.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    is_closed: AtomicBool,
    waiting: Mutex<Vec<Waker>>,
}

impl Gate {
    /// Runs `poll` such that it stops before a long read. Also returns the wakers that it has left
    /// here, which the caller wakes when the response has room.
    pub(crate) fn close_during<T>(&self, poll: impl FnOnce() -> T) -> (T, Vec<Waker>) {
        self.is_closed.store(true, Relaxed);
        let polled = poll();
        self.is_closed.store(false, Relaxed);
        (polled, std::mem::take(&mut *self.waiting()))
    }

    #[inline]
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Relaxed)
    }

    /// Leaves the waker of a call that has stopped.
    pub(crate) fn wait(&self, waker: &Waker) {
        self.waiting().push(waker.clone());
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
