//! Spawns tasks that are not on the path of an ordinary request.
//!
//! tokio compiles its task machinery, about 70 functions, again for each type of future or closure.
//! These functions box the work, so that all callers share one copy.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::sync::Mutex;
use tokio::task::{JoinError, JoinHandle, JoinSet};

/// A closure without its type.
type BoxedWork = Box<dyn FnOnce() -> AnyResult + Send>;
/// The result of [`BoxedWork`].
type AnyResult = Box<dyn Any + Send>;

/// Like [`tokio::spawn`].
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> JoinHandle<()> {
    tokio::spawn(task)
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> BlockingTask<T> {
    let handle = spawn_blocking_boxed(Box::new(|| Box::new(work())));
    BlockingTask { handle, result: PhantomData }
}

fn spawn_blocking_boxed(work: BoxedWork) -> JoinHandle<AnyResult> {
    tokio::task::spawn_blocking(work)
}

/// Runs `work` on a blocking thread that holds `lock`. Dropping the future cancels the work only
/// while it waits for the lock. A future that is no longer polled delays no other user of the lock.
///
/// # Errors
/// If the work panics, or the runtime shuts down.
pub async fn run_blocking_with_lock<T: Send + 'static>(
    lock: Arc<Mutex<()>>,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let mut task = spawn_with_lock(lock, Box::new(|| Box::new(work())));
    let result = task.join_next().await.expect("the set has one task");
    result.flatten().map(downcast)
}

/// Returns a set, because dropping it aborts the task.
fn spawn_with_lock(lock: Arc<Mutex<()>>, work: BoxedWork) -> JoinSet<Result<AnyResult, JoinError>> {
    // The lock passes to the next waiter even if that is never polled, so a task waits for it.
    let mut task = JoinSet::new();
    task.spawn(async move {
        let guard = lock.lock_owned().await;
        let thread = tokio::task::spawn_blocking(move || {
            // The thread owns the guard, because it continues if the task is aborted.
            let _guard = guard;
            work()
        });
        thread.await
    });
    task
}

fn downcast<T: 'static>(result: AnyResult) -> T {
    *result.downcast().expect("the work returns a `T`")
}

/// The result of [`spawn_blocking`]. Dropping it does not cancel the work.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.handle).poll(context);
        result.map_ok(downcast)
    }
}
