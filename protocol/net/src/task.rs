//! Spawns tasks that are not on the path of an ordinary request.
//!
//! tokio compiles its task machinery, about 70 functions, again for each type of future or closure.
//! These functions box the work, so that all callers share one copy.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use tokio::task::{JoinError, JoinHandle};

/// A closure without its type.
pub type BoxedWork = Box<dyn FnOnce() -> AnyResult + Send>;
/// The result of [`BoxedWork`].
pub type AnyResult = Box<dyn Any + Send>;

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

/// The result of [`spawn_blocking`]. Dropping it does not cancel the work.
pub struct BlockingTask<T> {
    handle: JoinHandle<AnyResult>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = Pin::new(&mut self.handle).poll(context);
        result.map_ok(|result| *result.downcast().expect("the work returns a `T`"))
    }
}
