//! Connections: listening, TLS, HTTP/1.1 and HTTP/2, and limits while a request arrives.
//!
//! Independent of the APIs and of the member. [`accept()`] serves the connections of a
//! [`Listener`]; the [`Handler`] of their [`Port`] answers the requests. [`turns`] keeps long reads
//! from delaying other requests, [`backpressure`] from filling their connection, and [`memory`]
//! from taking more than there is. If memory runs out nevertheless, [`guard_memory`] closes
//! connections.

mod accept;
pub mod backpressure;
pub mod body;
mod connection;
mod counters;
pub mod dns;
mod eviction;
pub mod fast_path;
mod gate;
mod guard;
mod http2;
pub mod limits;
mod listener;
pub mod memory;
mod open;
mod output;
mod pacer;
mod panics;
mod pool;
mod port;
mod protocol;
mod recent;
mod redact;
mod resolv_conf;
pub mod srv;
pub mod task;
mod threads;
pub mod timeouts;
pub mod tls;
pub mod turns;
mod unix;
mod url;
pub mod websocket;

pub use accept::accept;
pub use connection::http1_builder;
pub use counters::{Counters, TlsResults};
pub use guard::guard_memory;
pub use http2::{Continuous, WakesItself, parse_grpc_timeout};
pub use listener::{ListenError, Listener};
pub use open::{
    CONNECTION, OpenConnection, OpenConnections, connection_id, note_user, spawn_for_client,
};
pub use pacer::PacedWaker;
pub use port::{CallResponse, Handler, Parsed, Port};
pub use recent::RecentErrors;
pub use redact::{has_secret_url, redact, redact_arguments};
pub use resolv_conf::system_resolver;
pub use threads::{ClientThreads, runtime};
pub use url::{ListenUrl, Scheme, Url, UrlError};
