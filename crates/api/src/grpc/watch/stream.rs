//! A Watch stream: reads the client's requests, and produces responses on demand.
//!
//! The stream is polled only when the connection can send, so a client that does not read takes memory only for one
//! chunk of responses and the positions of its watchers. Events are not queued, and no request is read while a chunk
//! waits, so responses do not pile up either (P4, P8).
//!
//! Requests are handled in order, and a watcher's events come after its `created` response. Between two chunks, at least
//! one pending request is handled, and watchers are served in turn, so that neither a flood of requests nor a long
//! history starves the other.
//!
//! WATCH-1: an event is sent only if the client may read its key at that moment. Permissions are checked again after
//!     every change to users or roles.
//!
//! Source: docs/spec/v3-api.md §2.7.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Bound;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use quorate_metrics::Open;
use quorate_proto::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, watch_create_request::FilterType,
    watch_request::RequestUnion,
};
use quorate_store::{KeyRange, Requester, Revision, Store, Values};
use tokio::time::{Instant, Interval, MissedTickBehavior, timeout};
use tonic::Status;

use super::output::{Address, Outgoing, response};
use super::watcher::{Reading, Step, StepError, Watcher};
use crate::grpc::messages::Messages;
use crate::grpc::{Api, limits, status, unary};
use quorate_node::auth::Caller;
use quorate_node::metrics::{Call, Metrics};
use quorate_node::watch::{Inbox, Notification};
use quorate_node::{IdentifyError, Waits};

/// Watch id of responses without a watcher: refused creations and answers to progress requests.
const NO_WATCHER: i64 = -1;
/// Iterations before the task yields.
const ROUNDS: usize = 64;
/// Changes examined before the task yields.
const MAX_CHANGES: usize = 4_096;
/// Longest wait for the leader before a progress request is answered with the revision of this member.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(50);

/// Resolves to the error that ends a stream.
pub(super) type Over = Pin<Box<dyn Future<Output = Status> + Send>>;

/// Response body of a Watch call.
pub(in crate::grpc) struct WatchStream {
    api: Api,
    /// `None` once its status was sent.
    call: Option<Call<Arc<Metrics>>>,
    /// Credentials sent when the call began.
    caller: Caller,
    /// User at the last authentication. Kept because a token may expire while the stream is open.
    requester: Requester,
    /// The `rights_version` for which the permissions of all watchers were checked (WATCH-1).
    checked_rights: (bool, u64),
    /// `None` once the client has closed its side. Its watchers stay active.
    requests: Option<Messages<WatchRequest>>,
    /// Ends the stream from the server side.
    over: Over,
    inbox: Arc<Inbox>,
    watchers: BTreeMap<i64, Watcher>,
    /// Queue of watchers that may have history to read, by number: those whose `behind` is set.
    behind: BTreeMap<u64, i64>,
    /// The last number assigned in `behind`.
    queued: u64,
    out: Outgoing,
    /// Where to continue the search for a free watch id.
    next_id: i64,
    ticker: Option<Pin<Box<Interval>>>,
    /// Unanswered progress requests.
    progress_requests: usize,
    /// Resolves when this member has the writes that were committed before the first of them.
    catching_up: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Pending reads of values that are not in memory.
    waits: Waits,
    /// Watchers from here on have not been processed for the last tick.
    ticked: Option<Bound<i64>>,
    /// Status that ends the call after all ready responses are sent.
    end: Option<Status>,
    _open: Open,
    notifications: Vec<Notification>,
}

impl WatchStream {
    pub(super) fn new(
        api: Api,
        call: Call<Arc<Metrics>>,
        caller: Caller,
        requests: Messages<WatchRequest>,
        over: Over,
    ) -> Self {
        Self {
            _open: api.node.metrics().watch_streams.open(),
            over,
            // Differs from the version of any store, so permissions are checked before the first event.
            checked_rights: (false, 0),
            api,
            call: Some(call),
            caller,
            requester: Requester::Anonymous,
            requests: Some(requests),
            inbox: Arc::default(),
            watchers: BTreeMap::new(),
            behind: BTreeMap::new(),
            queued: 0,
            out: Outgoing::default(),
            next_id: 0,
            ticker: None,
            progress_requests: 0,
            catching_up: None,
            waits: Waits::default(),
            ticked: None,
            end: None,
            notifications: Vec::new(),
        }
    }

    /// Works until a chunk is full. Returns whether there may be more to do; if not, the task will
    /// be woken.
    fn work(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        if let Poll::Ready(status) = self.over.as_mut().poll(context) {
            return Err(status);
        }
        if self.api.node.must_wait(context) {
            return Ok(false);
        }
        let mut budget = MAX_CHANGES;
        for _ in 0..ROUNDS {
            if self.out.is_full() || budget == 0 {
                break;
            }
            self.take_notifications(context);
            self.poll_ticker(context);
            let asked = self.poll_request(context)?;
            let waits = self.deliver(context, &mut budget)?;
            let answered = self.answer_progress(context);
            if !asked && !answered && (waits || self.behind.is_empty()) && self.ticked.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Handles one request, if there is one. Returns whether there was.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Result<bool, Status> {
        let Some(requests) = &mut self.requests else {
            return Ok(false);
        };
        match requests.poll_next(context) {
            Poll::Pending => Ok(false),
            Poll::Ready(None) => {
                self.requests = None;
                Ok(false)
            }
            Poll::Ready(Some(request)) => {
                let request = request?;
                match request.request_union {
                    Some(RequestUnion::CreateRequest(request)) => self.create(request),
                    Some(RequestUnion::CancelRequest(request)) => self.cancel(&request),
                    Some(RequestUnion::ProgressRequest(_)) => self.request_progress(),
                    None => {}
                }
                Ok(true)
            }
        }
    }

    fn create(&mut self, request: WatchCreateRequest) {
        if request.start_revision < 0 {
            return self.refuse(status::COMPACTED);
        }
        let range = watched(request.key.clone(), request.range_end.clone());
        if let Err(status) = self.permit(&range) {
            return self.refuse(&status::go_error_text(&status));
        }
        if range.is_empty() {
            return self.refuse("mvcc: watcher range is empty");
        }
        let id = match request.watch_id {
            0 => self.free_id(),
            id if self.watchers.contains_key(&id) => {
                return self.refuse("mvcc: duplicate watch ID provided on the WatchStream");
            }
            id => id,
        };
        // Registered before the revision is read, so that no change is missed in between.
        let registration = self.api.node.watch_hub().register(&range, id, &self.inbox);
        let present = self.api.revision();
        let start = Revision::from_wire(request.start_revision);
        let live = start.is_none_or(|start| start > present);
        let filtered = |filter: FilterType| request.filters.contains(&filter.into());
        let limit = limits::receive_bytes(self.api.node.config());
        let mut watcher = Watcher {
            registration,
            next: start.unwrap_or(present.next()),
            start: start.unwrap_or(Revision::ZERO),
            live,
            behind: None,
            puts: !filtered(FilterType::Noput),
            deletes: !filtered(FilterType::Nodelete),
            prev_kv: request.prev_kv,
            address: Address {
                watch_id: id,
                limit: request.fragment.then_some(limit),
            },
            progress_notify: request.progress_notify,
            quiet: true,
        };
        // An incomplete copy cancels the watcher in its first step.
        if !live || self.api.node.admit_reader().is_err() {
            watcher.set_behind(Some(queue(&mut self.behind, &mut self.queued, id)));
        }
        if watcher.progress_notify && self.ticker.is_none() {
            self.ticker = Some(Box::pin(ticker(self.api.progress_interval)));
        }
        self.watchers.insert(id, watcher);
        let mut created = response(self.api.header(present), id);
        created.created = true;
        self.out.add(&created);
    }

    /// Checks that the caller may read the whole range now.
    fn permit(&mut self, range: &KeyRange) -> Result<(), Status> {
        let machine = self.api.node.machine();
        let requester = self.api.node.identities();
        let requester = requester.of(&self.caller, machine.store().auth());
        self.requester = requester.ok_or_else(|| status::unauthenticated(IdentifyError::Token))?;
        let permitted = machine.store().permit_read(&self.requester, range);
        permitted.map_err(status::refused)
    }

    fn refuse(&mut self, reason: &str) {
        let mut refused = response(self.api.header(self.api.revision()), NO_WATCHER);
        (refused.created, refused.canceled) = (true, true);
        refused.cancel_reason = reason.to_owned();
        self.out.add(&refused);
    }

    fn free_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    fn cancel(&mut self, request: &WatchCancelRequest) {
        let id = request.watch_id;
        if self.remove(id) {
            let mut canceled = response(self.api.header(self.api.revision()), id);
            canceled.canceled = true;
            self.out.add(&canceled);
        }
    }

    fn remove(&mut self, id: i64) -> bool {
        let Some(watcher) = self.watchers.remove(&id) else {
            return false;
        };
        if let Some(number) = watcher.behind {
            self.behind.remove(&number);
        }
        true
    }

    /// Kubernetes reads the revision from one member, and then requests progress until another one reports it, every 100 ms.
    /// So the first answer should not be stale.
    fn request_progress(&mut self) {
        self.progress_requests += 1;
        let node = self.api.node.clone();
        self.catching_up.get_or_insert_with(|| {
            Box::pin(async move { drop(timeout(CATCH_UP_TIMEOUT, node.read_index()).await) })
        });
    }

    /// Answers a progress request once all watchers have caught up, or ignores it if there are none, or one starts in the future.
    /// Returns whether it did either.
    fn answer_progress(&mut self, context: &mut Context<'_>) -> bool {
        self.catching_up
            .take_if(|future| future.as_mut().poll(context).is_ready());
        if self.progress_requests == 0 || self.catching_up.is_some() {
            return false;
        }
        let present = self.present(context);
        if !self.behind.is_empty() {
            return false;
        }
        self.progress_requests -= 1;
        let mut watchers = self.watchers.values();
        if !self.watchers.is_empty() && watchers.all(|watcher| watcher.start <= present) {
            let header = self.api.header(present);
            self.out.add(&response(header, NO_WATCHER));
        }
        true
    }

    /// Sends progress responses to watchers that asked for them and had no events, one chunk at a time.
    fn poll_ticker(&mut self, context: &mut Context<'_>) {
        if let Some(ticker) = &mut self.ticker {
            // Poll until it is pending: only then will the next tick wake this task.
            while ticker.as_mut().poll_tick(context).is_ready() {
                self.ticked = Some(Bound::Unbounded);
            }
        }
        let Some(from) = self.ticked.take() else {
            return;
        };
        let present = self.present(context);
        let header = self.api.header(present);
        for (&watch_id, watcher) in self.watchers.range_mut((from, Bound::Unbounded)) {
            let synced = watcher.start <= present && watcher.behind.is_none();
            if watcher.progress_notify && watcher.quiet && synced {
                self.out.add(&response(header, watch_id));
            }
            watcher.quiet = true;
            if self.out.is_full() {
                self.ticked = Some(Bound::Excluded(watch_id));
                return;
            }
        }
    }

    /// Returns the current revision. All watchers with events up to it are then in `behind`.
    fn present(&mut self, context: &Context<'_>) -> Revision {
        let node = self.api.node.clone();
        let machine = node.machine();
        self.take_notifications(context);
        machine.store().revision()
    }

    /// Takes notifications from the hub, and has this task woken for the next ones.
    fn take_notifications(&mut self, context: &Context<'_>) {
        self.inbox.take(context, &mut self.notifications);
        for notifications in self.notifications.drain(..) {
            let Some(watcher) = self.watchers.get_mut(&notifications.watcher) else {
                continue;
            };
            watcher.registration.listen();
            // A watcher in `behind` reads everything from `next` on. Any other has no events before `from`.
            if watcher.behind.is_none() {
                watcher.next = watcher.next.max(notifications.from);
                let number = queue(&mut self.behind, &mut self.queued, notifications.watcher);
                watcher.set_behind(Some(number));
            }
        }
    }

    /// Reads history for the watchers in `behind`, in turn. Returns whether one waits for a value;
    /// the task is then woken when the value has been read.
    fn deliver(&mut self, context: &mut Context<'_>, budget: &mut usize) -> Result<bool, Status> {
        if self.behind.is_empty() {
            return Ok(false);
        }
        let Self {
            api,
            caller,
            requester,
            checked_rights,
            watchers,
            behind,
            queued,
            out,
            waits,
            ..
        } = self;
        let header = api.header(Revision::ZERO);
        let serve = |store: &Store, values: &dyn Values| {
            let mut reading = Reading {
                store,
                values,
                recent_events: &api.recent_events,
                header,
                out,
                budget: *budget,
                looked: 0,
                sent: 0,
            };
            let auth = reading.store.auth();
            if *checked_rights != auth.rights_version() {
                *checked_rights = auth.rights_version();
                let known = api.node.identities().of(caller, auth);
                let requester = known.unwrap_or_else(|| requester.clone());
                watchers.retain(|&id, watcher| {
                    let range = watcher.registration.range();
                    let may = reading.store.permit_read(&requester, range).is_ok();
                    if !may {
                        if let Some(number) = watcher.behind {
                            behind.remove(&number);
                        }
                        reading.cancel_denied(id);
                    }
                    may
                });
            }
            let mut served = false;
            while !reading.out.is_full() && reading.budget > 0 {
                let Some((&number, &id)) = behind.first_key_value() else {
                    break;
                };
                let watcher = watchers.get_mut(&id);
                let watcher = watcher.expect("what is behind is a watcher");
                let step = match watcher.step(&mut reading) {
                    Ok(step) => step,
                    // Send the events of the other watchers. This watcher is the first one next time.
                    Err(_) if served => break,
                    Err(error) => return Err(error),
                };
                served = true;
                // A step that finds nothing also counts.
                let looked = 1 + std::mem::take(&mut reading.looked);
                reading.budget = reading.budget.saturating_sub(looked);
                behind.remove(&number);
                match step {
                    Step::Reached => watcher.set_behind(None),
                    Step::More => watcher.set_behind(Some(queue(behind, queued, id))),
                    Step::Compacted => {
                        watchers.remove(&id);
                        reading.cancel_compacted(id);
                    }
                }
            }
            Ok((reading.sent, reading.budget))
        };
        let Poll::Ready(read) = api.node.reader().poll_read(context, waits, serve) else {
            return Ok(true);
        };
        let (sent, left) = read.map_err(|error| match error {
            StepError::Value(error) => status::value(error),
            StepError::Status(status) => status,
        })?;
        *budget = left;
        api.node.metrics().events_sent.add(sent as u64);
        Ok(false)
    }
}

impl HttpBody for WatchStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = self.get_mut();
        if this.call.is_none() {
            return Poll::Ready(None);
        }
        let mut is_idle = false;
        if this.end.is_none() && this.out.is_empty() {
            match this.work(context) {
                Ok(more) => is_idle = !more,
                Err(status) => this.end = Some(status),
            }
        }
        if let Some(chunk) = this.out.take() {
            if let Some(call) = &this.call {
                this.out.count(call);
            }
            // Required by `WakesItself`.
            if !(is_idle && this.out.is_empty()) {
                context.waker().wake_by_ref();
            }
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        if let Some(status) = this.end.take()
            && let Some(call) = this.call.take()
        {
            call.end(status.code());
            return Poll::Ready(Some(Ok(Frame::trailers(unary::trailers(&status)))));
        }
        if !is_idle {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    }
}

/// Adds a watcher to the end of the queue. Returns its number.
fn queue(behind: &mut BTreeMap<u64, i64>, queued: &mut u64, id: i64) -> u64 {
    *queued += 1;
    behind.insert(*queued, id);
    *queued
}

/// Returns the range that a watch request names. An empty key means the lowest key.
fn watched(key: Bytes, range_end: Bytes) -> KeyRange {
    let key = if key.is_empty() {
        Bytes::from_static(&[0])
    } else {
        key
    };
    KeyRange::from_parts(key, range_end)
}

/// Ticks every `period` plus a random delay of up to 10 %, so that streams do not all tick at once.
fn ticker(period: Duration) -> Interval {
    let chance = RandomState::new().build_hasher().finish() % 1_000;
    let period = period + period.mul_f64(chance as f64 / 10_000.0);
    let mut ticker = tokio::time::interval_at(Instant::now() + period, period);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}
