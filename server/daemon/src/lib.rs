//! The server process: reads the flags, finds the cluster of a new member, and runs a node and its
//! APIs until a signal stops them.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod bootstrap;
mod command_socket;
pub mod config;
pub mod convert;
pub mod exposure;
mod join;
pub mod layout;
pub mod logging;
pub mod memory;
pub mod rescue;
pub mod restore;
pub mod root_password;
pub mod secrets;
pub mod serve;
pub mod shutdown;
pub mod systemd;
mod traces;
