//! The server side of HTTP/2 without I/O: bytes become events, and responses become bytes.
//!
//! Implements frames, header compression, flow control in both directions, and limits for clients.
//! Uses no sockets, clocks or tasks, and does not interpret requests. Start with [`Connection`].
//!
//! Source: RFC 9113 (HTTP/2), RFC 7541 (HPACK).

mod connection;
pub mod frame;
mod headers;
pub mod hpack;
mod output;
mod request;
mod stream;
mod windows;

pub use connection::{Connection, ConnectionLimits, Event, Fault};
pub use frame::Reason;
pub use output::Output;
pub use request::Request;

/// The first bytes that a client sends.
pub const PREFACE: &[u8; 24] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
