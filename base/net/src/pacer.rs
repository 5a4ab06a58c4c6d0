//! Wakes watch streams a few at a time, so that a request does not wait behind thousands of them.
//!
//! A runtime polls its tasks in the order of their wake-ups. One event for 5,000 connections takes
//! 5,000 writes, and a response that is ready a moment later would be sent after the last one.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};

use tokio::sync::Notify;
use tokio::task::yield_now;

/// Tasks that are woken before the thread looks for new input, and runs all that are ready.
const BATCH: usize = 64;

thread_local! {
    static PACER: RefCell<Option<Arc<Pacer>>> = const { RefCell::new(None) };
}

/// The wake-ups that wait on one thread.
struct Pacer {
    /// `None` once its runtime has stopped.
    waiting: Mutex<Option<VecDeque<Waker>>>,
    notify: Notify,
}

/// Owned by the task that passes the wake-ups on.
struct Running(Arc<Pacer>);

struct PacedWake {
    task: Waker,
    pacer: Arc<Pacer>,
}

/// A waker for work that can wait for the requests of other clients.
#[derive(Default)]
pub struct PacedWaker(Option<Wrapper>);

/// The waker of a task, and the one that paces it.
struct Wrapper {
    task: Waker,
    paced: Waker,
}

impl PacedWaker {
    /// Wakes the task of `context`, after the paced wake-ups before it. Needs a runtime.
    pub fn get(&mut self, context: &Context<'_>) -> &Waker {
        let task = context.waker();
        // Reuse the wrapper while the task is the same, to avoid an allocation per poll.
        let cached = self.0.take().filter(|wrapper| wrapper.task.will_wake(task));
        let new = || {
            let paced = PacedWake { task: task.clone(), pacer: Pacer::of_thread() };
            Wrapper { task: task.clone(), paced: Arc::new(paced).into() }
        };
        &self.0.insert(cached.unwrap_or_else(new)).paced
    }
}

impl Pacer {
    fn of_thread() -> Arc<Self> {
        PACER.with_borrow_mut(|pacer| {
            // Replace a pacer whose runtime has stopped.
            pacer.take_if(|pacer| pacer.waiting().is_none());
            let start = || {
                let waiting = Mutex::new(Some(VecDeque::new()));
                let notify = Notify::new();
                let pacer = Arc::new(Self { waiting, notify });
                tokio::spawn(Running(pacer.clone()).run());
                pacer
            };
            pacer.get_or_insert_with(start).clone()
        })
    }

    fn waiting(&self) -> MutexGuard<'_, Option<VecDeque<Waker>>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Running {
    async fn run(self) {
        let mut batch = Vec::with_capacity(BATCH);
        loop {
            let has_more = self.0.waiting().as_mut().is_some_and(|waiting| {
                batch.extend(waiting.drain(..waiting.len().min(BATCH)));
                !waiting.is_empty()
            });
            // Wake outside the lock, which other threads need to queue their wake-ups.
            batch.drain(..).for_each(Waker::wake);
            if has_more { yield_now().await } else { self.0.notify.notified().await }
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let waiting = self.0.waiting().take();
        waiting.into_iter().flatten().for_each(Waker::wake);
    }
}

impl Wake for PacedWake {
    fn wake(self: Arc<Self>) {
        let is_first = self.pacer.waiting().as_mut().map(|waiting| {
            waiting.push_back(self.task.clone());
            waiting.len() == 1
        });
        match is_first {
            Some(true) => self.pacer.notify.notify_one(),
            Some(false) => {}
            // The pacer's runtime has stopped.
            None => self.task.wake_by_ref(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Poll;

    #[tokio::test]
    async fn a_later_task_overtakes_thousands_of_paced_ones_and_all_are_woken() {
        let wakers = Arc::new(Mutex::new(Vec::new()));
        let served = Arc::new(AtomicUsize::new(0));
        let mut streams = tokio::task::JoinSet::new();
        for _ in 0..100 * BATCH {
            let mut wakers = Some(wakers.clone());
            let served = served.clone();
            streams.spawn(poll_fn(move |context| match wakers.take() {
                Some(wakers) => {
                    let waker = PacedWaker::default().get(context).clone();
                    wakers.lock().unwrap().push(waker);
                    Poll::Pending
                }
                None => Poll::Ready(served.fetch_add(1, Ordering::Relaxed)),
            }));
        }
        while wakers.lock().unwrap().len() < streams.len() {
            yield_now().await;
        }
        wakers.lock().unwrap().drain(..).for_each(Waker::wake);
        let request = tokio::spawn(async move {
            yield_now().await;
            served.load(Ordering::Relaxed)
        });
        assert!(request.await.unwrap() <= 3 * BATCH);
        assert_eq!(streams.join_all().await.len(), 100 * BATCH);
    }
}
