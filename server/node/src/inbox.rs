//! The driver's queue of input, and the end of the member.
//!
//! The driver empties the queue once per turn, so requests that arrive together are proposed,
//! synced and answered together. Its lock is the innermost one: nothing is locked under it.

use std::sync::{Arc, MutexGuard};
use std::thread::ThreadId;
use std::time::Duration;

use bytes::Bytes;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use quorate_driver::{Finished, NetworkInput, Peer, Purpose};
use quorate_log::LogError;
use quorate_member::{Input, Persisted};
use quorate_store::command::Proposal;
use tokio::runtime::Handle;
use tokio::sync::watch::Sender;
use tokio::sync::{Notify, oneshot};

use crate::mutex::Mutex;
use crate::wait_queue::WaitQueue;
use crate::waiters::Waiters;

/// Maximum number of writes in flight; further ones wait in the [`WaitQueue`].
pub(crate) const MAX_WAITING: usize = 100_000;

/// Limit on frames that wait for the driver, in bytes; beyond it, connections block.
const MAX_FRAME_BYTES: usize = 64 << 20;

/// Input for the driver about connections.
pub(crate) enum PeerInput {
    Network(NetworkInput),
    /// A peer has dialled this member, and was admitted.
    Accepted(Connected, Purpose, Peer),
    /// The handshake has learned of a peer that the state does not contain, or of a new address.
    Relink,
}

/// A connection to a peer, after the exchange of hellos.
pub(crate) type Connected = TokioIo<Upgraded>;

/// Input for the driver, from all threads.
pub(crate) struct Inbox {
    queue: Mutex<Queue>,
    max_frame_bytes: usize,
    wake: Notify,
    /// Notified when the driver has taken frames.
    pub(crate) room: Notify,
    pub(crate) wait_queue: WaitQueue,
    driver_thread: ThreadId,
    /// Why the member stopped; `None` while it runs.
    stopped: Sender<Option<String>>,
    /// Whether new requests are refused.
    closed: Sender<bool>,
}

/// Input for the driver's next turn.
#[derive(Default)]
pub(crate) struct Arrived {
    pub(crate) proposals: Vec<Proposal>,
    pub(crate) reads: Vec<oneshot::Sender<()>>,
    pub(crate) peers: Vec<PeerInput>,
    pub(crate) inputs: Vec<Input>,
    /// Size of the frames in `inputs`.
    pub(crate) frame_bytes: usize,
    pub(crate) persisted: Vec<Result<Vec<Persisted>, LogError>>,
    pub(crate) finished: Vec<Finished>,
}

impl Arrived {
    pub(crate) fn has_requests(&self) -> bool {
        !self.proposals.is_empty() || !self.reads.is_empty()
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) arrived: Arrived,
    pub(crate) waiters: Waiters,
    /// Number of other members, which share the limit on waiting bytes.
    pub(crate) peer_count: usize,
    /// New requests are refused.
    pub(crate) closed: bool,
}

impl Inbox {
    /// Call this on the driver's thread. `max_frame_bytes` may lower [`MAX_FRAME_BYTES`].
    pub(crate) fn new(max_frame_bytes: usize) -> Self {
        Self {
            queue: Mutex::default(),
            max_frame_bytes: max_frame_bytes.min(MAX_FRAME_BYTES),
            wake: Notify::new(),
            room: Notify::new(),
            wait_queue: WaitQueue::default(),
            driver_thread: std::thread::current().id(),
            stopped: Sender::new(None),
            closed: Sender::new(false),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Queue> {
        // Ignore a panic: the inbox must still report that the member has stopped.
        self.queue.lock()
    }

    /// Makes the driver take a turn.
    pub(crate) fn wake(&self) {
        // `notify_one` stores a permit, so a wake-up during a turn is not lost.
        self.wake.notify_one();
    }

    pub(crate) async fn woken(&self) {
        self.wake.notified().await;
    }

    /// Wakes the driver for the first request of its next turn. If that runs on another thread, the
    /// other tasks of this thread run first: their requests join the turn, so a wake-up serves
    /// many.
    pub(crate) fn request_turn(self: &Arc<Self>) {
        if std::thread::current().id() == self.driver_thread || Handle::try_current().is_err() {
            return self.wake.notify_one();
        }
        // Not in the request's future: that is not polled while its client does not read.
        let inbox = self.clone();
        tokio::spawn(async move {
            tokio::task::yield_now().await;
            inbox.wake.notify_one();
        });
    }

    /// Passes an input to the `Member`.
    pub(crate) fn step(&self, input: Input) {
        self.lock().arrived.inputs.push(input);
        self.wake();
    }

    /// Passes the result of a job to the driver.
    pub(crate) fn finished(&self, finished: Finished) {
        self.lock().arrived.finished.push(finished);
        self.wake();
    }

    pub(crate) fn network(&self, input: NetworkInput) {
        self.peer_input(PeerInput::Network(input));
    }

    pub(crate) fn peer_input(&self, input: PeerInput) {
        self.lock().arrived.peers.push(input);
        self.wake();
    }

    /// Queues a member's frame for the `Member`. While too many frames are queued, waits, and tries
    /// again at least once per `retry_interval`.
    pub(crate) async fn peer_frame(&self, from: u64, frame: Bytes, retry_interval: Duration) {
        loop {
            {
                let mut queue = self.lock();
                if queue.closed {
                    return;
                }
                // The frame's own size is not checked, so even one that exceeds the limit gets
                // through.
                if queue.arrived.frame_bytes < self.max_frame_bytes {
                    queue.arrived.frame_bytes += frame.len();
                    queue.arrived.inputs.push(Input::Peer { from, frame });
                    break;
                }
            }
            // The timeout covers a notification that fires between the unlock and this wait.
            let _ = tokio::time::timeout(retry_interval, self.room.notified()).await;
        }
        self.wake();
    }

    /// Stops the member: waiting requests get an error, new ones are refused.
    pub(crate) fn halt(&self, reason: String) {
        tracing::error!(%reason, "stopping this member");
        // Set the reason first, so that the errors of waiting requests can include it.
        self.stopped.send_replace(Some(reason));
        self.close();
    }

    /// Fails all waiting requests and refuses new ones. The driver ends at its next turn.
    pub(crate) fn close(&self) {
        let mut queue = self.lock();
        queue.closed = true;
        queue.arrived = Arrived::default();
        queue.waiters.close();
        drop(queue);
        self.closed.send_replace(true);
        self.wait_queue.note_room();
        self.wake();
    }

    /// Waits until the member has stopped by itself, and returns the reason.
    pub(crate) async fn halted(&self) -> String {
        let mut stopped = self.stopped.subscribe();
        let reason = stopped.wait_for(Option::is_some).await;
        reason.ok().and_then(|reason| reason.clone()).unwrap_or_default()
    }

    /// Waits until the member refuses new requests; long-lived requests then end.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut closed = self.closed.subscribe();
        async move {
            // The sender is dropped only with the member.
            let _ = closed.wait_for(|closed| *closed).await;
        }
    }
}
