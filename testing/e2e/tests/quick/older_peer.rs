//! A real server beside a peer of version 0.1.0 (HANDSHAKE-7), whose bytes were recorded.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};

use quorate_store::codec::OLDER_FORMAT_ADVICE;
use quorate_testkit::{Member, cluster, http, run, wait_until};

/// What it sends when it dials.
const HELLO: &str = include_str!("../../../../testdata/older-peer/hello");
/// Its response to our hello.
const REFUSAL: &str = include_str!("../../../../testdata/older-peer/refusal");
/// Its response to `GET /members`.
const MEMBERS: &str = include_str!("../../../../testdata/older-peer/members");

/// Responds at the peer port of `member` until the test program ends.
fn replay_at(member: &Member) {
    let listener = TcpListener::bind(("127.0.0.1", member.peer.number)).expect("a free port");
    std::thread::spawn(move || listener.incoming().flatten().for_each(respond));
}

fn respond(mut stream: TcpStream) {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let asks_for_members = head.first().is_some_and(|line| line.starts_with("GET /members "));
    let response = if asks_for_members { MEMBERS } else { REFUSAL };
    // The caller may have given up.
    let _ = stream.write_all(response.as_bytes());
}

#[test]
fn an_older_caller_is_refused_with_a_status_at_which_it_only_retries() {
    let [member] = cluster(&[]);
    let hello = HELLO.replace("\r\n\r\n", "\r\nconnection: close\r\n\r\n");
    let response = http::exchange(member.peer.number, hello.as_bytes()).unwrap();
    let response = String::from_utf8(response).unwrap();
    // It stops at 409, 410 and 424, and asks whether we are etcd at 404.
    assert!(response.starts_with("HTTP/1.1 400"), "{response}");
    assert!(response.trim_end().ends_with(OLDER_FORMAT_ADVICE), "{response}");
    wait_until("the error in the log", || member.log().contains(OLDER_FORMAT_ADVICE));
    member.put("key", "value");
}

#[test]
fn an_older_build_can_neither_join_nor_rescue() {
    let [member] = cluster(&[]);
    for path in ["/quorate/status", "/quorate/join", "/quorate/late", "/quorate/rescue"] {
        let response = http::open(member.peer.number, "POST", path, &[], b"").unwrap();
        assert_eq!(response.status, 400, "{path}");
        assert!(response.text().contains(OLDER_FORMAT_ADVICE), "{path}");
    }
}

#[test]
fn a_member_that_dials_an_older_peer_reports_it_and_keeps_running() {
    let [mut first, mut second, mut third] = cluster(&[]);
    third.kill();
    replay_at(&third);
    wait_until("the error in the log", || first.log().contains(OLDER_FORMAT_ADVICE));
    // The refusal has left no marker that would stop the next start.
    first.restart();
    first.wait_ready();
    second.wait_ready();
}

#[test]
fn an_empty_server_beside_an_older_peer_creates_no_member() {
    let [server, older] = Member::group();
    replay_at(&older);
    for state in ["new", "existing"] {
        let flag = format!("--initial-cluster-state={state}");
        let text = run(&mut server.command(&[&flag])).failure();
        assert!(text.contains(&older.peer.url()) && text.contains(OLDER_FORMAT_ADVICE), "{text}");
        assert!(!server.data_dir().join("identity").exists());
    }
}
