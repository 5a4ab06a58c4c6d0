//! Runs a future in virtual time, on a world that the future cannot borrow.

use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, poll_fn};
use quorate_backup::Request;

/// A simulated thread in the world `W`.
pub(super) struct Task<W> {
    future: LocalBoxFuture<'static, ()>,
    pub(super) link: Rc<Link<W>>,
}

/// What a future shares with its [`Task`].
pub(super) struct Link<W> {
    suspension: Cell<Option<Suspension<W>>>,
    /// The request that is on its way to the store.
    pub(super) in_flight: Cell<Option<Request>>,
}

/// Why a task has suspended.
pub(super) enum Suspension<W> {
    /// It continues as soon as this has run.
    Call(Box<dyn FnOnce(&mut W)>),
    /// It sleeps until this time.
    Until(u64),
}

impl<W> Task<W> {
    pub(super) fn new(start: impl AsyncFnOnce(Rc<Link<W>>) + 'static) -> Self
    where
        W: 'static,
    {
        let link = Rc::new(Link { suspension: Cell::new(None), in_flight: Cell::new(None) });
        Self { future: start(link.clone()).boxed_local(), link }
    }

    /// Returns `None` once it has ended.
    pub(super) fn resume(&mut self) -> Option<Suspension<W>> {
        self.future.as_mut().now_or_never();
        self.link.suspension.take()
    }
}

impl<W> Link<W> {
    /// Runs a function on the world, which takes no virtual time.
    pub(super) async fn call<T: 'static>(&self, function: impl FnOnce(&mut W) -> T + 'static) -> T {
        let result = Rc::new(Cell::new(None));
        let sender = result.clone();
        let call = Box::new(move |world: &mut W| sender.set(Some(function(world))));
        self.suspend(Suspension::Call(call)).await;
        result.take().expect("the call has run")
    }

    pub(super) async fn sleep_until(&self, time_ms: u64) {
        self.suspend(Suspension::Until(time_ms)).await;
    }

    async fn suspend(&self, suspension: Suspension<W>) {
        let mut suspension = Some(suspension);
        poll_fn(|_| {
            let Some(suspension) = suspension.take() else { return Poll::Ready(()) };
            self.suspension.set(Some(suspension));
            Poll::Pending
        })
        .await;
    }
}
