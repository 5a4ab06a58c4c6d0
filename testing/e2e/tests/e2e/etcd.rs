//! Tests that need Debian's etcd.

mod migrate;
