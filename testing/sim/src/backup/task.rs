//! Runs a future in virtual time, on a world that the future cannot borrow.

use std::any::Any;
use std::cell::Cell;
use std::rc::Rc;
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, poll_fn};
use quorate_backup::Request;

/// A simulated thread. The world owns it, so it knows the world only as [`Any`].
pub(super) struct Task {
    future: LocalBoxFuture<'static, ()>,
    pub(super) link: Rc<Link>,
}

/// What a future shares with its [`Task`].
pub(super) struct Link {
    suspension: Cell<Option<Suspension>>,
    /// The request that is on its way to the store.
    pub(super) in_flight: Cell<Option<Request>>,
}

type WorldCall = Box<dyn FnOnce(&mut dyn Any)>;

/// Why a task has suspended.
pub(super) enum Suspension {
    /// It continues as soon as this has run.
    Call(WorldCall),
    /// It sleeps until this time.
    Until(u64),
}

impl Task {
    pub(super) fn new(start: impl AsyncFnOnce(Rc<Link>) + 'static) -> Self {
        let link = Rc::new(Link { suspension: Cell::new(None), in_flight: Cell::new(None) });
        Self { future: start(link.clone()).boxed_local(), link }
    }

    /// Returns `None` once it has ended.
    pub(super) fn resume(&mut self) -> Option<Suspension> {
        self.future.as_mut().now_or_never();
        self.link.suspension.take()
    }
}

impl Link {
    /// Runs a function on the world, which takes no virtual time.
    pub(super) async fn call<W: Any, T: 'static>(
        &self,
        function: impl FnOnce(&mut W) -> T + 'static,
    ) -> T {
        let result = Rc::new(Cell::new(None));
        let sender = result.clone();
        let call = Box::new(move |world: &mut dyn Any| {
            sender.set(Some(function(world.downcast_mut().expect("there is one world"))));
        });
        self.suspend(Suspension::Call(call)).await;
        result.take().expect("the call has run")
    }

    pub(super) async fn sleep_until(&self, time_ms: u64) {
        self.suspend(Suspension::Until(time_ms)).await;
    }

    async fn suspend(&self, suspension: Suspension) {
        let mut suspension = Some(suspension);
        poll_fn(|_| {
            let Some(suspension) = suspension.take() else { return Poll::Ready(()) };
            self.suspension.set(Some(suspension));
            Poll::Pending
        })
        .await;
    }
}
