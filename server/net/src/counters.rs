use std::sync::{Arc, OnceLock};

use quorate_metrics::Counter;

use crate::OpenConnections;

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
    /// Maximum number of open client connections.
    pub connections_bound: Counter,
    /// Client connections that were closed to make room for new ones.
    pub connections_evicted: Counter,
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
    /// The parts of `arriving_bytes` and `buffered_response_bytes` that are charged to tenants.
    /// They do not count against the limits below, which are thus reserved for the operator.
    pub(crate) charged_arriving_bytes: Counter,
    pub(crate) charged_response_bytes: Counter,
    /// Requests that failed because their handler panicked.
    pub panics: Counter,
    /// Lower limits on arriving and on unread bytes.
    limits: OnceLock<(u64, u64)>,
    /// A limit on the connections of clients, beside that on open files.
    pub(crate) max_connections: OnceLock<usize>,
}

impl Counters {
    /// Lowers the limits on the bytes of incomplete requests and of unread responses, once.
    pub fn limit_buffers(&self, arriving_bytes: u64, unread_bytes: u64) {
        let limits = (arriving_bytes.min(MAX_ARRIVING_BYTES), unread_bytes.min(MAX_UNREAD_BYTES));
        self.limits.get_or_init(|| limits);
    }

    /// Limits the connections of client ports that are created later, once.
    pub fn limit_connections(&self, count: usize) {
        self.max_connections.get_or_init(|| count);
    }

    /// The limit on `arriving_bytes`.
    pub fn max_arriving_bytes(&self) -> u64 {
        self.limits.get().map_or(MAX_ARRIVING_BYTES, |limits| limits.0)
    }

    /// The limit on `buffered_response_bytes`.
    pub fn max_unread_bytes(&self) -> u64 {
        self.limits.get().map_or(MAX_UNREAD_BYTES, |limits| limits.1)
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
