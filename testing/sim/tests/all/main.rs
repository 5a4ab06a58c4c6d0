//! Tests the log, a single member and clusters in the simulator.

mod cluster;
mod log;
mod member;
mod seeds;
