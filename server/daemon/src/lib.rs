//! The server program: reads the flags, finds the cluster of a new member, and runs a node and its
//! APIs.

#![deny(clippy::print_stderr, clippy::print_stdout)]

pub mod bootstrap;
pub mod config;
pub mod etcdutl;
mod join;
pub mod layout;
mod local_request;
pub mod logging;
pub mod memory;
pub mod restore;
pub mod root_password;
pub mod serve;
pub mod shutdown;
pub mod systemd;
mod traces;
pub mod util;
