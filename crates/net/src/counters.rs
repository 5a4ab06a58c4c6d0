use std::sync::Arc;

use quorate_metrics::Counter;

use crate::OpenConnections;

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
    /// Requests that failed because their handler panicked.
    pub panics: Counter,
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
