//! A runtime on one of loom's threads. It polls a task only after a wake-up and has no timers, so a
//! lost wake-up ends in a deadlock.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use loom::sync::{Condvar, Mutex};
use tokio::sync::oneshot;

use super::SwitchPoint;

/// The id of the future that [`block_on`] returns the result of.
const MAIN: usize = 0;

pub(crate) type JoinHandle<T> = oneshot::Receiver<T>;
type Task = Pin<Box<dyn Future<Output = ()>>>;

loom::thread_local! {
    /// Tasks that this thread's runtime has not seen yet.
    static SPAWNED: RefCell<Vec<Task>> = RefCell::default();
}

/// The ids of the tasks that were woken.
#[derive(Default)]
struct RunQueue {
    ids: Mutex<VecDeque<usize>>,
    has_task: Condvar,
}

struct TaskWaker {
    id: usize,
    queue: Arc<RunQueue>,
}

/// Runs `future` and the tasks that this thread spawns, until `future` ends.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    let queue = Arc::new(RunQueue::default());
    let mut future = pin!(future);
    let mut wakers = vec![queue.waker(MAIN)];
    // By id. `None` for the main future, and for a task that has ended.
    let mut tasks: Vec<Option<Task>> = vec![None];
    let mut id = MAIN;
    loop {
        let mut context = Context::from_waker(&wakers[id]);
        if id == MAIN
            && let Poll::Ready(result) = future.as_mut().poll(&mut context)
        {
            return result;
        }
        tasks[id].take_if(|task| task.as_mut().poll(&mut context).is_ready());
        for task in SPAWNED.with(RefCell::take) {
            let waker = queue.waker(tasks.len());
            waker.wake_by_ref();
            wakers.push(waker);
            tasks.push(Some(task));
        }
        id = queue.pop();
    }
}

/// Adds a task to this thread's runtime.
pub(crate) fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    let (sender, handle) = oneshot::channel();
    let task = Box::pin(async move {
        // The task may be detached.
        let _ = sender.send(future.await);
    });
    SPAWNED.with(|tasks| tasks.borrow_mut().push(task));
    handle
}

impl RunQueue {
    fn waker(self: &Arc<Self>, id: usize) -> Waker {
        Arc::new(TaskWaker { id, queue: self.clone() }).into()
    }

    fn pop(&self) -> usize {
        let mut ids = self.ids.lock().expect("a panic ends the process");
        loop {
            if let Some(id) = ids.pop_front() {
                return id;
            }
            ids = self.has_task.wait(ids).expect("a panic ends the process");
        }
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        let mut ids = self.queue.ids.lock().expect("a panic ends the process");
        if !ids.contains(&self.id) {
            ids.push_back(self.id);
        }
        self.queue.has_task.notify_one();
    }
}

/// Tokio's type, with a [`SwitchPoint`] before each operation.
#[derive(Default)]
pub(crate) struct Notify {
    notify: tokio::sync::Notify,
    switch: SwitchPoint,
}

impl Notify {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn notify_one(&self) {
        self.switch.pass();
        self.notify.notify_one();
    }

    pub(crate) fn notify_waiters(&self) {
        self.switch.pass();
        self.notify.notify_waiters();
    }

    pub(crate) async fn notified(&self) {
        self.switch.pass();
        let mut notified = pin!(self.notify.notified());
        let mut is_first_poll = true;
        let poll = poll_fn(|context| {
            if !std::mem::take(&mut is_first_poll) {
                self.switch.pass();
            }
            notified.as_mut().poll(context)
        });
        poll.await;
    }
}
