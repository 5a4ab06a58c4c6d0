//! Tests with real processes that are too long for `cargo test`, or need root or Linux.
//!
//! `cargo xtask e2e` runs them with optimised programs. Without root, add `--skip root::`.

#[cfg(target_os = "linux")]
mod advice;
mod applications;
mod backup;
mod bulk;
#[cfg(target_os = "linux")]
mod clean_stop;
mod cluster;
mod ctl;
mod distant_member;
mod hangs;
#[cfg(target_os = "linux")]
mod history;
#[cfg(target_os = "linux")]
mod hostile;
mod large;
mod leases;
mod peer_connections;
mod replication;
mod root;
mod undo;
#[cfg(target_os = "linux")]
mod way_back;
