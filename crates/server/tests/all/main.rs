//! Tests the server's settings, and its APIs with members in this process.

mod bootstrap;
mod config;
mod load;
mod metrics;
mod plain;
mod ports;
mod process;
mod traces;
mod v2_golden;
mod v3;
