//! What API servers send to their store, scaled from a cluster of 130,000 nodes:
//!
//! | | objects | writes |
//! |---|---|---|
//! | Leases | 130,000 of 800 B | each by compare-and-swap every 10 s |
//! | Nodes | 130,000 of 6 kB | |
//! | Pods | 740,000 of 10 kB | 1,000 a second, at random |
//!
//! Three watchers with `prev_kv` follow each kind. Once in each period, the history before the
//! previous period is compacted, and the pods are listed in pages.
//!
//! [`Mix`] has smaller loads, with only the Leases.
//!
//! A write's latency counts from the time at which it was due, so a stall counts for every write
//! that it delays. One thread polls all connections once a millisecond.

use std::collections::VecDeque;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use prost::Message as _;
use prost::bytes::Bytes;
use quorate_load::{CallKind, Client, Histogram, Response};
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchRequest, WatchResponse, request_op, response_op,
};

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// API servers. Each has a connection for its writes, and one for each watch.
const API_SERVERS: usize = 3;
/// Writes in flight, under load and while the store is filled.
const MAX_WRITES: usize = 600;
const MAX_FILL_WRITES: usize = 128;
/// A server that is this far behind will not catch up. In the shortest run, a compaction would
/// cancel a watcher that is 15 s behind.
const OVERLOAD: Duration = Duration::from_secs(10);
/// How long the last writes and events may take.
const FINISH_TIMEOUT: Duration = Duration::from_secs(60);
/// Pods in a page, as kubectl asks for. An API server decodes about 100 MB a second.
const PAGE_PODS: u32 = 500;
const PAGE_INTERVAL: Duration = Duration::from_millis(50);
pub(super) const HEARTBEAT_BYTES: usize = 480;
/// A prime above any number of nodes, so that its multiples visit each Lease in turn.
const STRIDE: u64 = 2_654_435_761;
const PAGE_TAG: usize = 0;
const COMPACTION_TAG: usize = 1;
const LEASES: usize = 0;
const PODS: usize = 2;

/// The size of the cluster.
#[derive(Clone, Copy)]
pub(super) struct Shape {
    pub(super) nodes: u32,
    pub(super) mix: Mix,
}

/// The objects of a load, and their watchers.
#[derive(Clone, Copy, PartialEq, clap::ValueEnum)]
pub(super) enum Mix {
    /// Leases, Nodes and Pods. Each member needs 310 kB of disk for a node.
    Full,
    /// The Leases of the full load.
    Leases,
    /// Leases of 480 B with one watcher, renewed in an order unlike that of their keys.
    Heartbeats,
    /// The same as fast as possible. The time between compactions passes with the writes.
    Saturated,
}

/// What happened during a part of the run.
#[derive(Default)]
pub(super) struct Window {
    pub(super) writes: u64,
    /// Also has the age of the writes that are unfinished at the end of an overloaded run.
    pub(super) latencies: Histogram,
    /// When the slowest write was due.
    pub(super) slowest_due: Duration,
    /// The longest time from when a write was due until a watcher had it.
    pub(super) lag: Duration,
    /// Writes that have failed, and were sent again.
    pub(super) failures: u64,
    pub(super) first_error: Option<String>,
    pub(super) pages: u64,
    /// The run cannot continue.
    pub(super) is_overloaded: bool,
}

/// The objects of one kind.
struct Kind {
    prefix: &'static str,
    value: Vec<u8>,
    writes_per_second: f64,
    /// The revision of each object, and whether it is being written.
    revisions: Vec<i64>,
    is_busy: Vec<bool>,
    /// Writes since the start: all that were sent, and the revision of the last acknowledged one.
    sent: u64,
    last_revision: i64,
    acknowledged: u64,
}

#[derive(Clone, Copy)]
struct Write {
    kind: usize,
    object: u32,
    due: Duration,
    has_succeeded: bool,
}

struct Watcher {
    client: Client,
    kind: usize,
    events: u64,
    revision: i64,
    /// When the write of its last event was due.
    last_due: Duration,
}

/// A list in progress.
struct List {
    revision: i64,
    next_pod: u32,
    /// When the next page is requested; `None` while one is in flight.
    due: Option<Duration>,
}

pub(super) struct Load {
    port: u16,
    mix: Mix,
    kinds: Vec<Kind>,
    writers: Vec<Client>,
    /// The writes in flight, by their tags, and the unused tags.
    writes: Vec<Option<Write>>,
    free_tags: VecDeque<usize>,
    watchers: Vec<Watcher>,
    /// For lists and compactions.
    reader: Client,
    list: Option<List>,
    started: Instant,
    period: Duration,
    periods: u32,
    /// The latest revision, the one at the start of this period, and the last compacted one.
    revision: i64,
    period_revision: i64,
    compacted: i64,
    window: Window,
    rng: fastrand::Rng,
}

impl Mix {
    pub(super) fn has_heartbeats(self) -> bool {
        matches!(self, Self::Heartbeats | Self::Saturated)
    }
}

impl Kind {
    fn new(prefix: &'static str, objects: u32, value_bytes: usize, writes_per_second: f64) -> Self {
        Self {
            prefix,
            value: std::iter::repeat_with(|| fastrand::u8(..)).take(value_bytes).collect(),
            writes_per_second,
            revisions: vec![0; objects as usize],
            is_busy: vec![false; objects as usize],
            sent: 0,
            last_revision: 0,
            acknowledged: 0,
        }
    }

    fn objects(&self) -> u32 {
        self.revisions.len() as u32
    }

    /// About as long as real names, and in the order of the numbers.
    fn key(&self, object: u32) -> Bytes {
        let suffix = object.wrapping_mul(0x9e37_79b9);
        format!("{}team-{:04}/object-{object:08}-{suffix:08x}", self.prefix, object / 1_000).into()
    }

    fn end(&self) -> Bytes {
        format!("{}0", self.prefix.trim_end_matches('/')).into()
    }

    /// When the next write is due; `None` if the kind has no writes.
    fn next_due(&self) -> Option<Duration> {
        Duration::try_from_secs_f64((self.sent + 1) as f64 / self.writes_per_second).ok()
    }

    /// The transaction with which an API server creates or updates an object.
    fn transaction(&self, write: Write) -> TxnRequest {
        let key = self.key(write.object);
        let mut value = self.value.clone();
        value[..8].copy_from_slice(&(write.due.as_nanos() as u64).to_le_bytes());
        let compare = Compare {
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.revisions[write.object as usize])),
            ..Compare::default()
        };
        let put = PutRequest { key: key.clone(), value: value.into(), ..PutRequest::default() };
        let get = RangeRequest { key, ..RangeRequest::default() };
        TxnRequest {
            compare: vec![compare],
            success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put)) }],
            failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get)) }],
        }
    }
}

impl Load {
    /// Creates all objects.
    pub(super) fn fill(port: u16, shape: Shape) -> Result<Self> {
        let nodes = f64::from(shape.nodes);
        let lease_bytes = if shape.mix.has_heartbeats() { HEARTBEAT_BYTES } else { 800 };
        let mut kinds =
            vec![Kind::new("/registry/leases/", shape.nodes, lease_bytes, nodes / 10.0)];
        if shape.mix == Mix::Full {
            kinds.push(Kind::new("/registry/minions/", shape.nodes, 6_000, 0.0));
            let pods = (nodes * 740.0 / 130.0) as u32;
            kinds.push(Kind::new("/registry/pods/", pods, 10_000, nodes / 130.0));
        }
        let mut load = Self {
            port,
            mix: shape.mix,
            kinds,
            writers: (0..API_SERVERS).map(|_| Client::connect(port)).collect::<Result<_, _>>()?,
            writes: vec![None; MAX_WRITES],
            free_tags: (0..MAX_WRITES).collect(),
            watchers: Vec::new(),
            reader: Client::connect(port)?,
            list: None,
            started: Instant::now(),
            period: Duration::MAX,
            periods: 0,
            revision: 0,
            period_revision: 0,
            compacted: 0,
            window: Window::default(),
            rng: fastrand::Rng::new(),
        };
        for kind in 0..load.kinds.len() {
            let mut objects: Vec<_> = (0..load.kinds[kind].objects()).collect();
            load.rng.shuffle(&mut objects);
            for object in objects {
                load.await_writes(MAX_FILL_WRITES - 1)?;
                load.send(Write { kind, object, due: load.now(), has_succeeded: false });
            }
        }
        load.await_writes(0)?;
        Ok(load)
    }

    /// Creates the watches, and starts the clock. `period` is the time between two compactions.
    pub(super) fn start(&mut self, period: Duration) -> Result<()> {
        for (number, kind) in self.kinds.iter_mut().enumerate() {
            kind.acknowledged = 0;
            kind.last_revision = 0;
            let create = WatchCreateRequest {
                key: kind.prefix.into(),
                range_end: kind.end(),
                start_revision: self.revision + 1,
                prev_kv: true,
                ..WatchCreateRequest::default()
            };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let watcher_count = if self.mix.has_heartbeats() { 1 } else { API_SERVERS };
            for _ in 0..watcher_count {
                let mut client = Client::connect(self.port)?;
                client.call(0, "Watch/Watch", &request, CallKind::Stream);
                self.watchers.push(Watcher {
                    client,
                    kind: number,
                    events: 0,
                    revision: 0,
                    last_due: Duration::ZERO,
                });
            }
        }
        self.period = period;
        self.period_revision = self.revision;
        self.window = Window::default();
        self.started = Instant::now();
        Ok(())
    }

    /// Sends the load until this time after the start, or until the server is overloaded.
    pub(super) fn run_until(&mut self, end: Duration) -> Result<Window> {
        while self.now() < end && !self.window.is_overloaded {
            let now = self.now();
            self.send_due_writes(now);
            if self.mix == Mix::Saturated {
                self.send_due_reads(self.kinds[LEASES].next_due().unwrap_or_default());
                self.exchange()?;
                sleep((POLL_INTERVAL / 2).saturating_sub(self.now() - now));
                continue;
            }
            self.send_due_reads(now);
            self.exchange()?;
            let delay = self.oldest_due().map_or(Duration::ZERO, |due| now.saturating_sub(due));
            if delay.max(self.window.lag) > OVERLOAD {
                self.give_up(now);
            }
            sleep(POLL_INTERVAL.saturating_sub(self.now() - now));
        }
        Ok(std::mem::take(&mut self.window))
    }

    /// Waits for the last writes, and checks that each watcher has all of them. Returns their
    /// number.
    pub(super) fn finish(mut self) -> Result<u64> {
        self.await_writes(0)?;
        let deadline = self.now() + FINISH_TIMEOUT;
        let kinds = |load: &Self, watcher: &Watcher| load.kinds[watcher.kind].last_revision;
        while self.watchers.iter().any(|watcher| watcher.revision < kinds(&self, watcher)) {
            ensure!(self.now() < deadline, "a watcher has not received the last write");
            self.exchange()?;
            sleep(POLL_INTERVAL);
        }
        for watcher in &self.watchers {
            let writes = self.kinds[watcher.kind].acknowledged;
            // A write that has timed out may have taken effect, too.
            ensure!(
                watcher.events >= writes,
                "a watcher has {} of {writes} events",
                watcher.events
            );
        }
        Ok(self.kinds.iter().map(|kind| kind.acknowledged).sum())
    }

    /// The revision of the last compaction that was requested.
    #[cfg(test)]
    pub(super) fn compacted(&self) -> i64 {
        self.compacted
    }

    fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// When the oldest write that is not finished was due.
    fn oldest_due(&self) -> Option<Duration> {
        let in_flight = self.writes.iter().flatten().map(|write| write.due);
        in_flight.chain(self.kinds.iter().filter_map(Kind::next_due)).min()
    }

    /// Ends the run. The writes that are due count with their age.
    fn give_up(&mut self, now: Duration) {
        self.window.is_overloaded = true;
        for kind in &mut self.kinds {
            while let Some(age) = kind.next_due().and_then(|due| now.checked_sub(due)) {
                self.window.latencies.record(age.as_nanos() as u64);
                kind.sent += 1;
            }
        }
    }

    /// Waits until at most `count` writes are in flight.
    fn await_writes(&mut self, count: usize) -> Result<()> {
        let deadline = self.now() + FINISH_TIMEOUT;
        while MAX_WRITES - self.free_tags.len() > count {
            let error = self.window.first_error.as_deref().unwrap_or("no response");
            ensure!(self.now() < deadline, "writes do not finish: {error}");
            self.exchange()?;
            if MAX_WRITES - self.free_tags.len() > count {
                sleep(POLL_INTERVAL / 10);
            }
        }
        Ok(())
    }

    fn send_due_writes(&mut self, now: Duration) {
        while !self.free_tags.is_empty() {
            let dues = self.kinds.iter().enumerate();
            let first = dues.filter_map(|(number, kind)| Some((kind.next_due()?, number))).min();
            let Some((mut due, number)) = first else {
                return;
            };
            if self.mix == Mix::Saturated {
                due = now;
            }
            if due > now {
                return;
            }
            let kind = &mut self.kinds[number];
            let objects = u64::from(kind.objects());
            let object = if self.mix.has_heartbeats() {
                (kind.sent % objects * STRIDE % objects) as u32
            } else if number == LEASES {
                (kind.sent % objects) as u32
            } else {
                self.rng.u32(..kind.objects())
            };
            // Its revision is not known yet.
            if kind.is_busy[object as usize] {
                return;
            }
            kind.sent += 1;
            self.send(Write { kind: number, object, due, has_succeeded: false });
        }
    }

    fn send(&mut self, write: Write) {
        let tag = self.free_tags.pop_front().expect("the caller has checked");
        let kind = &mut self.kinds[write.kind];
        kind.is_busy[write.object as usize] = true;
        let request = kind.transaction(write);
        self.writers[tag % API_SERVERS].call(tag, "KV/Txn", &request, CallKind::Unary);
        self.writes[tag] = Some(write);
    }

    fn send_due_reads(&mut self, now: Duration) {
        // Halfway through each period, so that the last compaction is followed by some load.
        if now >= self.period * self.periods + self.period / 2 {
            self.periods += 1;
            let revision = std::mem::replace(&mut self.period_revision, self.revision);
            // As for a client, a list that has lost its revision begins again.
            if self.list.as_ref().is_none_or(|list| list.revision < revision) {
                let due = self.list.take().map_or(Some(now), |list| list.due);
                let list = List { revision: self.revision, next_pod: 0, due };
                self.list = (self.kinds.len() > PODS).then_some(list);
            }
            if revision > self.compacted {
                self.compacted = revision;
                let request = CompactionRequest { revision, physical: false };
                self.reader.call(COMPACTION_TAG, "KV/Compact", &request, CallKind::Unread);
            }
        }
        let Some(list) = &mut self.list else { return };
        if list.due.take_if(|due| *due <= now).is_none() {
            return;
        }
        let pods = &self.kinds[PODS];
        if list.next_pod >= pods.objects() {
            self.list = None;
            return;
        }
        let request = RangeRequest {
            key: pods.key(list.next_pod),
            range_end: pods.end(),
            limit: PAGE_PODS.into(),
            revision: list.revision,
            ..RangeRequest::default()
        };
        list.next_pod += PAGE_PODS;
        self.reader.call(PAGE_TAG, "KV/Range", &request, CallKind::Unread);
    }

    fn exchange(&mut self) -> Result<()> {
        for number in 0..API_SERVERS {
            for response in self.writers[number].exchange()? {
                self.note_write(response)?;
            }
        }
        for response in self.reader.exchange()? {
            self.note_read(response);
        }
        for watcher in &mut self.watchers {
            for response in watcher.client.exchange()? {
                if let Some(due) = watcher.note(response)? {
                    self.window.lag = self.window.lag.max(self.started.elapsed() - due);
                }
            }
            // A watcher that gets nothing is behind, too.
            let kind = &self.kinds[watcher.kind];
            if watcher.revision < kind.last_revision {
                let next_due =
                    watcher.last_due + Duration::from_secs(1).div_f64(kind.writes_per_second);
                self.window.lag =
                    self.window.lag.max(self.started.elapsed().saturating_sub(next_due));
            }
        }
        Ok(())
    }

    fn note_write(&mut self, response: Response) -> Result<()> {
        match response {
            Response::Message(tag, message) => {
                let write = self.writes[tag].as_mut().context("a response without a request")?;
                let response = TxnResponse::decode(Bytes::from(message))?;
                write.has_succeeded = response.succeeded;
                let revision = object_revision(&response).context("an incomplete response")?;
                self.kinds[write.kind].revisions[write.object as usize] = revision;
                self.revision = self.revision.max(revision);
            }
            Response::End(tag, error) => {
                let write = self.writes[tag].take().context("a response without a request")?;
                self.free_tags.push_back(tag);
                if !write.has_succeeded {
                    self.window.failures += 1;
                    let error = error.unwrap_or_else(|| "a comparison has failed".to_owned());
                    self.window.first_error.get_or_insert(error);
                    self.send(write);
                    return Ok(());
                }
                let kind = &mut self.kinds[write.kind];
                kind.is_busy[write.object as usize] = false;
                kind.acknowledged += 1;
                kind.last_revision = kind.last_revision.max(kind.revisions[write.object as usize]);
                self.window.writes += 1;
                let latency_ns = (self.now() - write.due).as_nanos() as u64;
                if latency_ns > self.window.latencies.max() {
                    self.window.slowest_due = write.due;
                }
                self.window.latencies.record(latency_ns);
            }
        }
        Ok(())
    }

    fn note_read(&mut self, response: Response) {
        let Response::End(tag, error) = response else { return };
        if tag == PAGE_TAG
            && let Some(list) = &mut self.list
        {
            list.due = Some(self.started.elapsed() + PAGE_INTERVAL);
            self.window.pages += u64::from(error.is_none());
        }
        // The page in flight when its revision is compacted may fail.
        if let Some(error) = error.filter(|error| !error.contains("compacted")) {
            self.window.failures += 1;
            self.window.first_error.get_or_insert(error);
        }
    }
}

/// The revision that the object has after a transaction.
fn object_revision(response: &TxnResponse) -> Option<i64> {
    if response.succeeded {
        return Some(response.header.as_ref()?.revision);
    }
    match response.responses.first()?.response.as_ref()? {
        response_op::Response::ResponseRange(range) => {
            Some(range.kvs.first().map_or(0, |object| object.mod_revision))
        }
        _ => None,
    }
}

impl Watcher {
    /// Checks a response. Returns when its oldest write was due.
    fn note(&mut self, response: Response) -> Result<Option<Duration>> {
        let message = match response {
            Response::Message(_, message) => Bytes::from(message),
            Response::End(_, error) => bail!("a watch has ended: {}", error.unwrap_or_default()),
        };
        let response = WatchResponse::decode(message)?;
        ensure!(!response.canceled, "a watch was canceled: {}", response.cancel_reason);
        let mut oldest = None;
        for event in &response.events {
            let object = event.kv.as_ref().context("an event has no object")?;
            ensure!(event.prev_kv.is_some(), "an event has no previous value");
            ensure!(object.mod_revision > self.revision, "events are out of order");
            self.revision = object.mod_revision;
            self.events += 1;
            let due = object.value.first_chunk().context("a value is too short")?;
            let due = Duration::from_nanos(u64::from_le_bytes(*due));
            self.last_due = self.last_due.max(due);
            oldest = Some(oldest.map_or(due, |oldest| due.min(oldest)));
        }
        Ok(oldest)
    }
}
