//! Tests the server's settings, and how a member finds its cluster.

mod bootstrap;
mod config;
