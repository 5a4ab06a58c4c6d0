//! What stops the server's process, and what must not.

use std::fs::File;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::pipe::fcntl_setpipe_size;
use rustix::process::{Pid, Signal, kill_process};

use crate::ports;

/// Long enough to be stored in the log, not in the index.
const VALUE: &str = "a value of which the index holds no more than its place in the log";

/// The response to an HTTP request, possibly incomplete if the server stops.
fn ask(port: u16, request: &str) -> String {
    let mut answer = Vec::new();
    if let Ok(mut stream) = TcpStream::connect(("127.0.0.1", port)) {
        let head = "Host: localhost\r\nConnection: close\r\nContent-Type: application/x-www-form-urlencoded";
        let (line, body) = request.split_once('\n').unwrap_or((request, ""));
        let len = body.len();
        let text = format!("{line} HTTP/1.1\r\n{head}\r\nContent-Length: {len}\r\n\r\n{body}");
        let _ = stream.write_all(text.as_bytes());
        let _ = stream.read_to_end(&mut answer);
    }
    String::from_utf8_lossy(&answer).into_owned()
}

fn start(directory: &std::path::Path, port: u16, out: Stdio, log: Stdio) -> Child {
    let client = format!("http://127.0.0.1:{port}");
    let peer = format!("http://127.0.0.1:{}", ports::free_port());
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command
        .args(["--data-dir".as_ref(), directory.as_os_str()])
        .args([
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ])
        .args(["--listen-peer-urls", &peer])
        .arg(format!("--client-threads={}", ports::CLIENT_THREADS))
        .stdout(out)
        .stderr(log);
    command.spawn().expect("the binary")
}

/// A truncated segment file simulates a disk with unreadable pages.
#[test]
fn a_page_that_cannot_be_read_ends_the_member_and_is_named() {
    const SIGBUS: i32 = 7;
    let directory = tempfile::tempdir().expect("a directory");
    let port = ports::free_port();
    let mut child = start(directory.path(), port, Stdio::null(), Stdio::piped());
    let mut log = BufReader::new(child.stderr.take().expect("piped"));
    let mut line = String::new();
    while !line.contains("ready to serve") {
        line.clear();
        assert!(log.read_line(&mut line).expect("text") > 0, "it starts");
    }
    let put = ask(port, &format!("PUT /v2/keys/a\nvalue={VALUE}"));
    assert!(put.contains(VALUE), "{put}");
    let segment = directory.path().join("0000000001.segment");
    let segment = std::fs::OpenOptions::new()
        .write(true)
        .open(segment)
        .expect("a segment");
    // The member may extend the file again with zeros. Reads then return an error.
    while child.try_wait().expect("a child").is_none() {
        segment.set_len(0).expect("cut");
        let got = ask(port, "GET /v2/keys/a");
        assert!(!got.contains(VALUE), "{got}");
    }
    assert_eq!(child.wait().expect("a child").signal(), Some(SIGBUS));
    let mut rest = String::new();
    log.read_to_string(&mut rest).expect("text");
    assert!(
        rest.contains("SIGBUS") && rest.contains("of segment 1; this member must stop"),
        "{rest}"
    );
}

#[test]
fn an_output_that_takes_nothing_neither_blocks_nor_ends_the_server() {
    let (unread, mut full) = std::io::pipe().expect("a pipe");
    let room = fcntl_setpipe_size(&full, 4096).expect("a small one");
    full.write_all(&vec![b'\n'; room]).expect("room");
    let (closed, broken) = std::io::pipe().expect("a pipe");
    drop(closed);
    let device = File::create("/dev/full").expect("a device");
    let broken = || broken.try_clone().expect("a copy").into();
    let device = || device.try_clone().expect("a copy").into();
    let full = || full.try_clone().expect("a copy").into();
    for (out, log) in [(full(), full()), (broken(), broken()), (device(), device())] {
        let (out, log): (Stdio, Stdio) = (out, log);
        let directory = tempfile::tempdir().expect("a directory");
        let port = ports::free_port();
        let mut child = start(directory.path(), port, out, log);
        while !ask(port, "GET /health").contains("true") {
            assert_eq!(child.try_wait().expect("a child"), None, "it keeps running");
        }
        kill_process(Pid::from_child(&child), Signal::TERM).expect("it runs");
        assert!(child.wait().expect("a child").success());
    }
    drop(unread);
}

/// As the releases left them, without the zeros at the segment's end.
#[test]
fn data_directories_of_every_release_open() {
    const SEGMENT_BYTES: u64 = 64 << 20;
    let released = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/released");
    for release in released.read_dir().expect("directories") {
        let release = release.expect("a directory").path();
        let directory = tempfile::tempdir().expect("a directory");
        for file in release.read_dir().expect("files") {
            let file = file.expect("a file");
            std::fs::copy(file.path(), directory.path().join(file.file_name())).expect("a copy");
        }
        let segment = directory.path().join("0000000001.segment");
        let segment = File::options().write(true).open(segment);
        segment
            .expect("a segment")
            .set_len(SEGMENT_BYTES)
            .expect("room");
        let port = ports::free_port();
        let mut child = start(directory.path(), port, Stdio::null(), Stdio::inherit());
        while !ask(port, "GET /health").contains("true") {
            assert_eq!(child.try_wait().expect("a child"), None, "still running");
        }
        let keys = ask(port, "GET /v2/keys/?recursive=true&sorted=true");
        let wanted = std::fs::read_to_string(release.join("keys.json")).expect("its keys");
        assert!(keys.contains(&wanted), "{release:?}: {keys}");
        child.kill().expect("it runs");
        child.wait().expect("a child");
    }
}

#[test]
fn what_is_printed_may_have_no_reader() {
    let run = |out: Stdio, arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
        let command = command.args(arguments).stdout(out);
        command.output().expect("the binary")
    };
    for arguments in [&["--help"][..], &["--version"], &["util", "--help"]] {
        let (closed, broken) = std::io::pipe().expect("a pipe");
        drop(closed);
        let head = run(broken.into(), arguments);
        assert!(head.status.success() && head.stderr.is_empty(), "{head:?}");
        let full = run(
            File::create("/dev/full").expect("a device").into(),
            arguments,
        );
        assert_eq!(full.status.code(), Some(1), "{full:?}");
        let told = String::from_utf8(full.stderr).expect("text");
        assert!(
            told.starts_with("quorate: standard output: No space"),
            "{told}"
        );
    }
}

#[test]
fn an_error_at_the_start_is_said_once_and_secrets_never() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!("http://{}", taken.local_addr().expect("bound"));
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    let command = command
        .arg(format!("--listen-client-urls={url}"))
        .arg(format!("--advertise-client-urls={url}"))
        .current_dir(&directory)
        .env("ETCD_ROOT_PASSWORD", "secret");
    let output = command.output().expect("the binary");
    assert_eq!(output.status.code(), Some(1));
    assert!(output.stdout.is_empty(), "{output:?}");
    let log = String::from_utf8(output.stderr).expect("text");
    assert_eq!(log.matches("cannot listen on").count(), 1, "{log}");
    assert!(
        log.contains("ETCD_ROOT_PASSWORD") && !log.contains("secret"),
        "{log}"
    );
}

/// The exit code of `quorate util`, and its error output.
fn util(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("the binary");
    let text = String::from_utf8(output.stderr).expect("text");
    (output.status.code(), text)
}

#[test]
fn util_refuses_what_is_no_data_directory() {
    let parent = tempfile::tempdir().expect("a directory");
    for (made, wanted) in [
        ("photos/june", "is not a Quorate data directory"),
        (
            "etcd/member/snap",
            "is etcd's data directory, not Quorate's",
        ),
        ("killed/importing", "did not finish: run it again"),
    ] {
        std::fs::create_dir_all(parent.path().join(made)).expect("made");
        let data_dir = parent.path().join(made.split('/').next().expect("a name"));
        for verb in ["verify", "export"] {
            let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
            let command = command.args(["util", verb]).arg(&data_dir);
            if verb == "export" {
                command.arg(parent.path().join("exported"));
            }
            let (code, text) = util(command);
            assert_eq!(code, Some(1), "{verb} {made}: {text}");
            assert!(text.contains(wanted), "{verb} {made}: {text}");
            assert!(text.contains(&*data_dir.to_string_lossy()), "{text}");
        }
    }
}

#[test]
fn the_demo_survives_a_dead_leader_and_leaves_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    command.arg("demo").env("TMPDIR", directory.path());
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut demo = command.spawn().expect("the binary");
    let mut keys = demo.stdin.take().expect("piped");
    let mut lines = BufReader::new(demo.stdout.take().expect("piped")).lines();
    // Waits for a status with this number of leaders, followers and dead members.
    let mut wait_for = |wanted: [usize; 3]| {
        let roles = ["leads", "follows", "is down"];
        let count = |line: &str| roles.map(|role| line.matches(role).count());
        let found = lines.find(|line| count(line.as_ref().expect("text")) == wanted);
        assert!(found.is_some(), "the demo ended before {wanted:?}");
    };
    wait_for([1, 2, 0]);
    keys.write_all(b"k").expect("it reads");
    wait_for([1, 1, 1]);
    keys.write_all(b"r").expect("it reads");
    wait_for([1, 2, 0]);
    keys.write_all(b"q").expect("it reads");
    assert!(demo.wait().expect("a child").success());
    let mut left = directory.path().read_dir().expect("a directory");
    assert!(left.next().is_none(), "the data is deleted");
}
