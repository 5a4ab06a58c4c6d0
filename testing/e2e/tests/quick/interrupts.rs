//! Signals to a restore or a rescue, and what clients and operators see meanwhile.

use std::os::unix::net::UnixStream;
use std::process::Command;

use quorate_testkit::{Member, Process, Signal, program, run, wait_until};

use crate::join::{form, wait_complete, wait_for_reason};

/// A cluster of three servers, and the confirmation of a restore from its snapshot on the first.
fn planned_restore() -> ([Member; 3], Command) {
    let servers = form::<3>(&[]);
    let snapshot = servers[0].path("snapshot").display().to_string();
    servers[0].ctl(&["snapshot", "save", &snapshot]).success();
    servers[0].put("later", "value");
    let mut restore = program("quorate");
    restore.args(["restore", "--from", &snapshot, "--data-dir"]).arg(servers[0].data_dir());
    let plan = run(&mut restore).success();
    let line = plan.lines().last().expect("a command").replace('\'', "");
    let mut confirmation = program("quorate");
    confirmation.args(line.split_whitespace().skip(1));
    (servers, confirmation)
}

/// Waits until the server is free for the next command.
fn wait_idle(server: &Member) {
    let socket = UnixStream::connect(server.data_dir().join("command.socket"));
    let read = std::io::Read::read(&mut socket.expect("a socket"), &mut [0]);
    assert_eq!(read.expect("the server's version"), 1);
}

/// A server that has taken the request changes nothing without its command (INTERRUPT-1).
#[test]
fn a_signal_before_the_servers_stop_cancels_a_restore() {
    let (mut servers, mut confirmation) = planned_restore();
    for signal in [Signal::TERM, Signal::KILL] {
        // The check of the plan waits for this server.
        servers[2].process().signal(Signal::STOP);
        let mut command = Process::spawn(&mut confirmation);
        command.wait_for_log("checking the plan");
        command.signal(signal);
        let text = command.wait().text;
        assert_eq!(text.contains("cancelled"), signal == Signal::TERM, "{text}");
        servers[2].process().signal(Signal::CONT);
        wait_idle(&servers[0]);
        assert!(servers.iter().all(|server| !server.data_dir().join("fenced").exists()));
        wait_complete(&mut servers);
    }
    assert_eq!(servers[0].get("later").as_deref(), Some("value"));
}

#[test]
fn a_signal_after_the_servers_stop_lets_the_restore_finish() {
    let (mut servers, mut confirmation) = planned_restore();
    let mut command = Process::spawn(&mut confirmation);
    command.wait_for_log("stopping q-0");
    command.signal(Signal::TERM);
    let text = command.wait().success();
    assert!(text.contains("writing the new member") && !text.contains("cancelled"), "{text}");
    wait_complete(&mut servers);
    wait_until("the restored key", || servers[2].get("key").is_some());
    assert_eq!(servers[2].get("later"), None);
}

#[test]
fn clients_are_told_to_wait_and_operators_how_to_finish_an_abandoned_restore() {
    let (mut servers, mut confirmation) = planned_restore();
    // The new member cannot be written here, so the restore fails with all servers stopped.
    let obstruction = servers[0].data_dir().join("rescue.new");
    std::fs::write(&obstruction, "").expect("a writable directory");
    assert!(run(&mut confirmation).failure().contains("stay stopped"));
    let line = "this server has stopped for a restore or rescue: wait, and try again\n";
    for server in &servers {
        wait_for_reason(server, "waiting for the cluster that replaces its own");
        assert_eq!(server.http("POST", "/v3/kv/range", &[], "{}").text(), line);
        assert_eq!(server.http("GET", "/v2/keys/key", &[], "").text(), line);
    }
    let get = servers[1].ctl(&["--command-timeout=2s", "get", "key"]).failure();
    assert!(!get.contains("quorate rescue"), "{get}");
    wait_until("the advice", || {
        let status = servers[1].ctl(&["--command-timeout=2s", "status"]).failure();
        assert!(!status.contains("--new-cluster"), "{status}");
        status.contains("repeat its command on q-0")
    });

    std::fs::remove_file(obstruction).expect("it exists");
    run(&mut confirmation).success();
    wait_complete(&mut servers);
}
