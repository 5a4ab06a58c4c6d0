//! Tests with other software: clients, etcd itself, and systems that store their data in etcd.
//!
//! Each test declares what it needs, and fails if that is missing. `cargo xtask setup` installs it,
//! and `cargo xtask interop` runs the tests with optimised programs. Those whose software has fixed
//! ports need root, for a network of their own.

mod backup;
mod bootstrap;
mod clients;
mod commands;
mod console;
mod distributions;
mod etcd_client;
mod etcdctl;
mod examples;
mod fixtures;
mod http2;
mod languages;
mod migrate;
mod monitoring;
mod pods;
mod python;
mod recipes;
mod snapshot;
mod swap;
mod systems;
mod testkit;
mod tls;

use std::process::Command;
use std::time::Duration;

use quorate_testkit::os::use_own_network;
use quorate_testkit::{Member, Port, Process, server};

/// Runs a script with tests of its own, which must succeed. Prints and returns its output.
#[track_caller]
fn run_script(command: &mut Command) -> String {
    let text = Process::spawn(command)
        .wait_timeout(Duration::from_mins(20) + quorate_testkit::soak_time().unwrap_or_default())
        .success();
    println!("{text}");
    text
}

/// Moves to a network of its own. Returns a cluster whose first member has etcd's default port,
/// without starting it.
fn on_default_port(names: [&str; 3]) -> [Member; 3] {
    use_own_network();
    let mut members = Member::named(&server(), names);
    members[0].client = Port::fixed(2379);
    members
}
