//! Tests the server's settings, how a member finds its cluster, snapshots, and the client library.

mod bootstrap;
mod client;
mod config;
mod snapshot;
