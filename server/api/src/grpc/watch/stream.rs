//! The task of a Watch stream: connects a [`WatchStream`] to its connection, timers and the store.
//!
//! It is polled only when the connection can send, and reads no request while a chunk waits.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame};
use quorate_auth::Caller;
use quorate_metrics::Open;
use quorate_net::PacedWaker;
use quorate_net::memory::CallMemory;
use quorate_node::Waits;
use quorate_node::metrics::{Call, Metrics};
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use quorate_store::{KeyRange, MemoryRefusal, ReadError, Revision, ValueError};
use quorate_stream::{Create, Next, Request, WatchLimits, WatchStream};
use tokio::time::{Instant, Interval, MissedTickBehavior, timeout};
use tonic::Status;

use super::output::{Chunk, Encoder, Outgoing};
use crate::grpc::messages::Messages;
use crate::grpc::{Api, limits, status, unary};

/// Longest wait for the leader before a progress request gets the revision of this member.
const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(50);

type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Response body of a Watch call.
pub(in crate::grpc) struct WatchBody {
    api: Api,
    memory: CallMemory<'static>,
    stream: WatchStream,
    /// For events.
    waker: PacedWaker,
    /// `None` once its status was sent.
    call: Option<Call<Arc<Metrics>>>,
    /// Credentials sent when the call began.
    caller: Caller,
    /// `None` once the client has closed its side. Its watchers stay active.
    requests: Option<Messages<WatchRequest>>,
    /// Ends the stream from the server side.
    interrupt: BoxFuture<Status>,
    ticker: Option<Pin<Box<Interval>>>,
    read_index: Option<BoxFuture<()>>,
    /// Pending reads of values that are not in memory.
    waits: Waits,
    out: Outgoing,
    /// The last step has failed for lack of memory: for events, or for values from the disk.
    lacks_memory: bool,
    /// Status that ends the call after all ready responses are sent.
    end: Option<Status>,
    _open: Open,
}

impl WatchBody {
    pub(super) fn new(
        api: Api,
        memory: &CallMemory<'_>,
        call: Call<Arc<Metrics>>,
        caller: Caller,
        requests: Messages<WatchRequest>,
        interrupt: BoxFuture<Status>,
    ) -> Self {
        let limits = WatchLimits::new(limits::receive_bytes(api.node.config()));
        let hubs = api.node.watches().clone();
        Self {
            stream: WatchStream::new(hubs, limits, quorate_net::connection_id()),
            _open: api.node.metrics().watch_streams.open(),
            api,
            memory: memory.share(),
            waker: PacedWaker::default(),
            call: Some(call),
            caller,
            requests: Some(requests),
            interrupt,
            ticker: None,
            read_index: None,
            waits: Waits::default(),
            out: Outgoing::new(memory),
            lacks_memory: false,
            end: None,
        }
    }

    /// Steps the stream until it yields or waits.
    fn work(&mut self, context: &mut Context<'_>) -> Result<Next, Status> {
        if let Poll::Ready(status) = self.interrupt.as_mut().poll(context) {
            let mut encoder = Encoder::new(&self.api, &self.caller, &mut self.out);
            let waker = context.waker().clone();
            // A last progress notification lets the client resume from a recent revision.
            self.api.node.reader().view_in_poll(context, |store| {
                self.stream.report_final_progress(store, &waker, &mut encoder);
            });
            return Err(status);
        }
        loop {
            self.poll_request(context)?;
            self.poll_timers(context);
            let next = match self.stream.poll(self.waker.get(context)) {
                Next::Step => self.step(context)?,
                next => next,
            };
            if next != Next::Step {
                return Ok(next);
            }
        }
    }

    /// Passes the next request to the stream.
    fn poll_request(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if self.stream.accepts_request()
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(message) = requests.poll_next(context)
        {
            match message.transpose()? {
                Some(message) => self.stream.request(request(message)),
                None => self.requests = None,
            }
        }
        Ok(())
    }

    fn poll_timers(&mut self, context: &mut Context<'_>) {
        if self.stream.needs_read_index() {
            let read_index = self.read_index.get_or_insert_with(|| {
                let reader = self.api.node.reader().clone();
                Box::pin(
                    async move { drop(timeout(READ_INDEX_TIMEOUT, reader.read_index()).await) },
                )
            });
            // An error or a timeout counts as done too: the local revision is then reported.
            if read_index.as_mut().poll(context).is_ready() {
                self.read_index = None;
                self.stream.read_index_done();
            }
        }
        // The timer is created lazily, since many streams never request progress notifications.
        if self.stream.needs_ticks() {
            let start = || Box::pin(ticker(self.api.progress_interval));
            let ticker = self.ticker.get_or_insert_with(start);
            // Poll until it is pending: only then will the next tick wake this task.
            while ticker.as_mut().poll_tick(context).is_ready() {
                self.stream.tick();
            }
        }
    }

    fn step(&mut self, context: &mut Context<'_>) -> Result<Next, Status> {
        if self.lacks_memory {
            // A refusal of this wait is no error: a watcher has no deadline, and only falls behind.
            if self.out.room.poll_wait(context, 0).is_pending() {
                return Ok(Next::Wait);
            }
            let Poll::Ready(granted) = self.memory.poll_room(context) else {
                return Ok(Next::Wait);
            };
            granted.map_err(status::no_memory)?;
            self.lacks_memory = false;
        }
        let mut encoder = Encoder::new(&self.api, &self.caller, &mut self.out);
        let reader = self.api.node.reader();
        let waker = self.waker.get(context);
        let stepped = reader.poll_read(context, &self.memory, &mut self.waits, |store, values| {
            Ok(self.stream.step(store, values, waker, &mut encoder)?)
        });
        self.out.check()?;
        match stepped {
            Poll::Ready(Ok(next)) => Ok(next),
            Poll::Ready(Err(ReadError::Value(ValueError::NoMemory(MemoryRefusal::Busy)))) => {
                self.lacks_memory = true;
                Ok(Next::Step)
            }
            Poll::Ready(Err(error)) => Err(status::read(error)),
            // The reader wakes the task when a value is loaded, or a quarantine has ended.
            Poll::Pending => Ok(Next::Wait),
        }
    }
}

impl<'a> Encoder<'a> {
    fn new(api: &'a Api, caller: &'a Caller, out: &'a mut Outgoing) -> Self {
        Self {
            identities: api.node.logins().identities(),
            caller,
            cache: &api.resources.recent_events,
            hubs: api.node.watches(),
            header: api.header(Revision::ZERO),
            out,
        }
    }
}

impl HttpBody for WatchBody {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let this = self.get_mut();
        if this.call.is_none() {
            return Poll::Ready(None);
        }
        let mut is_idle = false;
        let mut has_worked = false;
        // Backpressure: produce nothing new until the previous output has been taken.
        if this.end.is_none() && this.out.is_empty() {
            match this.work(context) {
                Ok(next) => {
                    is_idle = next == Next::Wait;
                    has_worked = true;
                }
                Err(status) => this.end = Some(status),
            }
        }
        let chunk = this.out.take();
        if this.out.room.bytes() > 0 {
            this.out.release(&this.memory, chunk.as_ref(), this.stream.event_bytes());
        }
        if let Some(Chunk { bytes: chunk, is_shared, .. }) = chunk {
            if is_shared {
                this.memory.note_shared_piece();
            }
            if let Some(call) = &this.call {
                this.out.count(call);
            }
            // `WakesItself`: the connection does not poll again unless this body asks for it.
            // Sending a chunk also cancels the call's wait for memory, which must begin again.
            if !is_idle || !this.out.is_empty() || this.lacks_memory {
                // A short chunk has used up the budget, so other clients come first.
                if has_worked && chunk.len() < WatchLimits::CHUNK_BYTES / 2 {
                    this.waker.get(context).wake_by_ref()
                } else {
                    context.waker().wake_by_ref()
                }
            }
            return Poll::Ready(Some(Ok(Frame::data(chunk))));
        }
        // This is reached only once the output is drained, so the status never overtakes an event.
        if let Some(status) = this.end.take()
            && let Some(call) = this.call.take()
        {
            call.end(status.code());
            return Poll::Ready(Some(Ok(Frame::trailers(unary::trailers(&status)))));
        }
        // The stream yielded with work left, and nothing else is certain to wake it.
        if !is_idle {
            this.waker.get(context).wake_by_ref();
        }
        Poll::Pending
    }
}

fn request(message: WatchRequest) -> Request {
    match message.request_union {
        Some(RequestUnion::CreateRequest(create)) => Request::Create(options(create)),
        Some(RequestUnion::CancelRequest(cancel)) => Request::Cancel(cancel.watch_id),
        Some(RequestUnion::ProgressRequest(_)) => Request::Progress,
        None => Request::Unknown,
    }
}

fn options(request: WatchCreateRequest) -> Create {
    let has_filter = |filter: FilterType| request.filters.contains(&filter.into());
    // An empty key means the lowest key.
    let key = if request.key.is_empty() { Bytes::from_static(&[0]) } else { request.key };
    Create {
        range: KeyRange::from_parts(key, request.range_end),
        start_revision: request.start_revision,
        watch_id: request.watch_id,
        puts: !has_filter(FilterType::Noput),
        deletes: !has_filter(FilterType::Nodelete),
        prev_kv: request.prev_kv,
        fragment: request.fragment,
        progress_notify: request.progress_notify,
    }
}

/// Ticks every `period` plus a random delay of up to 10 %, so that streams do not all tick at once.
fn ticker(period: Duration) -> Interval {
    let jitter = RandomState::new().build_hasher().finish() % 1_000;
    let period = period + period.mul_f64(jitter as f64 / 10_000.0);
    let mut ticker = tokio::time::interval_at(Instant::now() + period, period);
    // A stream that was not polled for a while must not get a burst of ticks.
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticker
}
