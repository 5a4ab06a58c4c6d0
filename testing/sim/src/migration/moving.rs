//! Moves a tenant between two production stores, with the production `quorate migrate`.
//!
//! An operator follows, cuts over and aborts, and kills these commands. Clients write to each
//! cluster that serves the tenant. Requests fail without a response, and may take effect later.
//! Sometimes a cut-over to a third cluster marks the source first, a return to etcd freezes it, or
//! the operator tries to activate the unfinished copy.

mod site;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use clap::Parser as _;
use futures_util::future::LocalBoxFuture;
use quorate_migrate::{
    Cluster, Host, Limits, Migrate, Request, RequestError, Response, Side, Snapshot, Stop, Watch,
    migrate,
};
use quorate_proto::etcdserverpb::{LeaseKeepAliveResponse, WatchResponse};
use quorate_proto::inspect::change_tenant_request::Action;
use quorate_store::tenant::Status;

use super::network::ResponseSlot;
use crate::rng::Rng;
use crate::tally::{Fault, Tally};
use crate::trace::Trace;
use site::{NAME, Site};

/// The step of the virtual time, in milliseconds.
const TICK_MS: u64 = 20;
/// Time in which a command without faults must end, in milliseconds.
const COMMAND_TIMEOUT_MS: u64 = 60_000;

struct World {
    rng: Rng,
    now: u64,
    /// By [`Side`].
    sites: [Site; 2],
    /// With their times of arrival, in the order of sending.
    in_flight: Vec<(u64, Side, Request, ResponseSlot)>,
    has_faults: bool,
    writes_one_in: u64,
    /// The revision of the source when it was last asked for its checksum.
    compared: i64,
    tally: Tally,
    events: BTreeMap<&'static str, u64>,
    trace: Trace,
}

/// Runs one seed. Also returns how often each notable event has happened.
///
/// # Panics
/// If an invariant is broken; the message names it.
pub fn run(seed: u64, trace: Trace) -> (Tally, BTreeMap<&'static str, u64>) {
    let mut rng = Rng::new(seed);
    let world = Shared(Rc::new(RefCell::new(World {
        writes_one_in: *rng.pick(&[1, 4, 40]),
        rng,
        now: 0,
        sites: [Site::with_tenant(), Site::default()],
        in_flight: Vec::new(),
        has_faults: true,
        compared: 0,
        tally: Tally::default(),
        events: BTreeMap::new(),
        trace,
    })));
    for _ in 0..5 {
        let (flag, limit_ms) = {
            let rng = &mut world.0.borrow_mut().rng;
            let flags = ["--cut-over", "--cut-over", "--cut-over", "--abort", ""];
            let max_ms = *rng.pick(&[1_000, 2_500, 12_000]);
            (*rng.pick(&flags), rng.below(max_ms))
        };
        match world.execute(flag, limit_ms) {
            None => world.0.borrow_mut().tally.add(Fault::Crash, 1),
            Some(result) => world.0.borrow_mut().check_exit(flag, &result),
        }
    }
    world.0.borrow_mut().has_faults = false;
    world.0.borrow_mut().cancel_return();
    // With the smallest batches, a copy never catches up with a write in each step.
    world.0.borrow_mut().writes_one_in = 100;
    let cut_over = || {
        let result = world.execute("--cut-over", COMMAND_TIMEOUT_MS);
        let result = result.expect("a cut-over without faults does not end");
        world.0.borrow_mut().finish_requests();
        result
    };
    let is_suspended = |result: &Result<(), String>| {
        result
            .as_ref()
            .is_err_and(|it| it.contains("--suspended=false"))
    };
    let result = cut_over();
    if world.0.borrow().sites[0].is_in_third_cluster() {
        assert!(result.is_err_and(|it| it.contains("third cluster")));
    } else {
        if is_suspended(&result) {
            world.0.borrow_mut().activate_by_hand();
        } else {
            assert_eq!(result, Ok(()), "a cut-over without faults fails");
        }
        world.0.borrow_mut().check_exit("--cut-over", &Ok(()));
        world.0.borrow_mut().sites[1].suspend(0);
        assert!(is_suspended(&cut_over()), "a repeat ends a suspension");
    }
    let world = &mut *world.0.borrow_mut();
    world.tally.ms = world.now;
    (world.tally, std::mem::take(&mut world.events))
}

impl World {
    fn count(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    fn step(&mut self) {
        self.now += TICK_MS;
        while let Some(due) = self.in_flight.iter().position(|(at, ..)| *at <= self.now) {
            let (_, side, request, slot) = self.in_flight.remove(due);
            let is_late = Rc::strong_count(&slot) == 1;
            slot.replace(Some(self.respond(side, request, is_late)));
        }
        if self.has_faults {
            self.interfere();
        }
        for site in &mut self.sites {
            if site.status() == Some(Status::Active) && self.rng.one_in(self.writes_one_in) {
                site.write(&mut self.rng, self.now);
            }
        }
    }

    fn finish_requests(&mut self) {
        while !self.in_flight.is_empty() {
            self.step();
        }
    }

    /// Follows the advice after a command was killed between the end of the mirror and the
    /// activation.
    fn activate_by_hand(&mut self) {
        if self.sites[1].status() == Some(Status::Suspended) {
            self.count("activation by hand");
            assert_eq!(self.sites[1].activate(self.now), Ok(()));
            self.sites[1].assert_serves_all_of(&self.sites[0]);
        }
    }

    /// Executes the commands of another operator.
    fn interfere(&mut self) {
        let [old, new] = &mut self.sites;
        let is_suspended = old.status() == Some(Status::Suspended);
        match self.rng.below(400) {
            0 if is_suspended && old.move_to_third_cluster(self.now) => {
                self.count("move to a third cluster");
            }
            1 | 2 if is_suspended => assert!(old.freeze(self.now)),
            3 if old.status() == Some(Status::Moved) => assert!(!old.freeze(self.now), "MOVE-3"),
            4 if new.data.is_following() => assert!(new.activate(self.now).is_err(), "MOVE-1"),
            5..8 => self.cancel_return(),
            8..12 => old.toggle_openness(self.now),
            _ => {}
        }
    }

    fn cancel_return(&mut self) {
        if self.sites[0].data.is_frozen() {
            self.sites[0].unfreeze(self.now);
        }
    }

    fn respond(
        &mut self,
        side: Side,
        request: Request,
        is_late: bool,
    ) -> Result<Response, RequestError> {
        let now = self.now;
        self.trace.note(format_args!(
            "{now:>7} {side:?} gets {request:?}, late: {is_late}"
        ));
        self.tally.operations += 1;
        if side == Side::Source && matches!(request, Request::HashKv(_)) {
            self.compared = self.sites[0].data.revision();
        }
        let is_mark = matches!(&request, Request::ChangeTenant(it) if it.action() == Action::Move);
        if is_mark && self.sites[0].data.is_frozen() {
            self.count("mark during a return");
        }
        let before = self.sites.each_ref().map(Site::status);
        let result = self.sites[side as usize].respond(request, now);
        let [old, new] = self.sites.each_ref().map(Site::status);
        let is_frozen = self.sites[0].data.is_frozen();
        assert!(!is_frozen || old != Some(Status::Moved), "MOVE-3");
        if new == Some(Status::Active) && before[1] != new {
            assert_eq!(old, Some(Status::Moved), "MOVE-1");
            assert!(!self.sites[0].is_in_third_cluster(), "MOVE-1");
            self.sites[1].assert_serves_all_of(&self.sites[0]);
        }
        match old.filter(|_| old != before[0]) {
            Some(Status::Active) if is_late => self.count("late resumption"),
            Some(Status::Active) => self.count("resumption"),
            Some(Status::Moved) if self.sites[0].data.revision() > self.compared => {
                self.count("write after the comparison");
            }
            Some(Status::Moved) if is_late => self.count("late mark"),
            Some(Status::Moved | Status::Suspended) | None => {}
        }
        result
    }

    fn check_exit(&mut self, flag: &str, result: &Result<(), String>) {
        self.trace.note(format_args!("{flag} ends: {result:?}"));
        let [old, new] = self.sites.each_ref().map(Site::status);
        match (flag, result) {
            ("--cut-over", Ok(())) => {
                assert_eq!([old, new], [Status::Moved, Status::Active].map(Some));
                assert!(self.sites[1].data.is_writable(), "the tenant is read-only");
            }
            ("--abort", Err(_)) => {
                assert_eq!(old, Some(Status::Moved), "an abort fails");
                self.count("refused abort");
            }
            _ => {}
        }
    }

    /// Returns where the response will be, and when the sender gives up.
    fn send(&mut self, side: Side, request: Request) -> (ResponseSlot, u64) {
        let (slot, mut at) = (
            ResponseSlot::default(),
            self.now + self.rng.below(3) * TICK_MS,
        );
        let spacing = match request {
            Request::ChangeTenant(_) => 2,
            Request::End(_) | Request::HashKv(_) => 4,
            _ => 60,
        };
        let mut timeout_at = u64::MAX;
        if self.has_faults && self.rng.one_in(spacing) {
            self.tally.add(Fault::Disconnect, 1);
            timeout_at = at;
            let max_ms = *self.rng.pick(&[TICK_MS, 2_000, 8_000]);
            at += TICK_MS + self.rng.below(max_ms);
        }
        // The assumption of each migration: see `network`.
        if is_unfenced(&request) || matches!(request, Request::End(_)) {
            let earlier = self.in_flight.iter_mut();
            for (other_at, ..) in earlier.filter(|(_, _, other, _)| is_unfenced(other)) {
                *other_at = at.min(*other_at);
            }
        }
        self.in_flight.push((at, side, request, slot.clone()));
        (slot, timeout_at)
    }
}

fn is_unfenced(request: &Request) -> bool {
    matches!(
        request,
        Request::Begin(_) | Request::SetLeases(_) | Request::SetUsers(_)
    )
}

#[derive(Clone)]
struct Shared(Rc<RefCell<World>>);

impl Shared {
    /// Runs a command. Kills it after `limit_ms`, and returns `None` then.
    fn execute(&self, flag: &str, limit_ms: u64) -> Option<Result<(), String>> {
        let line = format!("migrate --from=a --to=b --from-tenant={NAME} --stall-timeout=3 {flag}");
        let command = Migrate::parse_from(line.split_whitespace());
        let limits = Limits::divided_by(*self.0.borrow_mut().rng.pick(&[1, 200, 2_000]));
        let shutdown = Box::pin(std::future::pending());
        let mut future = migrate(command, limits, Rc::new(self.clone()), shutdown);
        for _ in 0..limit_ms / TICK_MS {
            let context = &mut Context::from_waker(Waker::noop());
            if let Poll::Ready(result) = future.as_mut().poll(context) {
                return Some(result);
            }
            self.0.borrow_mut().step();
        }
        None
    }

    /// Waits until `check` returns something. It is called after each step.
    async fn wait<T>(&self, mut check: impl FnMut(&mut World) -> Option<T>) -> T {
        let poll = poll_fn(|context| {
            context.waker().wake_by_ref();
            check(&mut self.0.borrow_mut()).map_or(Poll::Pending, Poll::Ready)
        });
        poll.await
    }
}

impl Host for Shared {
    fn now(&self) -> Duration {
        Duration::from_millis(self.0.borrow().now)
    }

    fn sleep(&self, duration: Duration) -> LocalBoxFuture<'_, ()> {
        let end = (self.now() + duration).as_millis() as u64;
        Box::pin(self.wait(move |world| (world.now >= end).then_some(())))
    }

    fn note(&self, text: &str) {
        self.0.borrow_mut().trace.note(format_args!("{text}"));
    }

    fn print(&self, text: &str) -> Result<(), String> {
        self.note(text);
        Ok(())
    }

    fn connect(&self, side: Side) -> LocalBoxFuture<'_, Result<Box<dyn Cluster>, String>> {
        Box::pin(std::future::ready(
            Connection(self.clone(), side).duplicate(),
        ))
    }
}

#[derive(Clone)]
struct Connection(Shared, Side);

impl Cluster for Connection {
    fn send(
        &self,
        request: Request,
        _: bool,
    ) -> LocalBoxFuture<'_, Result<Response, RequestError>> {
        let (slot, timeout_at) = self.0.0.borrow_mut().send(self.1, request);
        Box::pin(self.0.wait(move |world| {
            let (text, is_temporary) = ("no response".to_owned(), true);
            let timeout = (world.now >= timeout_at).then_some(Err(RequestError {
                text,
                reason: None,
                is_temporary,
            }));
            timeout.or_else(|| slot.take())
        }))
    }

    fn http<'a>(
        &'a self,
        _: &'a str,
        _: http::Request<String>,
    ) -> LocalBoxFuture<'a, Result<http::Response<Bytes>, String>> {
        unreachable!("a move uses only gRPC")
    }

    fn watch(&self, start_revision: i64) -> Box<dyn Watch + '_> {
        Box::new(SourceWatch(self.0.clone(), start_revision))
    }

    fn snapshot<'a>(&'a self, _: &'a dyn Fn()) -> LocalBoxFuture<'a, Result<Snapshot, Stop>> {
        let snapshot = self.0.0.borrow().sites[self.1 as usize].snapshot();
        Box::pin(async move {
            self.0.sleep(Duration::from_millis(TICK_MS)).await;
            Ok(snapshot)
        })
    }

    fn renew<'a>(
        &'a self,
        _: &'a [i64],
    ) -> LocalBoxFuture<'a, Option<Vec<LeaseKeepAliveResponse>>> {
        unreachable!("a move renews no leases")
    }

    fn disconnect(&self) {}

    fn duplicate(&self) -> Result<Box<dyn Cluster>, String> {
        Ok(Box::new(self.clone()))
    }

    fn for_tenant(
        &self,
        _: Option<&quorate_proto::inspect::Tenant>,
    ) -> Result<Box<dyn Cluster>, String> {
        self.duplicate()
    }

    fn endpoints(&self) -> &[String] {
        &[]
    }

    fn login(&self) -> Option<(&str, &str)> {
        None
    }
}

/// With the next revision.
struct SourceWatch(Shared, i64);

impl Watch for SourceWatch {
    fn next(&mut self) -> LocalBoxFuture<'_, Result<WatchResponse, String>> {
        let Self(world, next) = self;
        Box::pin(world.wait(move |world| world.sites[0].events(next).map(Ok)))
    }

    fn request_progress(&mut self) {}
}
