//! A running member: the engine, the state machine and the disk, as used by the handlers of both API versions.
//!
//! Handlers use the member through [`Node`]. Requests go into an inbox that the driver empties once per turn, so
//! requests that arrive together are proposed, synced and answered together. Owns the threads and locks around the
//! engine. Independent of the APIs' wire formats.
//!
//! A proposal is answered with the result of applying its entry on this member, or with [`Unavailable`]. It is never
//! retried (P1). Changes are published to the watch hubs before the state machine's write lock is released.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod auth;
mod backup;
pub mod config;
pub mod data_dir;
pub mod disk;
mod driver;
mod engine;
mod hold;
mod ids;
mod inspect;
mod leader;
mod lock_order;
mod login;
mod long_reads;
mod members;
pub mod metrics;
mod open;
pub mod peer;
mod publish;
mod quarantine;
mod random;
mod reads;
mod repair;
mod report;
mod slow;
mod space;
mod spool;
mod tasks;
mod throttle;
pub mod trace;
mod values;
mod waiters;
pub mod watch;

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::thread::ThreadId;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use quorate_log::{DirectoryId, LogError};
use quorate_member::{Done, Input, Machine, Monotonic, NotDone, Now, Persisted, Status};
use quorate_store::command::{Body, Draft, RequestId};
use quorate_store::{ClusterTime, Outcome, Requester, StorageId, UnixMs};
use tokio::runtime::Handle;
use tokio::sync::watch::Sender;
use tokio::sync::{Notify, oneshot};

use auth::Identities;
use disk::{LogQueue, Reader, Segments};
use engine::{EngineGuard, SharedEngine};
use lock_order::Lock;
use metrics::{DiskTimes, Metrics};
use waiters::Waiters;

pub use config::Config;
pub use hold::HeldState;
pub use ids::{cluster_id, member_id};
pub use inspect::{StatusAnswer, VERSION};
pub use lock_order::Ordered;
pub use login::{IdentifyError, LoginError};
pub use long_reads::LongRead;
pub use open::{ForceError, MemberDir, OpenError, Plan, Running};
pub use quarantine::describe;
pub use random::random;
pub use spool::Spool;
pub use values::Waits;

/// Maximum number of waiting requests; further requests are refused.
pub const MAX_WAITING: usize = 100_000;
/// Maximum total size of the waiting requests of all members, in bytes; further requests are refused. The disk reserve
/// has room for all of them, including record headers and unused ends of segments, because they may be logged after a
/// member's disk has run out of space.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// Maximum number of leases for one call of [`Node::renew`].
pub const MAX_RENEWALS: usize = 1024;

/// Longest answer to a transaction or a deletion, in bytes (approximate).
pub const MAX_RESPONSE_BYTES: u64 = 256 << 20;
/// Number of keys that a transaction may examine beyond one pass over the store.
pub const MAX_TXN_KEYS: u64 = 4_000_000;

/// A timeout whose likely cause has not been determined yet.
const TIMED_OUT: Unavailable = Unavailable::TimedOut(TimeoutCause::Unknown);
/// Why the lock of the state machine is never poisoned.
const MACHINE_WHOLE: &str = "a panic while applying ends the process";

/// Why a request has no result. The texts are etcd's where it has one. Other layers may retry only
/// [`Self::TooManyRequests`].
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Unavailable {
    /// Not done: too many requests are waiting.
    #[error("too many requests")]
    TooManyRequests,
    /// Not done: the password was not checked.
    #[error("too many login attempts: try again in a second")]
    TooManyPasswords,
    /// Not done: the entry would be longer than the log accepts.
    #[error("request is too large")]
    TooLarge,
    /// Not done: the answer would be longer than [`MAX_RESPONSE_BYTES`].
    #[error(
        "the response would be longer than {} MiB: request fewer keys",
        MAX_RESPONSE_BYTES >> 20
    )]
    AnswerTooLong,
    /// Not done: it would block other requests for too long; see [`MAX_TXN_KEYS`].
    #[error("the txn examines the same keys too often: split it, or use smaller ranges")]
    TooMuchWork,
    /// Not done: the leader did not append it to the log.
    #[error(transparent)]
    NotDone(NotDone),
    /// Not done: there is no leader.
    #[error("no leader")]
    NoLeader,
    /// Not done: keys of another cluster are still being copied.
    #[error(
        "this cluster is being copied from another one, and keys are missing: use the old cluster until \
         `quorate migrate --cut-over` says that clients may switch"
    )]
    Incomplete,
    /// Not done: this member's state is quarantined.
    #[error("this member's state is being rebuilt")]
    Quarantined,
    /// The request timed out; it may still take effect.
    #[error("request timed out{}", .0.text())]
    TimedOut(TimeoutCause),
    /// The member is stopping; the request may have taken effect.
    #[error("server stopped")]
    Stopped,
}

/// The likely cause of a timeout.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum TimeoutCause {
    /// No cause is known.
    Unknown,
    /// The leader was lost around the time of the request.
    LeaderLost,
    /// This member lost its connection to the leader or, as the leader, to a quorum.
    ConnectionLost,
}

impl TimeoutCause {
    fn text(self) -> &'static str {
        match self {
            Self::Unknown => "",
            Self::LeaderLost => ", possibly due to previous leader failure",
            Self::ConnectionLost => ", possibly due to connection lost",
        }
    }
}

/// Number and size of the unanswered proposals.
#[derive(Clone, Copy, Debug)]
pub struct Waiting {
    /// Number of unanswered proposals.
    pub requests: usize,
    /// Their total size in bytes.
    pub bytes: usize,
    /// The total size at which further requests are refused, in bytes.
    pub most_bytes: usize,
}

/// A running member.
#[derive(Clone)]
pub struct Node(Arc<Shared>);

struct Shared {
    config: Config,
    cluster_id: u64,
    member_id: u64,
    directory: DirectoryId,
    incarnation: u64,
    started: Instant,
    started_wall: UnixMs,
    machine: RwLock<Machine>,
    /// Held by a writer that waits for `machine`, so that new readers wait behind it. `RwLock` alone lets threads that read
    /// without pause keep a writer waiting for hundreds of milliseconds.
    writer_waits: Mutex<()>,
    engine: SharedEngine,
    log: LogQueue,
    segments: Arc<Segments>,
    inbox: Mutex<Inbox>,
    /// Held while values are copied within the log, until the state machine refers to the copies. Locked before the
    /// machine, and never by the driver.
    copies: Mutex<()>,
    /// Held while a corrupt value is fetched from other members.
    repairing: tokio::sync::Mutex<()>,
    wake: Notify,
    driver_thread: ThreadId,
    /// Whether all compacted versions are purged.
    is_purged: Sender<bool>,
    long_reads: long_reads::LongReads,
    /// Why the member stopped; `None` while it runs.
    stopped: Sender<Option<String>>,
    /// Whether new requests are refused.
    closed: Sender<bool>,
    watch_hub: Arc<watch::Hub>,
    tree_hub: Arc<watch::TreeHub>,
    metrics: Arc<Metrics>,
    disk_times: DiskTimes,
    space: space::Space,
    peers: peer::Peers,
    leadership: leader::Leadership,
    slow_requests: slow::SlowRequests,
    gate: quarantine::Gate,
    /// How often this member's state was replaced by that of another member.
    installs: AtomicU64,
    /// Whether this member is a learner; false while it joins as a voter.
    is_learner: AtomicBool,
    /// See [`quorate_store::Store::is_incomplete`].
    is_incomplete: AtomicBool,
    identities: Identities,
    backups: backup::Backups,
    /// `None`: requests are not traced.
    tracer: Option<trace::Tracer>,
}

/// Input for the driver's next turn.
#[derive(Default)]
struct Arrived {
    drafts: Vec<Draft>,
    reads: Vec<oneshot::Sender<()>>,
    peers: Vec<peer::PeerInput>,
    /// Size of the frames in `peers`.
    frame_bytes: usize,
    persisted: Vec<Result<Vec<Persisted>, LogError>>,
    /// Results of tasks that have ended.
    done: Vec<Done>,
}

impl Arrived {
    fn has_requests(&self) -> bool {
        !self.drafts.is_empty() || !self.reads.is_empty()
    }
}

#[derive(Default)]
struct Inbox {
    arrived: Arrived,
    waiters: Waiters,
    /// Number of other members, which share [`MAX_WAITING_BYTES`].
    others: usize,
    /// New requests are refused.
    closed: bool,
}

impl Inbox {
    /// This member's share of [`MAX_WAITING_BYTES`].
    fn most_bytes(&self) -> usize {
        MAX_WAITING_BYTES / (1 + self.others)
    }
}

impl Node {
    /// The cluster's id.
    pub fn cluster_id(&self) -> u64 {
        self.0.cluster_id
    }

    /// This member's id.
    pub fn member_id(&self) -> u64 {
        self.0.member_id
    }

    /// This member's directory and incarnation.
    pub(crate) fn storage_id(&self) -> StorageId {
        StorageId {
            directory: u128::from_be_bytes(self.0.directory.0),
            incarnation: self.0.incarnation,
        }
    }

    /// The configuration with which this member was started.
    pub fn config(&self) -> &Config {
        &self.0.config
    }

    /// Length in bytes of the longest command that every member can log, also one with a small disk.
    pub fn common_command_bytes(&self) -> usize {
        open::common_command_bytes(&self.0.config)
    }

    /// Locks the state for reading. Hold the lock for bounded work only, and never across an `await`.
    ///
    /// # Panics
    /// If this thread holds the lock already (LOCKS-1). Many methods of this type take it.
    #[track_caller]
    pub fn machine(&self) -> Ordered<RwLockReadGuard<'_, Machine>> {
        self.0.machine()
    }

    /// Reads values from log segments. The caller must still hold the lock of the state machine under which it found
    /// their places. A thread may have one reader at a time. Reading may block on the disk, so the task of a connection
    /// uses [`Self::read`] instead.
    pub fn values(&self) -> Reader<'_> {
        self.0.segments.reader()
    }

    /// Authenticates clients.
    pub fn identities(&self) -> &Identities {
        &self.0.identities
    }

    /// The hub of v3 watchers.
    pub fn watch_hub(&self) -> &Arc<watch::Hub> {
        &self.0.watch_hub
    }

    /// The hub of v2 watchers.
    pub fn tree_hub(&self) -> &Arc<watch::TreeHub> {
        &self.0.tree_hub
    }

    /// The counters of this run.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.0.metrics
    }

    /// Creates the spans of requests, if they are traced.
    pub fn tracer(&self) -> Option<&trace::Tracer> {
        self.0.tracer.as_ref()
    }

    /// Durations of disk syncs.
    pub fn disk_times(&self) -> &DiskTimes {
        &self.0.disk_times
    }

    /// Total size of the files in the data directory, in bytes.
    pub fn directory_bytes(&self) -> Option<u64> {
        self.0.segments.disk().used_bytes().ok()
    }

    /// Free space of the file system with the data directory, in bytes.
    pub fn free_bytes(&self) -> Option<u64> {
        self.0.segments.disk().free_bytes().ok().flatten()
    }

    /// The state of the reserve for a full disk; `None` before it is known.
    pub fn disk_reserve(&self) -> Option<quorate_log::ReserveState> {
        self.0.space.reserve()
    }

    /// Number and size of the unanswered proposals.
    pub fn waiting(&self) -> Waiting {
        let inbox = self.0.inbox();
        Waiting {
            requests: inbox.waiters.len(),
            bytes: inbox.waiters.bytes(),
            most_bytes: inbox.most_bytes(),
        }
    }

    /// When this run began (wall clock), and how long it has lasted.
    pub fn started(&self) -> (UnixMs, Duration) {
        (self.0.started_wall, self.0.started.elapsed())
    }

    /// The current term.
    pub fn term(&self) -> u64 {
        self.0.engine.term()
    }

    /// Cluster time, by which leases and TTLs expire.
    pub fn cluster_time(&self) -> ClusterTime {
        self.0.engine().replica().time(self.0.now())
    }

    /// This member's view of the cluster.
    pub fn status(&self) -> Status {
        self.0.engine().replica().status()
    }

    /// Proposes a write on behalf of a client or, with [`Requester::Member`], of this member itself.
    ///
    /// # Errors
    /// [`Unavailable`]; after [`Unavailable::TimedOut`] or [`Unavailable::Stopped`] the write may
    /// still happen.
    pub async fn propose(&self, requester: &Requester, body: Body) -> Result<Outcome, Unavailable> {
        self.admit()?;
        // A write without permission needs no log entry.
        if let Err(refusal) = self.permits(|store| store.permit(requester, &body)).await? {
            return Ok(Outcome {
                revision: self.machine().store().revision(),
                result: Err(refusal.into()),
            });
        }
        if let Body::Txn(txn) = &body
            && self.machine().store().exceeds_work(txn, MAX_TXN_KEYS)
        {
            return Err(Unavailable::TooMuchWork);
        }
        let answer = self
            .machine()
            .store()
            .response_bytes(&body, MAX_RESPONSE_BYTES);
        if answer > MAX_RESPONSE_BYTES {
            return Err(Unavailable::AnswerTooLong);
        }
        if let Some(outcome) = self.refuse_for_space(&body).await? {
            return Ok(outcome);
        }
        let deadline = self.0.deadline();
        let (answer, is_first) = {
            let mut inbox = self.0.inbox();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            if inbox.waiters.len() >= MAX_WAITING || inbox.waiters.bytes() >= inbox.most_bytes() {
                self.0.metrics.requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let id = RequestId {
                member: self.0.member_id,
                incarnation: self.0.incarnation,
                counter: inbox.waiters.next_counter(),
            };
            let draft = Draft::requested_by(requester, id, wall_clock(), &body);
            if draft.len() > self.0.space.longest_entry {
                return Err(Unavailable::TooLarge);
            }
            let answer = inbox.waiters.add(draft.len(), deadline);
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.drafts.push(draft);
            (answer, is_first)
        };
        if is_first {
            self.0.request_turn();
        }
        let began = || deadline - self.0.request_timeout();
        match answer.await.unwrap_or(Err(TIMED_OUT)) {
            Ok((outcome, times)) => {
                if let (Some(tracer), Some(times)) = (self.tracer(), times) {
                    tracer.write(began(), &times);
                }
                Ok(outcome)
            }
            Err(error) => {
                self.0.metrics.proposals_failed.increment();
                Err(match error {
                    Unavailable::TimedOut(_) => Unavailable::TimedOut(self.timeout_cause(began())),
                    other => other,
                })
            }
        }
    }

    /// Waits until this member has applied everything that was committed when this was called.
    ///
    /// # Errors
    /// [`Unavailable::TimedOut`] if there is no leader, [`Unavailable::Stopped`], [`Unavailable::TooManyRequests`],
    /// [`Unavailable::Quarantined`].
    pub async fn read_index(&self) -> Result<(), Unavailable> {
        self.admit()?;
        if self.0.engine.reads_at_once() {
            return Ok(());
        }
        let (answer, confirmed) = oneshot::channel();
        let is_first = {
            let mut inbox = self.0.inbox();
            if inbox.closed {
                return Err(Unavailable::Stopped);
            }
            if inbox.arrived.reads.len() >= MAX_WAITING {
                self.0.metrics.requests_refused.increment();
                return Err(Unavailable::TooManyRequests);
            }
            let is_first = !inbox.arrived.has_requests();
            inbox.arrived.reads.push(answer);
            is_first
        };
        let began = self.tracer().map(|tracer| (tracer, Instant::now()));
        if is_first {
            self.0.request_turn();
        }
        // If there is no leader, the driver drops the read at its deadline.
        let confirmed = confirmed.await;
        if let Some((tracer, began)) = began {
            tracer.step("quorum", began);
        }
        confirmed.map_err(|_| {
            self.0.metrics.reads_failed.increment();
            TIMED_OUT
        })
    }

    /// The ids of all leases, in the order in which they expire.
    pub fn leases_by_end(&self) -> Vec<i64> {
        self.0.engine().replica().leases_by_end()
    }

    /// Waits until all compacted versions are purged. Long reads that need them fail.
    pub async fn purged(&self) {
        // The sender lives as long as this handle.
        let _ = self
            .0
            .is_purged
            .subscribe()
            .wait_for(|purged| *purged)
            .await;
    }

    /// Waits until the member has stopped by itself, and returns the reason.
    pub async fn halted(&self) -> String {
        let mut stopped = self.0.stopped.subscribe();
        let reason = stopped.wait_for(Option::is_some).await;
        reason
            .ok()
            .and_then(|reason| reason.clone())
            .unwrap_or_default()
    }

    /// Transfers leadership if this member is the leader and another one can take over, so that the cluster need not
    /// wait for an election timeout when this member stops.
    pub async fn hand_over(&self) {
        if !self
            .0
            .engine()
            .replica()
            .successors(self.0.now())
            .is_empty()
        {
            self.step(Input::HandOver);
            let own = self.0.member_id;
            let is_over = |leader| leader != Some(own);
            self.wait_for_leader(is_over, self.config().election_timeout)
                .await;
        }
    }

    /// Transfers leadership from this member to another one. Returns whether that succeeded in time.
    pub async fn transfer(&self, member: u64, within: Duration) -> bool {
        self.step(Input::Transfer { member });
        self.wait_for_leader(|leader| leader == Some(member), within)
            .await
    }

    async fn wait_for_leader(&self, is_it: impl Fn(Option<u64>) -> bool, within: Duration) -> bool {
        let deadline = Instant::now() + within;
        while Instant::now() < deadline {
            tokio::time::sleep(Duration::from_millis(2)).await;
            if is_it(self.status().leader) {
                // Count the change before the client learns of it, not at the next tick.
                report::leader(&self.0);
                return true;
            }
        }
        false
    }

    /// Waits until the member refuses new requests; long-lived requests then end.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + 'static {
        let mut closed = self.0.closed.subscribe();
        async move {
            // The sender is dropped only with the member.
            let _ = closed.wait_for(|closed| *closed).await;
        }
    }
}

impl Shared {
    #[track_caller]
    fn machine(&self) -> Ordered<RwLockReadGuard<'_, Machine>> {
        Lock::Machine.take(|| {
            drop(self.writer_waits.lock());
            self.machine.read().expect(MACHINE_WHOLE)
        })
    }

    fn machine_mut(&self) -> Ordered<RwLockWriteGuard<'_, Machine>> {
        Lock::Machine.take(|| {
            let _waits = self.writer_waits.lock();
            self.machine.write().expect(MACHINE_WHOLE)
        })
    }

    fn copies(&self) -> MutexGuard<'_, ()> {
        self.copies.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn inbox(&self) -> MutexGuard<'_, Inbox> {
        // Ignore a panic: the inbox must still report that the member has stopped.
        self.inbox.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn engine(&self) -> EngineGuard<'_> {
        self.engine.lock()
    }

    fn now(&self) -> Now {
        let monotonic = u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX);
        Now {
            monotonic: Monotonic(monotonic),
            wall: wall_clock(),
        }
    }

    /// Wakes the driver for the first request of its next turn. If that runs on another thread, the other tasks of this
    /// thread run first: their requests join the turn, so a wake-up serves many.
    fn request_turn(self: &Arc<Self>) {
        if std::thread::current().id() == self.driver_thread || Handle::try_current().is_err() {
            return self.wake.notify_one();
        }
        // Not in the request's future: that is not polled while its client does not read.
        let shared = self.clone();
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            shared.wake.notify_one();
        });
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.request_timeout()
    }

    /// As in etcd: 5 s plus two election timeouts.
    fn request_timeout(&self) -> Duration {
        Duration::from_secs(5) + 2 * self.config.election_timeout
    }

    /// Stops the member: waiting requests get an error, new ones are refused.
    fn halt(&self, reason: String) {
        tracing::error!(%reason, "stopping this member");
        // Set the reason first, so that the errors of waiting requests can include it.
        self.stopped.send_replace(Some(reason));
        self.close();
    }

    fn close(&self) {
        let mut inbox = self.inbox();
        inbox.closed = true;
        inbox.arrived = Arrived::default();
        inbox.waiters.close();
        drop(inbox);
        self.peers.links.close();
        self.tree_hub.close();
        self.closed.send_replace(true);
    }
}

fn wall_clock() -> UnixMs {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    UnixMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
