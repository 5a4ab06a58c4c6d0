//! One run of `quorate migrate`: its clock, terminal and connections, and the executor of its
//! future.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use quorate_migrate::{
    Cluster, Host, Migrate, Request, RequestError, Side, Snapshot, Stop, Watch, migrate,
};
use quorate_proto::etcdserverpb::{LeaseKeepAliveResponse, ResponseHeader, WatchResponse};

use super::checks;
use super::network::{Call, CallResult, Delivery, Network};
use crate::tally::Fault;
use crate::wake_flag::WakeFlag;

/// The client library's timeout for a request with all its attempts, in milliseconds.
const REQUEST_TIMEOUT_MS: u64 = 30_000;

/// The running command. Dropping it kills it.
pub(super) struct Process {
    host: SimHost,
    future: LocalBoxFuture<'static, Result<(), String>>,
    is_woken: Arc<WakeFlag>,
}

impl Process {
    pub(super) fn start(network: &Rc<RefCell<Network>>, command: Migrate) -> Self {
        let (host, limits) = (SimHost(network.clone()), network.borrow().world.plan.limits);
        let shutdown = host.wait(|network| network.is_signalled.then_some(()));
        Self {
            future: migrate(command, limits, Rc::new(host.clone()), Box::pin(shutdown)),
            host,
            is_woken: Arc::default(),
        }
    }

    /// Runs the command until it waits. Returns its result if it has ended.
    pub(super) fn poll(&mut self) -> Option<Result<(), String>> {
        if self.host.0.borrow().is_killed {
            return None;
        }
        std::mem::take(&mut self.host.0.borrow_mut().wakers).into_iter().for_each(Waker::wake);
        let waker = Waker::from(self.is_woken.clone());
        loop {
            self.is_woken.take();
            match self.future.as_mut().poll(&mut Context::from_waker(&waker)) {
                Poll::Ready(result) => return Some(result),
                // A combinator has yielded.
                Poll::Pending if self.is_woken.is_set() => {}
                Poll::Pending => return None,
            }
        }
    }
}

#[derive(Clone)]
struct SimHost(Rc<RefCell<Network>>);

impl SimHost {
    fn now_ms(&self) -> u64 {
        self.0.borrow().world.now
    }

    /// Waits until `check` returns something. It is called after each step.
    fn wait<T, F: FnMut(&mut Network) -> Option<T>>(
        &self,
        mut check: F,
    ) -> impl Future<Output = T> + use<T, F> {
        let network = self.0.clone();
        poll_fn(move |context| {
            let network = &mut *network.borrow_mut();
            let Some(output) = check(network) else {
                network.wakers.push(context.waker().clone());
                return Poll::Pending;
            };
            Poll::Ready(output)
        })
    }

    fn sleep_until(&self, time: u64) -> impl Future<Output = ()> + use<> {
        self.wait(move |network| has_reached(network, time).then_some(()))
    }
}

/// Whether it is `time`; otherwise sets a timer for it.
fn has_reached(network: &mut Network, time: u64) -> bool {
    if network.world.now < time {
        network.wake_at(time);
    }
    network.world.now >= time
}

impl Host for SimHost {
    fn now(&self) -> Duration {
        Duration::from_millis(self.now_ms())
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.sleep_until(self.now_ms() + duration.as_millis() as u64))
    }

    fn random(&self) -> u64 {
        self.0.borrow_mut().world.rng.below(1 << 32)
    }

    fn note(&self, text: &str) {
        checks::output(&mut self.0.borrow_mut().world, text);
    }

    fn print(&self, lines: &[String]) -> Result<(), String> {
        self.note(&lines.join("\n"));
        Ok(())
    }

    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>> {
        let endpoints = vec![format!("{side:?}")];
        let connection = Connection { host: self.clone(), side, endpoints };
        Box::pin(std::future::ready(connection.duplicate()))
    }
}

/// Replaces the client library.
#[derive(Clone)]
struct Connection {
    host: SimHost,
    side: Side,
    endpoints: Vec<String>,
}

impl Connection {
    /// Sends a call, and repeats it after a lost connection if it `is_repeatable`.
    async fn call(&self, call: Call, is_repeatable: bool) -> CallResult {
        let host = &self.host;
        let deadline = host.now_ms() + REQUEST_TIMEOUT_MS;
        loop {
            let reachable_at = host.0.borrow().reachable_at(self.side);
            host.sleep_until(reachable_at.min(deadline)).await;
            if host.now_ms() >= deadline {
                break;
            }
            let delivery = host.0.borrow_mut().send(self.side, call.clone());
            match delivery {
                Delivery::Response(slot) => return host.wait(|_| slot.take()).await,
                Delivery::Broken(time) => host.sleep_until(time).await,
            }
            if !is_repeatable {
                break;
            }
        }
        Err(RequestError { text: "no response".to_owned(), reason: None, is_temporary: true })
    }

    async fn call_for<T: 'static>(&self, call: Call) -> Result<T, RequestError> {
        let response = self.call(call, false).await?;
        Ok(*response.downcast().expect("the type of the call"))
    }
}

impl Cluster for Connection {
    fn send(&self, request: Request, is_repeatable: bool) -> LocalBoxFuture<'_, CallResult> {
        Box::pin(self.call(Call::Grpc(request), is_repeatable))
    }

    fn http<'a>(
        &'a self,
        _: &'a str,
        request: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>> {
        Box::pin(async { self.call_for(Call::Http(request)).await.map_err(|error| error.text) })
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        Box::new(SimWatch {
            host: self.host.clone(),
            side: self.side,
            start_revision,
            next_revision: start_revision,
            ready_at: None,
            wants_progress: false,
        })
    }

    fn snapshot<'a>(
        &'a self,
        on_progress: &'a dyn Fn(),
    ) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        Box::pin(async move {
            let snapshot = self.call_for(Call::Snapshot).await?;
            on_progress();
            Ok(snapshot)
        })
    }

    fn renew<'a>(
        &'a self,
        ids: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        Box::pin(async move { self.call_for(Call::Renew(ids.to_vec())).await.unwrap_or(None) })
    }

    fn disconnect(&self) {}

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        Ok(Box::new(self.clone()))
    }

    fn endpoints(&self) -> &[String] {
        &self.endpoints
    }

    fn login(&self) -> Option<(&str, &str)> {
        None
    }
}

/// A watch of all keys.
struct SimWatch {
    host: SimHost,
    side: Side,
    start_revision: i64,
    next_revision: i64,
    /// When the next response arrives.
    ready_at: Option<u64>,
    wants_progress: bool,
}

impl SimWatch {
    fn poll(&mut self, network: &mut Network) -> Option<WatchResponse> {
        if self.next_revision > network.world.history(self.side).2 && !self.wants_progress {
            return None;
        }
        let ready_at = self.ready_at.unwrap_or_else(|| self.draw_arrival(network));
        self.ready_at = Some(ready_at).filter(|time| !has_reached(network, *time));
        self.ready_at.is_none().then(|| self.respond(network))
    }

    fn draw_arrival(&mut self, network: &mut Network) -> u64 {
        let mut delay_ms = network.world.draw_ms(&[1, network.world.plan.max_latency_ms]) - 1;
        if network.has_fault(12) {
            // The connection breaks. etcd 3.3 then resumes at the first revision.
            delay_ms += network.world.draw_ms(&[1_000, 8_000]);
            network.world.tally.add(Fault::Disconnect, 1);
            if self.side == Side::Source && network.world.rng.one_in(2) {
                self.next_revision = self.start_revision;
            }
        }
        network.reachable_at(self.side).max(network.world.now + delay_ms)
    }

    fn respond(&mut self, network: &mut Network) -> WatchResponse {
        let is_etcd = self.side == Side::Source;
        // etcd has had bugs that lose the events of a revision.
        let first = self.next_revision + i64::from(is_etcd && network.has_fault(60));
        let is_corrupt = is_etcd && network.world.plan.corrupts_events && network.has_fault(3);
        let world = &mut network.world;
        world.command.has_lost_events |= first > self.next_revision;
        let count = world.rng.below(world.plan.watch_revisions).cast_signed();
        let (history, compacted, revision) = world.history(self.side);
        if self.next_revision < compacted {
            return WatchResponse {
                canceled: true,
                compact_revision: compacted,
                ..Default::default()
            };
        }
        let last = revision.min(first + count);
        let mut events = history.events(first..=last);
        let kv = events.first_mut().and_then(|event| event.kv.as_mut());
        if let Some(kv) = kv.filter(|kv| is_corrupt && kv.version > 0) {
            (kv.value, world.is_copy_corrupt) = ("corrupt".into(), true);
            world.tally.add(Fault::Corruption, 1);
        }
        (self.next_revision, self.wants_progress) = (last + 1, false);
        let header = Some(ResponseHeader { revision: last, ..Default::default() });
        WatchResponse { header, events, ..Default::default() }
    }
}

impl Watch for SimWatch {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        let host = self.host.clone();
        Box::pin(host.wait(move |network| self.poll(network).map(Ok)))
    }

    fn request_progress(&mut self) {
        self.wants_progress = true;
    }
}
