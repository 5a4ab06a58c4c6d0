use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use quorate_metrics::Counter;

use crate::eviction::Guard;
use crate::pool::Pool;
use crate::{OpenConnection, OpenConnections, RecentErrors};

/// Counters of connections and the memory of their requests.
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
    /// When the guard last closed a connection.
    pub(crate) guard_closed_at: Mutex<Option<Instant>>,
    /// TLS handshakes in progress.
    pub handshakes: Arc<Counter>,
    /// Results of TLS handshakes.
    pub tls: TlsResults,
    /// The memory that requests reserve.
    pub memory: Arc<Pool<OpenConnection>>,
    /// Requests that failed because their handler panicked.
    pub panics: Counter,
}

#[derive(Debug, Default)]
struct Evictions {
    /// When a connection was last evicted.
    last_at: Option<Instant>,
    /// The limits that were named in a recent warning.
    warnings: RecentErrors<&'static str>,
}

impl Counters {
    /// Whether [`crate::guard_memory`] limits this process. A member inside another program, such
    /// as a test, does not own the memory of its process.
    pub fn has_guard(&self) -> bool {
        self.guard.get().is_some()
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

    /// Lets the pool close connections from now on.
    pub(crate) fn evict_for_pool(self: &Arc<Self>) {
        let counters = Arc::downgrade(self);
        let disconnect = move |open: &OpenConnection| {
            if !open.is_aborted()
                && let Some(counters) = counters.upgrade()
            {
                counters.evict(open, "memory");
            }
        };
        self.memory.disconnect.get_or_init(|| Box::new(disconnect));
    }

    /// The time since `connections_evicted` last grew.
    pub fn eviction_age(&self) -> Option<Duration> {
        let evictions = self.evictions.lock().unwrap_or_else(PoisonError::into_inner);
        evictions.last_at.map(|time| time.elapsed())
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
