//! Tests with real processes, one module for each area.
//!
//! The modules below `etcd` also need Debian's etcd 3.4.23 in `PATH`, and `chromium` its Chromium.

mod backup;
mod chromium;
mod conformance;
mod ctl;
mod doctor;
mod etcd;
mod fleet;
mod large;
mod leases;
mod recovery;
mod replication;
mod security;
mod undo;
