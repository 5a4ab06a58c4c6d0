//! The clock, the terminal and the connections of a worker.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use quorate_migrate::{Cluster, Host, RequestError, Side, Watch};
use quorate_proto::etcdserverpb::WatchResponse;

use super::calls::no_response;
use super::checks::TENANT;
use super::world::World;
use crate::worker::client::{Call, CallResult, Connection, Header, REQUEST_TIMEOUT_MS, Transport};

/// The client library's pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct WorkerHost {
    pub(super) world: Rc<RefCell<World>>,
    /// The number of its process.
    pub(super) worker: usize,
}

struct SimWatch {
    host: WorkerHost,
    side: Side,
    header: Header,
    next_revision: i64,
}

impl WorkerHost {
    /// Waits until `check` returns something. It is called after each step.
    async fn wait<T>(&self, mut check: impl FnMut(&mut World) -> Option<T>) -> T {
        let poll = poll_fn(|context| {
            context.waker().wake_by_ref();
            check(&mut self.world.borrow_mut()).map_or(Poll::Pending, Poll::Ready)
        });
        poll.await
    }

    /// Resolves after SIGINT.
    pub(super) async fn signal(self) {
        let is_signalled = |world: &mut World| world.processes[self.worker].is_signalled;
        self.wait(|world| is_signalled(world).then_some(())).await;
    }

    pub(super) fn connection(&self, side: Side, header: Header) -> Connection {
        Connection { transport: Rc::new(self.clone()), side, header, endpoints: Vec::new() }
    }

    async fn attempt(&self, side: Side, header: Header, call: Call) -> CallResult {
        let worker = self.worker;
        let delivery = self.world.borrow_mut().send(worker, side, header, call);
        let response = self.wait(|world| {
            let is_broken = world.now_ms() >= delivery.breaks_ms;
            (is_broken.then(|| Err(no_response()))).or_else(|| delivery.slot.take())
        });
        let response = response.await;
        if let Err(RequestError { text, .. }) = &response {
            self.world.borrow_mut().note(format_args!("worker {worker} gets: {text}"));
        }
        response
    }
}

impl Host for WorkerHost {
    fn now(&self) -> Duration {
        Duration::from_millis(self.world.borrow().now_ms())
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        let end_ms = (self.now() + duration).as_millis() as u64;
        Box::pin(self.wait(move |world| (world.now_ms() >= end_ms).then_some(())))
    }

    fn random(&self) -> u64 {
        self.world.borrow_mut().draw_id(self.worker)
    }

    fn note(&self, text: &str) {
        let worker = self.worker;
        (self.world.borrow_mut()).note(format_args!("worker {worker} prints: {text}"));
    }

    fn print(&self, text: &str) -> Result<(), String> {
        self.note(text);
        Ok(())
    }

    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>> {
        let connection = self.connection(side, Header::Tenant(TENANT.1.to_owned()));
        Box::pin(std::future::ready(connection.duplicate()))
    }
}

impl Transport for WorkerHost {
    fn call(
        &self,
        side: Side,
        header: Header,
        call: Call,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, CallResult> {
        Box::pin(async move {
            let deadline = self.now() + Duration::from_millis(REQUEST_TIMEOUT_MS);
            loop {
                let result = self.attempt(side, header.clone(), call.clone()).await;
                let is_lost =
                    result.as_ref().is_err_and(|error| error.reason == no_response().reason);
                if !is_lost || !is_repeatable || self.now() >= deadline {
                    return result;
                }
                self.sleep(RETRY_PAUSE).await;
            }
        })
    }

    fn watch(&self, side: Side, header: Header, next_revision: i64) -> Box<dyn Watch> {
        Box::new(SimWatch { host: self.clone(), side, header, next_revision })
    }
}

impl Watch for SimWatch {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        let Self { host, side, header, next_revision } = self;
        let host = &*host;
        Box::pin(host.wait(move |world| {
            let site = world.processes[host.worker].site(*side);
            let response = world.clusters[site].poll_watch(header, next_revision)?;
            Some(response.map_err(|error| error.text))
        }))
    }

    fn request_progress(&mut self) {}
}
