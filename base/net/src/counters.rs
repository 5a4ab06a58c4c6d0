use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorate_metrics::Counter;

use crate::eviction::Guard;
use crate::{OpenConnection, OpenConnections, RecentErrors};

/// Maximum total size of all incomplete bodies, in bytes.
pub(crate) const MAX_ARRIVING_BYTES: u64 = 256 << 20;
/// Total number of unread bytes at which each HTTP/2 connection is limited to one response at a
/// time, and stalled connections are closed.
pub(crate) const MAX_UNREAD_BYTES: u64 = 256 << 20;

/// Counters of connections and of the bytes that they buffer.
#[derive(Debug, Default)]
pub struct Counters {
    /// Open connections of clients.
    pub connections: Arc<OpenConnections>,
    /// Open connections of the peer ports, before their hello.
    pub(crate) peer_connections: Arc<OpenConnections>,
    /// Open connections of the metrics ports.
    pub(crate) metrics_connections: Arc<OpenConnections>,
    /// Maximum number of open client connections.
    pub connections_bound: Counter,
    /// Client connections that were closed to make room for new ones, or to free memory.
    pub connections_evicted: Counter,
    evictions: Mutex<Evictions>,
    /// The arguments of [`crate::guard_memory`].
    pub(crate) guard: OnceLock<(Mutex<Guard>, fn())>,
    /// TLS handshakes in progress.
    pub handshakes: Arc<Counter>,
    /// Results of TLS handshakes.
    pub tls: TlsResults,
    /// Bytes of incomplete requests.
    pub arriving_bytes: Counter,
    /// Requests refused because too many bytes were arriving.
    pub requests_refused: Counter,
    /// Bytes of responses that clients have not read yet; over HTTP/1.1 only long ones.
    pub buffered_response_bytes: Counter,
    /// Requests that failed because their handler panicked.
    pub panics: Counter,
    /// Lower limits on arriving and on unread bytes.
    limits: OnceLock<BufferLimits>,
    /// Bytes that each of these two buffers, and the write queue, may borrow from the memory that
    /// was last measured as free.
    pub spare_bytes: Counter,
}

#[derive(Debug, Default)]
struct Evictions {
    /// When a connection was last evicted.
    last_at: Option<Instant>,
    /// The limits that were named in a recent warning.
    warnings: RecentErrors<&'static str>,
}

#[derive(Debug)]
struct BufferLimits {
    arriving_bytes: u64,
    unread_bytes: u64,
}

impl Counters {
    /// Lowers the limits on the bytes of incomplete requests and of unread responses, once.
    pub fn limit_buffers(&self, arriving_bytes: u64, unread_bytes: u64) {
        self.limits.get_or_init(|| BufferLimits { arriving_bytes, unread_bytes });
    }

    /// The open connections of all ports, oldest first on each.
    pub(crate) fn all_connections(&self) -> Vec<Arc<OpenConnection>> {
        let ports = [&self.peer_connections, &self.metrics_connections, &self.connections];
        ports.into_iter().flat_map(|port| port.all()).collect()
    }

    /// Closes a connection because the process has reached its `limit`, and reports that.
    pub(crate) fn evict(&self, open: &OpenConnection, limit: &'static str) {
        self.connections_evicted.increment();
        open.abort();
        let mut evictions = self.evictions.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        evictions.last_at = Some(now);
        if evictions.warnings.is_new(limit, Duration::from_mins(1), now) {
            tracing::warn!(
                remote_addr = open.address_text(),
                "closing client connections to stay within the {limit} limit. Find the source with \
                 `quoratectl clients`, or raise that limit"
            );
        }
    }

    /// The time since `connections_evicted` last grew.
    pub fn eviction_age(&self) -> Option<Duration> {
        let evictions = self.evictions.lock().unwrap_or_else(PoisonError::into_inner);
        evictions.last_at.map(|time| time.elapsed())
    }

    /// The limit on `arriving_bytes`.
    pub fn max_arriving_bytes(&self) -> u64 {
        self.limit(|limits| limits.arriving_bytes).min(MAX_ARRIVING_BYTES)
    }

    /// The limit on `buffered_response_bytes`.
    pub fn max_unread_bytes(&self) -> u64 {
        self.limit(|limits| limits.unread_bytes).min(MAX_UNREAD_BYTES)
    }

    fn limit(&self, select: impl Fn(&BufferLimits) -> u64) -> u64 {
        self.limits.get().map_or(u64::MAX, select).saturating_add(self.spare_bytes.get())
    }
}

/// TLS connections by the result of their handshakes.
#[derive(Debug, Default)]
pub struct TlsResults {
    /// The connection was served.
    pub done: Counter,
    /// The certificate was not accepted, or there was no common version.
    pub failed: Counter,
    /// The handshake took too long.
    pub late: Counter,
    /// The connection ended before its first byte.
    pub gone: Counter,
    /// The client sent cleartext to a TLS port.
    pub cleartext: Counter,
    /// The client sent TLS to a cleartext port.
    pub unexpected: Counter,
}
