//! Carries the requests of the command to the clusters, and injects the faults.
//!
//! A request stays in flight when its sender gives up or is killed, for up to 40 s. Later requests
//! overtake it, with one exception, which the migration has to assume: requests that nothing
//! fences ([`Call::is_unfenced`]) keep their order among themselves, and before an `End`.

use std::cell::RefCell;
use std::rc::Rc;
use std::task::Waker;

use quorate_migrate::{Request, RequestError, Response, Side};
use quorate_proto::Reason;
use quorate_proto::etcdserverpb::alarm_request::AlarmAction;
use serde_json::json;

use super::api::{check_readable, permanent};
use super::checks::{self, Before};
use super::plan::Data;
use super::v2::respond;
use super::verify;
use super::world::{Action, Observations, World};
use crate::tally::Fault;

/// Time that the new cluster lets a batch wait for the one before it, in milliseconds.
const ORDER_TIMEOUT_MS: u64 = 5_000;

/// Any request of `quorate migrate`.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "nearly all calls use gRPC")]
pub(super) enum Call {
    Grpc(Request),
    Http(http::Request<String>),
    Snapshot,
    Renew(Vec<i64>),
}

pub(super) type CallResult = Result<Response, RequestError>;

/// Receives the response to a call.
type ResponseSlot = Rc<RefCell<Option<CallResult>>>;

impl Call {
    fn is_read(&self) -> bool {
        use Request::{HashKv, Leases, MirrorStatus, Range, Status, TimeToLive};
        match self {
            Self::Grpc(Range(_) | HashKv(_) | Status(_) | MirrorStatus(_)) => true,
            Self::Grpc(Leases(_) | TimeToLive(_)) | Self::Snapshot => true,
            Self::Http(request) => request.method() == http::Method::GET,
            Self::Grpc(_) | Self::Renew(_) => false,
        }
    }

    /// Whether the request has no revision or attempt that would expose it as late.
    fn is_unfenced(&self, sender: Action) -> bool {
        use Request::{Alarm, Begin, End, Freeze, ResumeExpiry, SetLeases, SetUsers};
        match self {
            Self::Grpc(Alarm(_) | Begin(_) | Freeze(_) | ResumeExpiry(_)) => true,
            Self::Grpc(SetLeases(_) | SetUsers(_)) => true,
            // The other commands send it to cancel a freeze, which has no attempt of its own.
            Self::Grpc(End(_)) => sender != Action::CutOver,
            Self::Http(request) => request.uri().path().starts_with("/v2/auth"),
            Self::Grpc(_) | Self::Snapshot | Self::Renew(_) => false,
        }
    }

    /// The size of a batch, as the command counts it; `None` for other requests.
    fn batch_bytes(&self) -> Option<usize> {
        let Self::Grpc(Request::Write(batch)) = self else {
            return None;
        };
        let kvs = batch.writes.iter().flat_map(|write| &write.kv);
        Some(kvs.map(|kv| 32 + kv.key.len() + kv.value.len()).sum())
    }

    /// One of this many requests meets a fault. Those that change a cluster's role matter most.
    fn fault_spacing(&self, world: &World) -> u64 {
        match self {
            Self::Grpc(Request::End(_)) => 2,
            Self::Grpc(Request::Begin(_) | Request::Freeze(_)) | Self::Snapshot => 12,
            Self::Grpc(Request::Alarm(alarm)) if alarm.action() != AlarmAction::Get => 8,
            Self::Grpc(Request::Write(_) | Request::WriteV2(_) | Request::Txn(_)) => 30,
            Self::Http(request) if request.method() != http::Method::GET => 30,
            _ if world.new.is_frozen() => 30,
            _ => 150,
        }
    }
}

/// What the sender of a request sees.
pub(super) enum Delivery {
    Response(ResponseSlot),
    /// The connection breaks at this time.
    Broken(u64),
}

/// A request in flight.
struct Message {
    side: Side,
    call: Call,
    arrives_at: u64,
    is_unfenced: bool,
    slot: ResponseSlot,
}

/// The world, the requests in flight, and the signals and timers of the running command.
pub(super) struct Network {
    pub(super) world: World,
    pub(super) is_killed: bool,
    pub(super) is_signalled: bool,
    /// Every future of the command that waits. All are polled again after each step.
    pub(super) wakers: Vec<Waker>,
    /// The earliest time for which one of them waits.
    next_timer: u64,
    /// In the order of sending.
    in_flight: Vec<Message>,
    /// The end of the last outage, by [`Side`].
    reachable_at: [u64; 2],
    /// The running command meets no more faults.
    is_calm: bool,
}

impl Network {
    pub(super) fn new(world: World) -> Self {
        Self {
            world,
            is_killed: false,
            is_signalled: false,
            wakers: Vec::new(),
            next_timer: u64::MAX,
            in_flight: Vec::new(),
            reachable_at: [0; 2],
            is_calm: false,
        }
    }

    /// Prepares for a command. Returns the time at which the operator stops it.
    pub(super) fn start(&mut self, action: Action, timeout_ms: u64) -> u64 {
        let world = &mut self.world;
        world.log(format_args!("{action:?} starts"));
        // A lost target is the usual reason for an abort.
        if action == Action::Abort && world.has_faults && world.rng.one_in(6) {
            self.reachable_at[Side::Target as usize] = world.now + 20_000;
            world.tally.add(Fault::Partition, 1);
        }
        world.command = Observations {
            action,
            started_at: world.now,
            has_network_fault: self.reachable_at.iter().any(|at| *at > world.now),
            ..Observations::default()
        };
        world.is_back_open |= matches!(action, Action::Back | Action::Return);
        (self.is_killed, self.is_signalled) = (false, false);
        self.is_calm = !world.has_faults || world.rng.one_in(5);
        world.now
            + match action {
                Action::Follow => world.draw_ms(&[300, 2_000, 7_000]),
                Action::Verify if world.has_faults => world.draw_ms(&[5_000, 50_000]),
                Action::Verify => 40_000,
                Action::Back => world.draw_ms(&[1_000, 8_000]),
                _ if world.has_faults => timeout_ms,
                _ => 10 * timeout_ms,
            }
    }

    /// Stops the command with a signal, and lets it clean up without faults.
    pub(super) fn stop_process(&mut self) {
        self.is_calm = true;
        self.signal();
    }

    fn signal(&mut self) {
        match self.world.command.action {
            Action::CutOver | Action::Back | Action::Return | Action::Verify => {
                self.is_signalled = true;
            }
            // These have no handler.
            Action::Follow | Action::Abort | Action::Confirm => self.is_killed = true,
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_empty() && self.reachable_at.iter().all(|at| *at <= self.world.now)
    }

    pub(super) fn reachable_at(&self, side: Side) -> u64 {
        self.reachable_at[side as usize]
    }

    pub(super) fn drop_messages(&mut self, side: Side) {
        self.in_flight.retain(|message| message.side != side);
    }

    pub(super) fn wake_at(&mut self, time: u64) {
        self.next_timer = self.next_timer.min(time);
    }

    /// Draws whether a fault happens, one in `spacing` times the plan's.
    pub(super) fn has_fault(&mut self, spacing: u64) -> bool {
        !self.is_calm && self.world.rng.one_in(spacing * self.world.plan.fault_spacing)
    }

    pub(super) fn send(&mut self, side: Side, call: Call) -> Delivery {
        if self.world.command.action == Action::Verify && side == Side::Source {
            assert!(call.is_read(), "VERIFY-1: etcd gets {call:?}");
            if matches!(call, Call::Grpc(Request::HashKv(_))) {
                verify::checksum(&mut self.world);
            }
        }
        if call.batch_bytes().is_some_and(|bytes| !self.admit_batch(bytes)) {
            self.world.tally.add(Fault::Overload, 1);
            self.world.log(format_args!("the queue is full"));
            self.world.command.has_overrun_queue = true;
            let refusal = Some(Err(RequestError {
                is_temporary: true,
                ..permanent(Reason::TooManyRequests)
            }));
            return Delivery::Response(Rc::new(RefCell::new(refusal)));
        }
        let world = &mut self.world;
        world.command.has_shrunk_window |=
            world.command.has_overrun_queue && matches!(call, Call::Snapshot);
        world.command.has_sent_alarm |= matches!(&call,
            Call::Grpc(Request::Alarm(alarm)) if alarm.action() == AlarmAction::Activate);
        let latency = match call {
            Call::Snapshot => world.draw_ms(&[100, 2_000]),
            _ => world.draw_ms(&[world.plan.max_latency_ms]),
        };
        let mut message = Message {
            side,
            arrives_at: world.now + latency,
            is_unfenced: call.is_unfenced(world.command.action),
            slot: ResponseSlot::default(),
            call,
        };
        let mut delivery = Delivery::Response(message.slot.clone());
        if self.has_fault(message.call.fault_spacing(&self.world)) {
            self.inject_fault(&mut message, &mut delivery);
        }
        if message.arrives_at < u64::MAX {
            self.in_flight.push(message);
        }
        delivery
    }

    /// Whether the queue has room for a batch. Checks the window of its sender (WINDOW-1).
    fn admit_batch(&mut self, bytes: usize) -> bool {
        let awaited = self.in_flight.iter().filter(|request| Rc::strong_count(&request.slot) > 1);
        let queued: usize = awaited.filter_map(|request| request.call.batch_bytes()).sum();
        let (max_bytes, world) = (self.world.plan.limits.in_flight_bytes, &mut self.world);
        if world.command.has_shrunk_window && queued > 0 {
            let window = max_bytes / 2 + world.command.sent_bytes / 8;
            let total = queued + bytes;
            assert!(total <= window, "WINDOW-1: {total} bytes are in flight");
            world.count("smaller window");
        }
        world.command.sent_bytes += bytes;
        queued < world.plan.queue_bytes
    }

    /// Interrupts the command or the cluster, or disturbs the request, or both.
    fn inject_fault(&mut self, message: &mut Message, delivery: &mut Delivery) {
        let interruption = self.world.rng.below(7);
        match interruption {
            0 => self.is_killed = true,
            1 => self.signal(),
            2 => {
                let outage_ms = self.world.draw_ms(&[3_000, 12_000, 40_000]);
                self.reachable_at[message.side as usize] = self.world.now + outage_ms;
                self.world.tally.add(Fault::Partition, 1);
            }
            _ => {}
        }
        let world = &mut self.world;
        if interruption < 2 && world.rng.one_in(3) {
            return;
        }
        world.command.has_network_fault = true;
        world.tally.add(Fault::Disconnect, 1);
        let broken = Delivery::Broken(message.arrives_at);
        match world.rng.below(6) {
            // Slow, lost, executed without a response, or late.
            0 => message.arrives_at += world.draw_ms(&[1_000, 10_000]),
            1 => (message.arrives_at, *delivery) = (u64::MAX, broken),
            2 => *delivery = broken,
            _ => {
                message.arrives_at += world.draw_ms(&[500, 3_000, 10_000, 40_000]);
                *delivery = broken;
            }
        }
    }

    /// Advances the time to the next timer or request, at most to `limit`, and executes the
    /// requests that are due.
    pub(super) fn advance(&mut self, limit: u64) {
        let arrival = self.next_message().map_or(u64::MAX, |(time, _)| time);
        let timer = std::mem::replace(&mut self.next_timer, u64::MAX);
        self.world.now = self.world.now.max(limit.min(timer).min(arrival));
        while let Some((_, mut index)) = self.next_message().filter(|(at, _)| *at <= self.world.now)
        {
            // Unfenced requests that this one must not overtake arrive just before it.
            let message = &self.in_flight[index];
            if message.is_unfenced || matches!(message.call, Call::Grpc(Request::End(_))) {
                let precedes = |other: &Message| other.is_unfenced && other.side == message.side;
                index = self.in_flight[..index].iter().position(precedes).unwrap_or(index);
            }
            let message = self.in_flight.remove(index);
            execute(&mut self.world, message);
        }
    }

    /// The time and the index of the request that is executed next.
    fn next_message(&self) -> Option<(u64, usize)> {
        let due_at = |message: &Message| match &message.call {
            Call::Grpc(Request::Write(batch)) if batch.after > self.world.new.revision() => {
                message.arrives_at + ORDER_TIMEOUT_MS
            }
            _ => message.arrives_at,
        };
        self.in_flight.iter().map(due_at).zip(0..).min()
    }
}

fn execute(world: &mut World, Message { side, call, slot, .. }: Message) {
    let is_late = Rc::strong_count(&slot) == 1;
    let late_end = is_late && matches!(call, Call::Grpc(Request::End(_)));
    match &call {
        Call::Http(http) => {
            world.log(format_args!("{side:?} gets {} {}", http.method(), http.uri()))
        }
        call => world.log(format_args!("{side:?} gets {call:?}, late: {is_late}")),
    }
    let before = Before::of(world);
    let result = respond_to(world, side, call);
    match &result {
        Ok(_) if late_end => world.count("late End"),
        Err(error) if late_end && error.text.contains("canceled") => world.count("fenced End"),
        Ok(_) => {}
        Err(error) => world.log(format_args!("  refused: {}", error.text)),
    }
    world.tally.operations += 1;
    checks::after_request(world, before);
    slot.replace(Some(result));
}

fn respond_to(world: &mut World, side: Side, call: Call) -> CallResult {
    let (now, plan) = (world.now, world.plan);
    let is_etcd_2 = plan.data == Data::Etcd2;
    match (side, call) {
        (Side::Source, Call::Http(request)) if request.uri() == "/version" => {
            let version = if is_etcd_2 { "2.3.8" } else { "3.5.16" };
            Ok(Box::new(respond(200, &json!({"etcdserver": version}))))
        }
        (Side::Source, Call::Http(request)) => Ok(Box::new(world.etcd.http(&request, now))),
        (Side::Source, call) if is_etcd_2 => panic!("etcd 2 gets {call:?}"),
        (Side::Source, Call::Grpc(request)) => world.etcd.respond(request, now),
        (Side::Source, Call::Renew(ids)) => Ok(Box::new(world.etcd.renew(&ids, now))),
        (Side::Target, Call::Http(request)) => Ok(Box::new(world.new.http(&request, now))),
        (Side::Target, Call::Grpc(request)) => world.new.respond(request, now),
        (Side::Target, Call::Renew(_)) => panic!("only clients renew leases in the new cluster"),
        (_, Call::Snapshot) => {
            if side == Side::Target {
                check_readable(world.new.store(), 0)?;
            }
            let (history, compacted, revision) = world.history(side);
            Ok(Box::new(history.snapshot(compacted, revision, &plan)))
        }
    }
}
