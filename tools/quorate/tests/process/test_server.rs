//! `quorate test-server`, and port 0 of a regular server.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader, PipeReader, Read as _};
use std::path::Path;
use std::process::Command;
use std::thread;

use quorate_testkit::{Process, Signal, base64, http, run, scratch, wait_for, wait_until};
use serde_json::{Value, json};

use crate::{PROGRAM, quorate};

/// Returns the command for a server that creates its directory in `temporary`.
fn test_server(temporary: &Path) -> Command {
    let mut command = quorate();
    command.arg("test-server").env("TMPDIR", temporary);
    command
}

/// Returns a shell that runs `script`, in which `$0` is the program.
fn shell(script: &str, temporary: &Path) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script, PROGRAM]).env("TMPDIR", temporary);
    command
}

/// Starts a command, and returns it with its standard output.
fn spawn(mut command: Command) -> (Process, PipeReader) {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    (Process::spawn_with(&mut command, |command| command.stdout(writer)), reader)
}

/// Waits for the first line of the output, which must be the URL, and returns its port.
fn wait_for_port(process: &Process) -> u16 {
    let line = wait_for("the URL", || Some(process.log().split_once('\n')?.0.to_owned()));
    parse_port(&line)
}

fn parse_port(url: &str) -> u16 {
    let port = url.strip_prefix("http://127.0.0.1:").and_then(|port| port.parse().ok());
    port.unwrap_or_else(|| panic!("not a URL: {url:?}"))
}

fn call(port: u16, path: &str, request: &Value) -> Value {
    http::call(port, &[], path, request).expect("a response")
}

/// Writes a key, and returns the new revision.
fn put(port: u16) -> Value {
    call(port, "kv/put", &json!({"key": base64("key")}))["header"]["revision"].clone()
}

fn count_entries(directory: &Path) -> usize {
    directory.read_dir().expect("a directory").count()
}

/// Waits until every process has closed the pipe, and returns the rest of its text.
fn read_to_end(mut pipe: PipeReader) -> String {
    let reader = thread::spawn(move || {
        let mut text = String::new();
        pipe.read_to_string(&mut text).expect("text");
        text
    });
    wait_until("the end of the server", || reader.is_finished());
    reader.join().expect("no panic")
}

fn assert_advertises(port: u16) {
    let url = format!("http://127.0.0.1:{port}");
    let list = call(port, "cluster/member/list", &json!({}));
    assert_eq!(list["members"][0]["clientURLs"], json!([url]));
    assert_eq!(http::read(port, "/v2/machines").expect("a response"), url);
}

/// Each accepts writes as soon as it has printed its URL (TESTSERVER-2).
#[test]
fn twenty_five_servers_run_at_once_with_separate_data() {
    let temporary = scratch();
    let start = |_| Process::spawn(&mut test_server(temporary.path()));
    let mut servers: Vec<_> = (0..25).map(start).collect();
    let mut ports = BTreeSet::new();
    for server in &servers {
        let port = wait_for_port(server);
        assert_eq!(put(port), "2");
        assert_advertises(port);
        ports.insert(port);
    }
    assert_eq!(ports.len(), 25);
    assert_eq!(count_entries(temporary.path()), 25);
    servers.iter().for_each(|server| server.signal(Signal::TERM));
    for server in &mut servers {
        assert_eq!(server.wait().success().lines().count(), 1);
    }
    assert_eq!(count_entries(temporary.path()), 0);
}

/// Test runners and terminals send different signals (TESTSERVER-3).
#[test]
fn a_signal_stops_the_server_and_removes_its_directory() {
    let temporary = scratch();
    for signal in [Signal::TERM, Signal::INT, Signal::HUP] {
        let mut server = Process::spawn(&mut test_server(temporary.path()));
        wait_until("the directory", || count_entries(temporary.path()) == 1);
        server.signal(signal);
        server.wait().success();
        assert_eq!(count_entries(temporary.path()), 0, "{signal:?}");
    }
}

/// A killed parent cannot run its own cleanup (TESTSERVER-3).
#[test]
fn the_server_ends_when_its_parent_is_killed() {
    let temporary = scratch();
    let (mut parent, output) = spawn(shell(r#""$0" test-server & wait"#, temporary.path()));
    let mut url = String::new();
    BufReader::new(&output).read_line(&mut url).expect("a line");
    assert_eq!(put(parse_port(url.trim_end())), "2");
    parent.kill();
    assert_eq!(read_to_end(output), "");
    assert_eq!(count_entries(temporary.path()), 0);
}

#[test]
fn the_server_outlives_the_thread_that_started_it() {
    let temporary = scratch();
    let mut command = test_server(temporary.path());
    let starter = thread::spawn(move || {
        let server = Process::spawn(&mut command);
        let port = wait_for_port(&server);
        (server, port)
    });
    let (mut server, port) = starter.join().expect("no panic");
    // The expiry shows that the server has run long enough to check its parent several times.
    let lease = call(port, "lease/grant", &json!({"TTL": 1}))["ID"].clone();
    wait_until("the lease's expiry", || {
        call(port, "lease/timetolive", &json!({"ID": lease}))["TTL"] == "-1"
    });
    assert!(server.is_running());
}

/// Nothing would ever stop such a server (TESTSERVER-3).
#[cfg(target_os = "linux")]
#[test]
fn the_server_does_not_start_if_its_parent_has_already_exited() {
    let temporary = scratch();
    // The inner shell has a session of its own, and its child waits until it is gone.
    let orphan = r#"(while kill -0 $$ 2>/dev/null; do sleep 0.01; done; exec "$0" test-server) &"#;
    let script = format!(r#"setsid sh -c '{orphan}' "$0" 2>&1"#);
    let (mut parent, output) = spawn(shell(&script, temporary.path()));
    parent.wait().success();
    let text = read_to_end(output);
    assert!(text.contains("has already exited"), "{text}");
    assert_eq!(count_entries(temporary.path()), 0);
}

/// A closed pipe means that the parent has gone (TESTSERVER-3).
#[test]
fn the_server_ends_if_nobody_can_read_its_url() {
    let temporary = scratch();
    // A Unix socket, because another test's child could briefly keep the other end of a pipe open.
    let (socket, _peer) = std::os::unix::net::UnixStream::pair().expect("sockets");
    socket.shutdown(std::net::Shutdown::Write).expect("a socket");
    let closed = std::os::fd::OwnedFd::from(socket);
    let mut command = test_server(temporary.path());
    let output = Process::spawn_with(&mut command, |command| command.stdout(closed)).wait();
    output.assert_refusal("cannot print the test server's URL");
    assert_eq!(count_entries(temporary.path()), 0);
}

/// The shell may have the settings of a real member (TESTSERVER-1).
#[test]
fn flags_apply_but_variables_do_not() {
    let temporary = scratch();
    let real = scratch();
    let mut command = test_server(temporary.path());
    command.arg("--max-txn-ops=1").current_dir(real.path());
    for name in ["DATA_DIR", "WAL_DIR", "BACKUP_TO", "CONFIG_FILE", "AUDIT_LOG", "LOG_OUTPUTS"] {
        command.env(format!("ETCD_{name}"), real.path().join(name));
        command.env(format!("QUORATE_DEFAULT_{name}"), real.path().join(name));
    }
    command.env("ETCD_MAX_TXN_OPS", "100").env("ETCD_ELECTION_TIMEOUT", "invalid");
    let mut server = Process::spawn(&mut command);
    let port = wait_for_port(&server);
    assert_eq!(put(port), "2");
    let read = json!({"request_range": {"key": base64("key")}});
    let refusal = http::call(port, &[], "kv/txn", &json!({"success": [read, read]}));
    assert!(refusal.expect_err("a refusal").contains("too many operations"));
    server.signal(Signal::TERM);
    server.wait().success();
    assert_eq!(count_entries(real.path()), 0);
}

/// The server deletes its data directory when it stops (TESTSERVER-1).
#[test]
fn flags_that_name_real_data_or_a_cluster_are_refused() {
    let temporary = scratch();
    for flag in ["data-dir", "wal-dir", "config-file", "backup-to", "restore-from", "join"] {
        let mut command = test_server(temporary.path());
        let text = run(command.arg(format!("--{flag}=real")).current_dir(&temporary)).failure();
        assert!(text.contains(&format!("does not take --{flag}")), "{text}");
    }
    assert_eq!(count_entries(temporary.path()), 0);
}

#[test]
fn a_failed_start_leaves_no_directory() {
    let temporary = scratch();
    let output = run(test_server(temporary.path()).arg("--root-password-file=/no/such/file"));
    output.assert_refusal("/no/such/file");
    assert_eq!(count_entries(temporary.path()), 0);
    run(&mut test_server(&temporary.path().join("missing"))).assert_refusal("set TMPDIR");
}

#[test]
fn a_regular_server_advertises_and_logs_the_port_that_replaces_port_0() {
    let directory = scratch();
    let mut command = quorate();
    for flag in ["listen-client-urls", "advertise-client-urls", "listen-peer-urls"] {
        command.arg(format!("--{flag}=http://127.0.0.1:0"));
    }
    let server = Process::spawn(command.arg("--unsafe-no-fsync").current_dir(&directory));
    let url = wait_for("the console's URL", || {
        Some(server.log().split_once("/ui/")?.0.rsplit_once('"')?.1.to_owned())
    });
    assert_advertises(parse_port(&url));
}
