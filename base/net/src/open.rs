//! The open connections, with what operators see of each.
//!
//! The counters of a connection are changed only by the task that serves it, so they cost no more
//! than an addition. [`OpenConnections`] is locked when a connection begins and ends,
//! never by a request.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, Once, OnceLock, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use quorate_metrics::Counter;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::AbortHandle;

use crate::gate::Gate;
use crate::pool::Pool;
use crate::timeouts::Stage;
use crate::tls::{ProvedSecret, Secured, Stream, split};

/// The approximate memory of a connection with one watch, in bytes.
pub(crate) const BASE_BYTES: u64 = 16 << 10;
/// The kernel's memory for an idle socket, which a control group counts, too.
pub(crate) const SOCKET_BYTES: u64 = 4 << 10;
/// How much of its recent input a connection is assumed to hold, at most, in bytes.
const MAX_INPUT_BYTES: u64 = 1 << 20;

tokio::task_local! {
    /// The connection that this task serves, for logs, metrics and checks of its address. Memory is
    /// reserved through [`crate::memory::CallMemory`] instead.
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
    /// Leases that were granted to its requests.
    pub leases_granted: Counter,
    /// Leases that its requests have revoked.
    pub leases_revoked: Counter,
    /// The part of [`Self::received_bytes`] that is no longer recent.
    old_input_bytes: Counter,
    /// The user of the last request that had one.
    user: Mutex<Option<Arc<str>>>,
    /// The common name of the client's certificate.
    pub common_name: OnceLock<Arc<str>>,
    /// Where its calls reserve memory, and how many bytes they have.
    pub(crate) pool: Arc<Pool<OpenConnection>>,
    pub(crate) reserved_bytes: AtomicU64,
    pub(crate) gate: Gate,
    /// HTTP/1.1 or HTTP/2, once that is known.
    pub protocol: OnceLock<&'static str>,
    pub(crate) is_tls: AtomicBool,
    pub(crate) has_proved_secret: AtomicBool,
    pub(crate) stage: Arc<Stage>,
    /// The task that serves it.
    pub(crate) task: OnceLock<AbortHandle>,
    is_aborted: AtomicBool,
}

impl OpenConnection {
    /// A connection that is not among [`OpenConnections`].
    pub(crate) fn new(
        id: u64,
        address: SocketAddr,
        has_loopback_listener: bool,
        pool: Arc<Pool<OpenConnection>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            id,
            address,
            address_text: OnceLock::new(),
            has_loopback_listener,
            since: SystemTime::now(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            leases_granted: Counter::default(),
            leases_revoked: Counter::default(),
            old_input_bytes: Counter::default(),
            user: Mutex::default(),
            common_name: OnceLock::new(),
            pool,
            reserved_bytes: AtomicU64::new(0),
            gate: Gate::default(),
            protocol: OnceLock::new(),
            is_tls: AtomicBool::new(false),
            has_proved_secret: AtomicBool::new(false),
            stage: Stage::new(),
            task: OnceLock::new(),
            is_aborted: AtomicBool::new(false),
        })
    }

    /// The address for logs: that of an IPv4 client is not mapped to IPv6.
    pub fn address_text(&self) -> &str {
        let ip = self.address.ip().to_canonical();
        let port = self.address.port();
        self.address_text.get_or_init(|| SocketAddr::new(ip, port).to_string())
    }

    /// The client's address; for IPv6 its /64 network, because one machine may use all addresses
    /// of its network.
    pub fn network(&self) -> IpAddr {
        match self.address.ip() {
            IpAddr::V6(address) => IpAddr::from((address.to_bits() >> 64 << 64).to_be_bytes()),
            address @ IpAddr::V4(_) => address,
        }
    }

    /// Those with whom it shares memory.
    pub(crate) fn memory_owner(&self) -> quorate_memory::Owner {
        self.pool.owner_of(|| self.user())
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

    /// Whether it uses TLS.
    pub fn is_tls(&self) -> bool {
        self.is_tls.load(Relaxed)
    }

    /// Closes it at once. Dropping its task releases its permit.
    pub(crate) fn abort(&self) {
        self.is_aborted.store(true, Relaxed);
        self.task.get().into_iter().for_each(AbortHandle::abort);
    }

    /// Whether it was aborted. Its task may still run, and hold its memory.
    pub(crate) fn is_aborted(&self) -> bool {
        self.is_aborted.load(Relaxed)
    }

    /// Its estimated memory use, in bytes. Recent input approximates unreserved allocations.
    pub(crate) fn estimated_bytes(&self) -> u64 {
        BASE_BYTES + self.reserved_bytes.load(Relaxed) + self.recent_input_bytes()
    }

    fn recent_input_bytes(&self) -> u64 {
        self.received_bytes.get().saturating_sub(self.old_input_bytes.get()).min(MAX_INPUT_BYTES)
    }

    /// Halves the recent input.
    pub(crate) fn age_input(&self) {
        let recent_bytes = self.recent_input_bytes() / 2;
        self.old_input_bytes.set(self.received_bytes.get() - recent_bytes);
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
        pool: Arc<Pool<OpenConnection>>,
    ) -> Arc<OpenConnection> {
        let mut state = self.state();
        state.last_id += 1;
        let connection = OpenConnection::new(state.last_id, address, has_loopback_listener, pool);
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

    /// The approximate memory of the connections while they are idle, in bytes.
    pub fn idle_bytes(&self) -> u64 {
        (BASE_BYTES + SOCKET_BYTES) * self.count() as u64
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

/// Spawns a task that may outlive this task's connection, but has the same client.
pub fn spawn_for_client(task: impl Future<Output = ()> + Send + 'static) {
    match CONNECTION.try_with(Arc::clone) {
        Ok(open) => tokio::spawn(CONNECTION.scope(open, task)),
        Err(_) => tokio::spawn(task),
    };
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
        let read = Counted { stream: read, open: self.open.clone() };
        (read, Counted { stream: write, open: self.open })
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
        if let Poll::Ready(Err(error)) = &read {
            log_if_local(error);
        }
        read
    }
}

impl<S> Counted<S> {
    fn sent(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        match &written {
            Poll::Ready(Ok(count)) => self.open.sent_bytes.add_unshared(*count as u64),
            Poll::Ready(Err(error)) => log_if_local(error),
            Poll::Pending => {}
        }
        written
    }
}

/// Logs the first failure of a socket that neither the client nor the network has caused.
#[cold]
fn log_if_local(error: &io::Error) {
    use io::ErrorKind as Kind;
    static LOGGED: Once = Once::new();
    let is_remote = matches!(
        error.kind(),
        Kind::BrokenPipe
            | Kind::ConnectionAborted
            | Kind::ConnectionRefused
            | Kind::ConnectionReset
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
            | Kind::NotConnected
            | Kind::TimedOut
    );
    // Errors of TLS have no code.
    if error.raw_os_error().is_some() && !is_remote {
        LOGGED.call_once(|| {
            tracing::warn!(%error, "the system refused to send or receive on a connection");
        });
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
