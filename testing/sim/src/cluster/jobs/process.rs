//! The clock, the terminal and the client library of a worker.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use quorate_migrate::{
    Cluster, Host, Request, RequestError, Response, Side, Snapshot, Stop, Watch,
};
use quorate_proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};
use quorate_store::job::JobId;

use super::calls::{Header, Message, no_response};
use super::checks::TENANT;
use super::world::World;

/// The client library's timeout for a request with all its attempts, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 30_000;
/// Its pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct WorkerHost {
    pub(super) world: Rc<RefCell<World>>,
    /// The number of its process.
    pub(super) worker: usize,
}

#[derive(Clone)]
pub(super) struct Connection {
    host: WorkerHost,
    side: Side,
    header: Header,
}

struct SimWatch<'a> {
    connection: &'a Connection,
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
        let host = self.clone();
        Connection { host, side, header }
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

impl Connection {
    async fn call(&self, message: Message) -> Result<Response, RequestError> {
        let (worker, header) = (self.host.worker, self.header.clone());
        let delivery = (self.host.world.borrow_mut()).send(worker, self.side, header, message);
        let response = self.host.wait(|world| {
            let is_broken = world.now_ms() >= delivery.breaks_ms;
            (is_broken.then(|| Err(no_response()))).or_else(|| delivery.slot.take())
        });
        let response = response.await;
        if let Err(RequestError { text, .. }) = &response {
            (self.host.world.borrow_mut()).note(format_args!("worker {worker} gets: {text}"));
        }
        response
    }

    async fn call_with_retries(&self, message: Message) -> Result<Response, RequestError> {
        let deadline = self.host.now() + Duration::from_millis(REQUEST_TIMEOUT_MS);
        loop {
            match self.call(message.clone()).await {
                Err(error)
                    if error.reason == no_response().reason && self.host.now() < deadline =>
                {
                    self.host.sleep(RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }
}

impl Cluster for Connection {
    fn send(
        &self,
        request: Request,
        is_repeatable: bool,
    ) -> LocalBoxFuture<'_, Result<Response, RequestError>> {
        if is_repeatable {
            return Box::pin(self.call_with_retries(Message::Unary(request)));
        }
        Box::pin(self.call(Message::Unary(request)))
    }

    fn http<'a>(
        &'a self,
        _: &'a str,
        _: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>> {
        unreachable!("a job uses only gRPC")
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        Box::new(SimWatch { connection: self, next_revision: start_revision })
    }

    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        Box::pin(async move {
            let response = self.call(Message::Snapshot).await?;
            on_progress();
            Ok(*response.downcast().expect("the type of the call"))
        })
    }

    fn renew<'a>(
        &'a self,
        _: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        unreachable!("a job renews no leases")
    }

    fn disconnect(&self) {}

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        Ok(Box::new(self.clone()))
    }

    fn select(&self, job: Option<u64>) -> Result<Box<dyn Cluster>, String> {
        let header = job.map_or(Header::None, |id| Header::Job(JobId(id)));
        Ok(Box::new(self.host.connection(self.side, header)))
    }

    fn endpoints(&self) -> &[String] {
        &[]
    }

    fn login(&self) -> Option<(&str, &str)> {
        None
    }
}

impl Watch for SimWatch<'_> {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        let Connection { host, side, header } = self.connection;
        Box::pin(host.wait(move |world| {
            let site = world.processes[host.worker].site(*side);
            let response = world.clusters[site].poll_watch(header, &mut self.next_revision)?;
            Some(response.map_err(|error| error.text))
        }))
    }

    fn request_progress(&mut self) {}
}
