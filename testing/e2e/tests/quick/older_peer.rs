//! A real server beside a peer of version 0.1.0 (HANDSHAKE-7), whose bytes were recorded.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;

use quorate_testkit::{Member, cluster, http, run, wait_until};

/// What it sends when it dials.
const HELLO: &str = include_str!("../../../../testdata/older-peer/hello");
/// Its response to our hello.
const REFUSAL: &str = include_str!("../../../../testdata/older-peer/refusal");
/// Its response to `GET /members`.
const MEMBERS: &str = include_str!("../../../../testdata/older-peer/members");
const RECORDED_CLUSTER: &str = "ed0d62b2c9f6db2c";

/// What a server says about it.
pub(crate) const OTHER_PROTOCOL: &str = "does not use the peer protocol";

/// Responds at the peer port of `member` until the test program ends.
fn replay_at(member: &Member) {
    let listener = TcpListener::bind(("127.0.0.1", member.peer.number)).expect("a free port");
    std::thread::spawn(move || listener.incoming().flatten().for_each(|call| respond(call, 1)));
}

/// Responds to one request, as a member of this cluster.
pub(crate) fn respond(mut stream: impl Read + Write, cluster_id: u64) {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let asks_for_members = head.first().is_some_and(|line| line.starts_with("GET /members "));
    let response = if asks_for_members { MEMBERS } else { REFUSAL };
    let response = response.replace(RECORDED_CLUSTER, &format!("{cluster_id:x}"));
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
    wait_until("the error in the log", || member.log().contains("incompatible versions"));
    member.put("key", "value");
}

#[test]
fn an_older_build_can_neither_join_nor_rescue() {
    let [member] = cluster(&[]);
    for path in ["/quorate/status", "/quorate/join", "/quorate/late", "/quorate/rescue"] {
        let response = http::open(member.peer.number, "POST", path, &[], b"").unwrap();
        assert_eq!(response.status, 404, "{path}");
    }
}

#[test]
fn a_member_that_dials_an_older_peer_reports_it_and_keeps_running() {
    let [mut first, mut second, mut third] = cluster(&[]);
    third.kill();
    replay_at(&third);
    wait_until("the error in the log", || first.log().contains("the protocol quorate-1"));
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
        assert!(text.contains(&older.peer.url()) && text.contains(OTHER_PROTOCOL), "{text}");
        assert!(!server.data_dir().join("identity").exists());
    }
}
