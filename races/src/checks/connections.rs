//! Other threads wake the connections of a client thread, and the calls within a connection.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::task::{Context, Poll, Waker};

use loom::sync::atomic::AtomicU32;

use crate::model::tokio::sync::Notify;
use crate::model::{block_on, spawn, tokio};
use crate::pacer::{BATCH, PacedWaker};
use crate::threads::{HOME, WakeUps};
use crate::wakers::{CallWaker, Wakers};

pub(super) fn replies_wake_their_connections() {
    let home = Arc::new(WakeUps::default());
    HOME.set(Arc::as_ptr(&home));
    let replies = notify_from_another_thread();
    let connections = replies.map(|reply| {
        let connection = async move { reply.notified().await };
        tokio::spawn(home.clone().batch(connection))
    });
    tokio::spawn(async move { home.pass_on().await });
    join(connections);
}

pub(super) fn paced_wake_ups_arrive() {
    // These fill a batch, so a concurrent wake-up may have to wait for the next one.
    let context = Context::from_waker(Waker::noop());
    for _ in 0..BATCH {
        PacedWaker::default().get(&context).wake_by_ref();
    }
    let streams = notify_from_another_thread().map(|event| {
        tokio::spawn(async move {
            let mut waker = PacedWaker::default();
            let mut notified = pin!(event.notified());
            poll_fn(|context| notified.as_mut().poll(&mut Context::from_waker(waker.get(context))))
                .await;
        })
    });
    join(streams);
}

/// The second wake-up may find the call woken already, and then does nothing.
pub(super) fn call_sees_each_event() {
    let mut wakers = Wakers::default();
    let call = Call { stream: 1, waker: wakers.get(1), events: Arc::default() };
    let waker = Waker::from(call.waker.clone());
    let events = call.events.clone();
    spawn(move || {
        for count in 1..=2 {
            events.store(count, Release);
            waker.wake_by_ref();
        }
    });
    call.wait_for_events(&wakers, 2);
}

pub(super) fn late_wake_up_hides_no_event_of_the_next_call() {
    let mut wakers = Wakers::default();
    let first_waker = wakers.get(1);
    let waker = Waker::from(first_waker.clone());
    wakers.put_back(first_waker);
    let events = Arc::new(AtomicU32::new(0));
    let sent_events = events.clone();
    spawn(move || {
        // For the call that has ended.
        waker.wake_by_ref();
        // For the next call, which gets the same waker.
        sent_events.store(1, Release);
        waker.wake();
    });
    let call = Call { stream: 3, waker: wakers.get(3), events };
    call.wait_for_events(&wakers, 1);
}

/// A call on an HTTP/2 connection.
struct Call {
    stream: u32,
    waker: Arc<CallWaker>,
    /// Read without a lock, like the state of one of Tokio's channels.
    events: Arc<AtomicU32>,
}

impl Call {
    /// Polls the call once, and then whenever its stream was woken, as its connection does.
    fn wait_for_events(&self, wakers: &Wakers, count: u32) {
        if self.poll() == count {
            return;
        }
        block_on(poll_fn(|context| {
            let mut streams = Vec::new();
            wakers.take_woken(context, &mut streams);
            let is_done = streams.contains(&self.stream) && self.poll() == count;
            if is_done { Poll::Ready(()) } else { Poll::Pending }
        }));
    }

    /// Returns the number of events that the call sees.
    fn poll(&self) -> u32 {
        self.waker.reset();
        self.events.load(Acquire)
    }
}

/// Returns two events that a new thread signals, one after the other.
fn notify_from_another_thread() -> [Arc<Notify>; 2] {
    let events: [Arc<Notify>; 2] = Default::default();
    let senders = events.clone();
    spawn(move || senders.iter().for_each(|event| event.notify_one()));
    events
}

/// Runs this thread's tasks until these have ended.
fn join(tasks: [tokio::task::JoinHandle<()>; 2]) {
    block_on(async {
        for task in tasks {
            task.await.expect("the task runs to its end");
        }
    });
}
