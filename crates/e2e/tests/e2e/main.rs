//! Tests with real processes, one module for each area.
//!
//! The modules below `etcd` also need Debian's etcd 3.4.23 in `PATH`.

mod large;
mod recovery;
