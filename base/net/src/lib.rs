//! Connections: listening, TLS, HTTP/1.1 and HTTP/2, and limits while a request arrives.
//!
//! Independent of the APIs and of the member. [`accept()`] serves the connections of a
//! [`Listener`]; the [`Handler`] of their [`Port`] answers the requests. [`turns`] keeps long reads
//! from delaying other requests, and [`guard_memory`] closes connections when memory runs out.

mod accept;
pub mod body;
mod charge;
mod connection;
mod counters;
pub mod dns;
mod eviction;
pub mod fast_path;
mod http2;
pub mod limits;
mod listener;
mod memory;
mod open;
mod output;
mod pacer;
mod panics;
mod port;
mod protocol;
mod recent;
mod redact;
pub mod task;
mod threads;
pub mod timeouts;
pub mod tls;
pub mod turns;
mod unix;
mod unread;
mod url;
pub mod websocket;

pub use accept::accept;
pub use charge::MemoryCharge;
pub use connection::http1_builder;
pub use counters::{Counters, TlsResults};
pub use http2::{Continuous, WakesItself};
pub use listener::{ListenError, Listener};
pub use memory::{guard_memory, measure_spare_bytes};
pub use open::{
    CONNECTION, OpenConnection, OpenConnections, connection_id, note_user, spawn_for_client,
};
pub use pacer::PacedWaker;
pub use port::{CallResponse, Handler, Parsed, Port};
pub use recent::RecentErrors;
pub use redact::{redact, redact_arguments};
pub use threads::{ClientThreads, runtime};
pub use unread::Unread;
pub use url::{ListenUrl, Scheme, Url, UrlError};
