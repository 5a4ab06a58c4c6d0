//! Notifications to systemd when the server starts, waits and stops.

use std::os::unix::net::UnixDatagram;

use quorate_testkit::{Gate, Member, TIMEOUT, run};
use serde_json::json;

use crate::{PROGRAM, new_member, quorate};

/// The socket of a service manager.
struct Manager(UnixDatagram);

impl Manager {
    /// Starts the member as a service.
    fn start(member: &mut Member, flags: &[&str]) -> Self {
        let path = member.path("notify");
        let socket = UnixDatagram::bind(&path).expect("a socket");
        socket.set_read_timeout(Some(TIMEOUT)).expect("not zero");
        member.spawn(member.command(flags).env("NOTIFY_SOCKET", &path));
        Self(socket)
    }

    fn receive(&self) -> String {
        let mut buffer = [0; 4_096];
        let length = self.0.recv(&mut buffer).expect("a message");
        String::from_utf8_lossy(&buffer[..length]).trim().to_owned()
    }

    /// Returns the first message that does not extend the timeout.
    fn skip_extensions(&self) -> String {
        let mut messages = std::iter::repeat_with(|| self.receive()).take(10);
        messages.find(|message| !message.starts_with("EXTEND_")).expect("another message")
    }
}

#[test]
fn systemd_is_notified_when_the_server_is_ready_and_when_it_stops() {
    let mut member = new_member();
    let manager = Manager::start(&mut member, &[]);
    assert_eq!(manager.receive(), "READY=1\nSTATUS=");
    member.put("key", "value");
    member.stop().success();
    assert_eq!(manager.receive(), "STOPPING=1");
}

#[test]
fn a_server_that_waits_for_an_operator_extends_its_start_until_the_operator_acts() {
    let mut member = new_member();
    member.start(&[]);
    member.wait_ready();
    member.stop().success();
    let data_dir = format!("--data-dir={}", member.data_dir().display());
    run(quorate().args(["util", "move-aside", &data_dir])).success();

    let manager = Manager::start(&mut member, &[]);
    for _ in 0..2 {
        let message = manager.receive();
        assert!(message.starts_with("EXTEND_TIMEOUT_USEC=90000000\nSTATUS="), "{message}");
        assert!(message.contains("moved aside") && !message.contains("READY"), "{message}");
    }
    run(quorate().args(["util", "move-aside", "--new-cluster", &data_dir])).success();
    assert_eq!(manager.skip_extensions(), "READY=1\nSTATUS=");
}

#[test]
fn a_founder_that_cannot_read_its_backup_is_not_ready() {
    let mut member = new_member();
    member.initial_cluster.clear();
    let secret = member.path("secret");
    run(quorate().args(["util", "secret"]).arg(&secret)).success();
    let join = format!("--join=127.0.0.1:{}", member.peer.number);
    // A file is no backup location.
    let backup = format!("--backup-to={}", secret.display());
    let secret = format!("--join-secret-file={}", secret.display());
    let manager = Manager::start(&mut member, &[&join, &secret, &backup, "--cluster-size=1"]);
    loop {
        let message = manager.receive();
        assert!(message.starts_with("EXTEND_TIMEOUT_USEC="), "{message}");
        if message.contains("cannot tell whether the backup location has data") {
            break;
        }
    }
    member.kill();
}

#[test]
fn a_server_that_waits_for_the_other_founders_is_ready() {
    let mut members = Member::named(PROGRAM.as_ref(), ["m0", "m1", "m2"]);
    let peers = members.each_ref().map(|member| format!("127.0.0.1:{}", member.peer.number));
    let member = &mut members[0];
    member.initial_cluster.clear();
    let secret = member.path("secret");
    run(quorate().args(["util", "secret"]).arg(&secret)).success();
    let join = format!("--join={}", peers.join(","));
    let secret = format!("--join-secret-file={}", secret.display());
    let message = Manager::start(member, &[&join, &secret]).skip_extensions();
    assert!(message.starts_with("READY=1\nSTATUS="), "{message}");
    assert!(message.contains("waiting for the other servers"), "{message}");
    member.kill();
}

/// LAG-4
#[test]
fn a_member_that_is_receiving_its_state_refuses_requests_and_is_not_ready() {
    let [mut old, mut new] = Member::named(PROGRAM.as_ref(), ["old", "new"]);
    old.start(&[&format!("--initial-cluster=old={}", old.peer.url())]);
    old.wait_ready();
    const VALUE: &str = "the transfer stalls at this value";
    old.put("key", VALUE);
    let gate = Gate::new(new.peer.number, VALUE);
    old.add_learner(&gate.url());
    new.initial_cluster = format!("old={},new={}", old.peer.url(), gate.url());
    let peer_url = format!("--initial-advertise-peer-urls={}", gate.url());
    let manager = Manager::start(&mut new, &["--initial-cluster-state=existing", &peer_url]);
    gate.wait();
    assert!(manager.receive().ends_with("waiting for the cluster's state from the leader"));

    assert_eq!(new.http("GET", "/livez", &[], "").status, 200);
    assert_eq!(new.http("GET", "/readyz", &[], "").status, 503);
    for serializable in [false, true] {
        let request = json!({"key": "a2V5", "serializable": serializable});
        let error = new.try_call("kv/range", request).unwrap_err();
        assert!(error.contains("use another endpoint"), "{error}");
    }
    assert!(!new.log().contains("ready to serve"));
    gate.open();
    assert_eq!(manager.skip_extensions(), "READY=1\nSTATUS=");
    assert_eq!(new.call("kv/range", json!({"key": "a2V5", "serializable": true}))["count"], "1");
}
