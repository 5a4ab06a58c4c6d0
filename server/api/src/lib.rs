//! The APIs that clients see: etcd's v2 and v3, v3 as JSON, and the monitoring endpoints.
//!
//! [`Router`] selects the API that serves a request. Each API converts requests for a
//! [`quorate_node::Node`] and its results back; they keep no state that other members need.
//!
//! Quorate's Inspect service and the pages of its console are in crates of their own, which the
//! server plugs in as a [`grpc::InspectHandler`] and as [`ConsolePages`]. Their requests are
//! admitted here, like all others.

#![deny(clippy::print_stderr, clippy::print_stdout)]

mod admin;
mod audit;
mod config;
mod console;
#[cfg(fuzzing)]
pub mod fuzz;
mod gateway;
pub mod grpc;
mod origin;
mod router;
mod v2;
pub mod version;
mod web;

pub use config::{AllowList, Config, Console, ConsolePages, Survivor};
pub use router::{Router, accept, join, learner};

/// Maximum number of roles, patterns or URLs in one list of a request. Every member processes them
/// under the state machine's lock.
const MAX_LIST_ITEMS: usize = 1_000;

/// Limits the name of a new user, because each login token keeps a copy of it on every member.
fn check_user_name(name: &str) -> Result<(), &'static str> {
    if name.len() > 512 { Err("a user name may have at most 512 bytes") } else { Ok(()) }
}
