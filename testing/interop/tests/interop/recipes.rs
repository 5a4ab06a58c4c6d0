//! Runs the recipes in `examples`, unedited, against three members on the demo's ports.
//!
//! Each test starts three processes, and kills every member in turn, the leader first. Then it
//! kills one process, and freezes another until its lease has expired. The rules are checked
//! against the store's history: no write of a former holder, no lost job, no missed change.

mod exclusion;
mod harness;
mod python;

use anyhow::Result;
use quorate_tools::needs::{ETCD, needs};

use exclusion::{check_election, check_lock};

#[test]
fn go_lock() -> Result<()> {
    check_lock("go/lock.go")
}

#[test]
fn go_election() -> Result<()> {
    check_election("go/election.go")
}

#[test]
fn node_lock() -> Result<()> {
    check_lock("node/lock.mjs")
}

#[test]
fn node_election() -> Result<()> {
    check_election("node/election.mjs")
}

#[test]
fn rust_lock() -> Result<()> {
    check_lock("rust/lock.rs")
}

#[test]
fn rust_election() -> Result<()> {
    check_election("rust/election.rs")
}

#[test]
fn shell_lock() -> Result<()> {
    needs([ETCD]);
    check_lock("shell/lock.sh")
}

#[test]
fn shell_election() -> Result<()> {
    needs([ETCD]);
    check_election("shell/election.sh")
}
