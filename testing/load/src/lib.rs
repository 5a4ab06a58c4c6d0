//! A load generator for both APIs that uses little CPU: requests are copied from templates,
//! responses are only scanned for their status, and one thread serves all connections.
//!
//! Handles connections, request rates and latencies, and checks that each request succeeded. Does
//! not interpret requests: a [`Template`] is bytes with placeholders. Uses no client library,
//! because its CPU time would be missing for the server on the same machine.
//!
//! LOAD-1: a [`Report`] counts each request exactly once, as done or failed; none is pending at its
//! end.
//!
//! LOAD-2: a response fails if its HTTP status is not 200 (201 in v2), its gRPC status is not 0, or
//! it is too short.

mod client;
mod connection;
pub mod cpu;
mod event;
mod generator;
mod histogram;
mod hpack;
mod http1;
mod http2;
mod template;
mod watch;
mod work;

pub use client::{Client, Response};
pub use generator::{Generator, Report, Spread};
pub use histogram::Histogram;
pub use http2::CallKind;
pub use template::{DIGITS, FILLER, TIME, Template};
pub use work::{Keys, Pace, Until, Work};
