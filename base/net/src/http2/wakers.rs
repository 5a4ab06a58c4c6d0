//! Wakers for the calls of one connection, which share its task.
//!
//! The waker of a call notes the call's stream and wakes the task, which then polls only the calls
//! that were noted. Wakers are reused for later calls: a late wake-up only causes an unnecessary
//! poll.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Wake, Waker};

/// Wakers kept for later calls.
const MAX_SPARE: usize = 16;

/// The wakers of a connection.
#[derive(Default)]
pub(super) struct Wakers {
    woken: Arc<Woken>,
    spare: Vec<Arc<CallWaker>>,
}

/// Streams whose calls were woken, and the connection's task.
#[derive(Default)]
struct Woken(Mutex<WokenState>);

#[derive(Default)]
struct WokenState {
    streams: Vec<u32>,
    task: Option<Waker>,
}

/// The waker of one call.
pub(super) struct CallWaker {
    stream: AtomicU32,
    /// Whether the call was woken since it was last polled.
    is_woken: AtomicBool,
    woken: Arc<Woken>,
}

impl Wakers {
    /// A waker for the call on `stream`.
    pub(super) fn get(&mut self, stream: u32) -> Arc<CallWaker> {
        let new = || {
            Arc::new(CallWaker {
                stream: AtomicU32::new(0),
                is_woken: AtomicBool::new(false),
                woken: self.woken.clone(),
            })
        };
        let waker = self.spare.pop().unwrap_or_else(new);
        waker.stream.store(stream, Relaxed);
        waker
    }

    /// Takes back the waker of a call that has ended.
    pub(super) fn put_back(&mut self, waker: Arc<CallWaker>) {
        if self.spare.len() < MAX_SPARE {
            self.spare.push(waker);
        }
    }

    /// Moves the streams of woken calls to `to`. The next call to be woken wakes the task of
    /// `context`.
    pub(super) fn take_woken(&self, context: &Context<'_>, to: &mut Vec<u32>) {
        let mut woken = self.woken.lock();
        to.append(&mut woken.streams);
        let waker = context.waker();
        if !woken.task.as_ref().is_some_and(|task| task.will_wake(waker)) {
            woken.task = Some(waker.clone());
        }
    }
}

impl CallWaker {
    /// Call this before the call is polled, so that later events wake it again.
    pub(super) fn reset(&self) {
        // Not a store: a wake-up that finds the flag set does nothing, so the poll must see its
        // event. Only a read of the flag orders the poll after that wake-up.
        self.is_woken.swap(false, SeqCst);
    }
}

impl Woken {
    fn lock(&self) -> MutexGuard<'_, WokenState> {
        self.0.lock().expect("nothing panics while it holds the streams")
    }
}

impl Wake for CallWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        // Queue the stream only once between two polls.
        if self.is_woken.swap(true, SeqCst) {
            return;
        }
        let mut woken = self.woken.lock();
        woken.streams.push(self.stream.load(Relaxed));
        if let Some(task) = &woken.task {
            task.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_woken_call_is_queued_once_until_it_is_polled() {
        let mut wakers = Wakers::default();
        let mut woken = Vec::new();
        let context = Context::from_waker(Waker::noop());
        let [first, second] = [1, 3].map(|stream| wakers.get(stream));
        let waker = Waker::from(first.clone());
        waker.wake_by_ref();
        waker.wake_by_ref();
        wakers.take_woken(&context, &mut woken);
        assert_eq!(woken, [1]);
        first.reset();
        Waker::from(second).wake();
        waker.wake();
        woken.clear();
        wakers.take_woken(&context, &mut woken);
        assert_eq!(woken, [3, 1]);
        first.reset();
        wakers.put_back(first);
        assert_eq!(wakers.get(5).stream.load(Relaxed), 5);
    }
}
