//! The open connections, with what operators see of each.
//!
//! The counters of a connection are changed only by the task that serves it, so they cost no more
//! than an addition. [`OpenConnections`] is locked when a connection begins and ends,
//! never by a request.
//!
//! GROUP-1: a [`ConnectionGroup`] that exceeds its part is limited as the whole server would be,
//!     and long before that is. So its own clients are refused, slowed or disconnected, and no
//!     others.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime};

use quorate_metrics::Counter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::timeouts::Stage;
use crate::tls::{ProvedSecret, Secured, Stream, split};

/// Time for the open requests of a connection that is drained.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// A group is busy while it uses over this part of a thread. So fewer groups cannot fill one
/// without taking turns.
const SHARES: u32 = 8;
/// How far it may be ahead of that part: by 1 ms of work at once.
const BUSY_AFTER: Duration = Duration::from_millis(7);
/// Longest time for which a group counts as busy after its last work.
const MAX_BUSY_TIME: Duration = Duration::from_millis(20);
/// After a slice that needed more CPU time, a busy group rests for as long. A write of another
/// connection needs the thread several times, and would wait for one such slice each time.
const LONG_SLICE: Duration = Duration::from_millis(10);

tokio::task_local! {
    /// The connection that this task serves.
    pub static CONNECTION: Arc<OpenConnection>;
}

/// The open connections of a port, by id.
#[derive(Debug, Default)]
pub struct OpenConnections(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    last_id: u64,
    open: BTreeMap<u64, Arc<OpenConnection>>,
}

/// Connections that share a part of the server's buffers and turns: those of one tenant.
#[derive(Debug, Default)]
pub struct ConnectionGroup {
    pub(crate) arriving_bytes: Counter,
    pub(crate) unread_bytes: Counter,
    work: Mutex<RecentWork>,
}

/// The recent work of a group.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RecentWork {
    /// When it would be complete, if the group had its part of a thread.
    end: Option<Instant>,
    /// Until then, its connections are not polled.
    pub(crate) rest_end: Option<Instant>,
}

impl RecentWork {
    /// Adds a slice. `cpu_time` is zero if it was not measured.
    pub(crate) fn add(&mut self, began: Instant, duration: Duration, cpu_time: Duration) {
        let end = self.end.map_or(began, |end| end.max(began)) + SHARES * duration;
        self.end = Some(end.min(began + duration + MAX_BUSY_TIME));
        if cpu_time > LONG_SLICE {
            let rest_end = began + duration + cpu_time;
            (self.end, self.rest_end) = (Some(rest_end + MAX_BUSY_TIME), Some(rest_end));
        }
    }

    pub(crate) fn is_busy(&self, now: Instant) -> bool {
        self.end.is_some_and(|end| end > now + BUSY_AFTER)
    }
}

impl ConnectionGroup {
    pub(crate) fn work(&self) -> MutexGuard<'_, RecentWork> {
        self.work.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// That of the connection that this task serves.
    pub(crate) fn current() -> Option<Arc<Self>> {
        let group = CONNECTION.try_with(|open| open.group().clone());
        group.ok().flatten()
    }
}

/// An open connection.
#[derive(Debug)]
pub struct OpenConnection {
    /// Unique among the connections of its port.
    pub id: u64,
    /// A connection to a Unix socket has port 0.
    pub address: SocketAddr,
    address_text: OnceLock<String>,
    /// Whether its listener is on a loopback address or a Unix socket.
    pub has_loopback_listener: bool,
    /// When it was accepted.
    pub since: SystemTime,
    /// Bytes of the protocol, without TLS.
    pub received_bytes: Counter,
    /// As [`Self::received_bytes`].
    pub sent_bytes: Counter,
    /// The user of the last request that had one.
    user: Mutex<Option<Arc<str>>>,
    /// The common name of the client's certificate.
    pub common_name: OnceLock<Arc<str>>,
    /// The name of the tenant that it has selected.
    pub tenant: OnceLock<Arc<str>>,
    group: Mutex<Option<Arc<ConnectionGroup>>>,
    /// HTTP/1.1 or HTTP/2, once that is known.
    pub protocol: OnceLock<&'static str>,
    pub(crate) is_tls: AtomicBool,
    pub(crate) has_proved_secret: AtomicBool,
    pub(crate) stage: Arc<Stage>,
    /// The task that serves it.
    pub(crate) task: OnceLock<AbortHandle>,
    is_draining: AtomicBool,
    pub(crate) draining: Notify,
}

impl OpenConnection {
    /// A connection that is not among [`OpenConnections`].
    pub(crate) fn new(id: u64, address: SocketAddr, has_loopback_listener: bool) -> Arc<Self> {
        Arc::new(Self {
            id,
            address,
            address_text: OnceLock::new(),
            has_loopback_listener,
            since: SystemTime::now(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            user: Mutex::default(),
            common_name: OnceLock::new(),
            tenant: OnceLock::new(),
            group: Mutex::default(),
            protocol: OnceLock::new(),
            is_tls: AtomicBool::new(false),
            has_proved_secret: AtomicBool::new(false),
            stage: Stage::new(),
            task: OnceLock::new(),
            is_draining: AtomicBool::new(false),
            draining: Notify::new(),
        })
    }

    /// The address for logs: that of an IPv4 client is not mapped to IPv6.
    pub fn address_text(&self) -> &str {
        let (ip, port) = (self.address.ip().to_canonical(), self.address.port());
        self.address_text
            .get_or_init(|| SocketAddr::new(ip, port).to_string())
    }

    /// The client's address; for IPv6 its /64 network, because one machine may use all addresses
    /// of its network.
    pub fn network(&self) -> IpAddr {
        match self.address.ip() {
            IpAddr::V6(address) => IpAddr::from((address.to_bits() >> 64 << 64).to_be_bytes()),
            address @ IpAddr::V4(_) => address,
        }
    }

    /// Number of requests that have begun.
    pub fn requests(&self) -> u64 {
        self.stage.requests.get()
    }

    /// The user of the last request that had one. Pages in a browser share a connection, also after
    /// another login.
    pub fn user(&self) -> Option<Arc<str>> {
        self.last_user().clone()
    }

    fn last_user(&self) -> MutexGuard<'_, Option<Arc<str>>> {
        self.user.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Counts its further requests and responses for `group`.
    pub fn join(&self, group: Arc<ConnectionGroup>) {
        *self.group() = Some(group);
    }

    pub(crate) fn group(&self) -> MutexGuard<'_, Option<Arc<ConnectionGroup>>> {
        self.group.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it uses TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls.load(Relaxed)
    }

    /// Asks an HTTP/2 client to connect again, and closes the connection after a second at the
    /// latest. Requests that are still open then are cancelled.
    pub fn drain(self: &Arc<Self>) {
        if self.is_draining.swap(true, Relaxed) {
            return;
        }
        self.draining.notify_one();
        let open = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(DRAIN_TIMEOUT).await;
            open.task.get().into_iter().for_each(AbortHandle::abort);
        });
    }

    /// Adds the extensions that describe this connection's TLS to those of a request.
    pub(crate) fn add_extensions(&self, extensions: &mut http::Extensions) {
        if self.is_tls() {
            extensions.insert(Secured);
        }
        if self.has_proved_secret.load(Relaxed) {
            extensions.insert(ProvedSecret);
        }
    }
}

impl OpenConnections {
    /// Adds a connection. [`Self::remove`] must follow.
    pub(crate) fn add(
        &self,
        address: SocketAddr,
        has_loopback_listener: bool,
    ) -> Arc<OpenConnection> {
        let mut state = self.state();
        state.last_id += 1;
        let connection = OpenConnection::new(state.last_id, address, has_loopback_listener);
        state.open.insert(connection.id, connection.clone());
        connection
    }

    pub(crate) fn remove(&self, id: u64) {
        self.state().open.remove(&id);
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.state().open.len()
    }

    /// All connections, by id.
    pub fn all(&self) -> Vec<Arc<OpenConnection>> {
        self.state().open.values().cloned().collect()
    }

    /// Cancels the requests of a connection, and waits until it is closed. Returns false if there
    /// is none with this id.
    pub async fn close(&self, id: u64) -> bool {
        let connection = self.state().open.get(&id).cloned();
        let Some(task) = connection.as_ref().and_then(|open| open.task.get()) else {
            return false;
        };
        task.abort();
        // It may run on another thread, and an `AbortHandle` cannot be awaited.
        while !task.is_finished() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        true
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The id of the connection that this task serves; 0 if it serves none.
pub fn connection_id() -> u64 {
    CONNECTION.try_with(|open| open.id).unwrap_or(0)
}

/// Notes which user a request on this task's connection is from.
pub fn note_user(name: &Arc<str>) {
    // Requests within this process have no connection.
    let _ = CONNECTION.try_with(|connection| {
        let mut last = connection.last_user();
        if last.as_ref() != Some(name) {
            *last = Some(name.clone());
        }
    });
}

/// Counts the bytes of a connection, or of one of its halves.
pub(crate) struct Counted<S> {
    pub(crate) stream: S,
    pub(crate) open: Arc<OpenConnection>,
}

impl Counted<Stream> {
    pub(crate) fn split(self) -> (impl AsyncRead + Unpin, impl AsyncWrite + Unpin) {
        let (read, write) = split(self.stream);
        let read = Counted::new(read, self.open.clone());
        (read, Counted::new(write, self.open))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Counted<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = to.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, to);
        let count = to.filled().len() - before;
        self.open.received_bytes.add_unshared(count as u64);
        read
    }
}

impl<S> Counted<S> {
    fn new(stream: S, open: Arc<OpenConnection>) -> Self {
        Self { stream, open }
    }
    fn sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(count)) = written {
            self.open.sent_bytes.add_unshared(count as u64);
        }
        written
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Counted<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.sent(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        self.sent(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// Runs `work` for a new connection of `group`.
#[cfg(test)]
pub(crate) fn in_group<T>(group: &Arc<ConnectionGroup>, work: impl FnOnce() -> T) -> T {
    let open = OpenConnection::new(0, ([127, 0, 0, 1], 0).into(), true);
    open.join(group.clone());
    CONNECTION.sync_scope(open, work)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_busy_beyond_its_part_of_a_thread_and_not_for_long_afterwards() {
        let (start, period) = (Instant::now(), Duration::from_millis(1));
        for (percent, expected) in [(12, false), (13, true), (100, true)] {
            let mut work = RecentWork::default();
            let slice = period * percent / 100;
            (0..100_000).for_each(|it| work.add(start + it * period, slice, slice));
            assert_eq!(work.rest_end, None);
            let end = start + 100_000 * period;
            assert_eq!(work.is_busy(end), expected, "{percent} %");
            assert!(!work.is_busy(end + MAX_BUSY_TIME));
        }
    }

    #[test]
    fn a_group_rests_after_a_long_slice_unless_it_has_only_waited() {
        let (start, slice, mut work) = (Instant::now(), 100 * LONG_SLICE, RecentWork::default());
        work.add(start, slice, LONG_SLICE);
        assert_eq!(work.rest_end, None);
        work.add(start, slice, slice);
        assert_eq!(work.rest_end, Some(start + 2 * slice));
        assert!(work.is_busy(start + 2 * slice));
    }
}
