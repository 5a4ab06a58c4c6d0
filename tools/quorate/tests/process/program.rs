//! What stops the server's process, and what must not.

use std::fs::File;
use std::io::{ErrorKind, PipeWriter, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::Command;

use quorate_testkit::{Member, Output, Process, Signal, http, run, wait_until};
use rustix::io::ioctl_fionbio;

use crate::{new_member, quorate};

/// Long enough to be stored in the log, not in the index.
const VALUE: &str = "a value of which the index holds no more than its place in the log";

/// Simulates a disk with unreadable pages.
fn truncate_segment(member: &Member) {
    let segment = member.data_dir().join("0000000001.segment");
    let segment = File::options().write(true).open(segment);
    segment.expect("a segment").set_len(0).expect("cut");
}

#[test]
fn a_read_of_an_unreadable_value_names_its_key_file_and_offset() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    member.put("/a", VALUE);
    truncate_segment(&member);
    let error = member.v2("GET", "keys/a", "").text();
    for part in ["key /a", "segment 0000000001, offset "] {
        assert!(error.contains(part), "{error}");
    }
    assert!(member.process().is_running());
}

#[test]
fn a_page_that_is_lost_right_after_its_use_stops_the_member_with_an_error() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    // A read returns an error instead if it comes late, or the member has extended the file again.
    for number in 0_u64.. {
        let path = format!("/v2/keys/{number}");
        let form = format!("value={VALUE}");
        // Its response has the value, so the page is used.
        let put = member.v2("PUT", &format!("keys/{number}"), &form).text();
        assert!(put.contains(VALUE), "{put}");
        truncate_segment(&member);
        let Ok(response) = http::open(member.client.number, "GET", &path, &[], b"") else {
            break;
        };
        assert!(!response.text().contains(VALUE));
    }
    wait_until("the end of the member", || !member.process().is_running());
    let status = member.process().status().expect("it has ended");
    assert_eq!(status.signal(), Some(Signal::BUS.as_raw()));
    let log = member.log();
    assert!(log.contains("SIGBUS") && log.contains("of segment 1; this member must stop"), "{log}");
}

/// Asserts that a server serves and stops cleanly if both of its outputs go to `output`.
fn check_serves_with(output: impl AsFd) {
    let member = new_member();
    let copy = || output.as_fd().try_clone_to_owned().expect("a descriptor");
    let mut process = Process::spawn_with(&mut member.command(&[]), |command| {
        command.stdout(copy()).stderr(copy())
    });
    wait_until("a healthy member", || {
        assert!(process.is_running(), "it keeps running");
        let health = http::open(member.client.number, "GET", "/health", &[], b"");
        health.is_ok_and(|response| response.text().contains("true"))
    });
    process.signal(Signal::TERM);
    process.wait().success();
}

/// SHUTDOWN-1
#[test]
fn a_signal_ends_a_server_whose_start_hangs() {
    let mut member = new_member();
    let fifo = member.path("password");
    run(Command::new("mkfifo").arg(&fifo)).success();
    member.start(&[&format!("--root-password-file={}", fifo.display())]);
    // This returns once the server has opened the FIFO. Its read then blocks.
    let _writer = File::options().write(true).open(&fifo).expect("a FIFO");
    let log = member.stop().success();
    assert!(log.contains("received SIGTERM while starting"), "{log}");
}

#[test]
fn a_server_survives_sighup() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    member.signal(Signal::HUP);
    member.process().wait_for_log("received SIGHUP");
    member.put("key", "value");
}

fn broken_pipe() -> PipeWriter {
    std::io::pipe().expect("a pipe").1
}

#[test]
fn a_full_pipe_does_not_block_the_server() {
    let (_reader, mut writer) = std::io::pipe().expect("a pipe");
    ioctl_fionbio(&writer, true).expect("a pipe that does not block");
    let error = std::iter::repeat_with(|| writer.write(b"\n")).find_map(Result::err);
    assert_eq!(error.map(|error| error.kind()), Some(ErrorKind::WouldBlock));
    ioctl_fionbio(&writer, false).expect("a pipe that blocks");
    check_serves_with(writer);
}

#[test]
fn a_broken_pipe_does_not_end_the_server() {
    check_serves_with(broken_pipe());
}

#[cfg(target_os = "linux")]
#[test]
fn an_output_without_space_does_not_end_the_server() {
    check_serves_with(File::create("/dev/full").expect("a device"));
}

/// Runs each command that only prints, with `stdout` as its standard output.
fn print_to(stdout: impl AsFd) -> [Output; 3] {
    [&["--help"][..], &["--version"], &["util", "--help"]].map(|arguments| {
        let stdout = stdout.as_fd().try_clone_to_owned().expect("a descriptor");
        Process::spawn_with(quorate().args(arguments), |command| command.stdout(stdout)).wait()
    })
}

#[test]
fn printing_to_a_closed_pipe_succeeds() {
    for output in print_to(broken_pipe()) {
        assert_eq!(output.success(), "");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn printing_fails_if_the_output_has_no_space() {
    for Output { code, text, .. } in print_to(File::create("/dev/full").expect("a device")) {
        assert_eq!(code, Some(1), "{text}");
        let start = "quorate: standard output: No space";
        assert!(text.starts_with(start), "{text}");
    }
}

/// Runs a command that must fail with code 1 and without standard output. Returns its errors.
fn errors_of(command: &mut Command) -> String {
    let stdout = tempfile::NamedTempFile::new().expect("a file");
    let file = stdout.reopen().expect("a descriptor");
    let output = Process::spawn_with(command, |command| command.stdout(file)).wait();
    assert_eq!(output.code, Some(1), "{command:?}: {}", output.text);
    assert_eq!(std::fs::read_to_string(stdout).expect("text"), "");
    output.text
}

#[test]
fn a_startup_error_is_printed_once_and_without_secrets() {
    let member = new_member();
    let _taken = std::net::TcpListener::bind(("127.0.0.1", member.client.number)).expect("a port");
    let log = errors_of(member.command(&[]).env("ETCD_ROOT_PASSWORD", "secret"));
    assert_eq!(log.matches("cannot listen on").count(), 1, "{log}");
    assert!(log.contains("ETCD_ROOT_PASSWORD") && !log.contains("secret"), "{log}");
}

#[test]
fn util_refuses_a_path_that_is_not_a_data_directory() {
    let parent = tempfile::tempdir().expect("a directory");
    for (made, expected) in [
        ("photos/june", "is not a Quorate data directory"),
        ("etcd/member/snap", "is an etcd data directory, not a Quorate one"),
        ("killed/importing", "did not finish: run it again"),
    ] {
        std::fs::create_dir_all(parent.path().join(made)).expect("made");
        let data_dir = parent.path().join(made.split('/').next().expect("a name"));
        for verb in ["verify", "export"] {
            let mut command = quorate();
            command.args(["util", verb]).arg(&data_dir);
            if verb == "export" {
                command.arg(parent.path().join("exported"));
            }
            let text = errors_of(&mut command);
            assert!(text.contains(expected), "{verb} {made}: {text}");
            assert!(text.contains(&*data_dir.to_string_lossy()), "{text}");
        }
    }
}

#[test]
fn the_demo_survives_a_killed_leader_and_cleans_up() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut demo = Process::spawn(quorate().arg("demo").env("TMPDIR", directory.path()));
    let mut lines_read = 0;
    // The numbers of leaders, followers and dead members to wait for, and the key to press then.
    let (all, two, one) = ([1, 2, 0], [1, 1, 1], [0, 1, 2]);
    let steps = [(all, "k"), (two, "r"), (all, "k"), (two, "k"), (one, "r"), (all, "q")];
    for (expected, key) in steps {
        let roles = [": leader", ": follower", ": down"];
        let has_status = |line: &str| roles.map(|role| line.matches(role).count()) == expected;
        wait_until(&format!("the status {expected:?}"), || {
            assert!(demo.is_running(), "the demo ended before {expected:?}");
            let position = demo.log().lines().skip(lines_read).position(has_status);
            lines_read += position.map_or(0, |position| position + 1);
            position.is_some()
        });
        let pauses = |demo: &Process| demo.log().matches("writes paused for ").count();
        let pauses_before = pauses(&demo);
        demo.write(key);
        if (expected, key) == (all, "k") {
            wait_until("the length of the pause", || pauses(&demo) > pauses_before);
        }
    }
    assert!(demo.log().contains("m3: down   (no quorum: press r)"));
    demo.wait().success();
    let mut left = directory.path().read_dir().expect("a directory");
    assert!(left.next().is_none(), "the data is deleted");
}

#[test]
fn force_new_cluster_changes_nothing_on_a_healthy_member() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    let data_dir = member.data_dir();
    let force = || {
        let arguments = ["util", "force-new-cluster", "--data-dir"];
        let text = run(quorate().args(arguments).arg(&data_dir)).failure();
        assert!(text.contains("Nothing was changed: this timeline needs no rescue"), "{text}");
    };
    force();
    member.stop().success();
    force();
}

#[test]
fn restore_and_import_announce_a_single_member_cluster() {
    let snapshot = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../operations/etcd-files/testdata/etcd-3.4.23.snapshot"
    );
    let two = "--initial-cluster=default=http://localhost:2380,b=http://b:2380";
    for command in [["restore", "--from"], ["util", "import"]] {
        for (flag, is_single) in [("--name=default", true), (two, false)] {
            let parent = tempfile::tempdir().expect("a directory");
            let text = run(quorate()
                .args(command)
                .arg(snapshot)
                .args((command[0] == "restore").then_some("--bump-revision=1000"))
                .args([flag, "--with-leased-keys", "--data-dir"])
                .arg(parent.path().join("data")))
            .success();
            let warning = "single-member cluster. Do not repeat";
            assert_eq!(text.contains(warning), is_single, "{text}");
        }
    }
}

#[test]
fn the_executable_acts_by_its_name() {
    let dir = tempfile::tempdir().expect("a directory");
    for (name, usage) in [
        ("etcd", "Usage: quorate [COMMAND]"),
        ("quoratectl", "Usage: quoratectl"),
        ("quoratectl-0.2", "Usage: quoratectl"),
        ("etcdctl", "Usage: etcdctl"),
        ("etcdutl", "Usage: etcdutl"),
    ] {
        let link = dir.path().join(name);
        std::os::unix::fs::symlink(crate::PROGRAM, &link).expect("a link");
        let help = run(Command::new(link).arg("--help")).success();
        assert!(help.contains(usage), "{name}: {help}");
    }
}
