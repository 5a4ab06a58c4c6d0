//! Tests the server's settings, how a member finds its cluster, snapshots, the client library, and
//! the documented names.

mod bootstrap;
mod client;
mod config;
mod names;
mod snapshot;
