//! Connections between members that go silent, are slow, or break again and again.

#![allow(clippy::unwrap_used, reason = "a panic fails the test")]

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use quorate_testkit::{Member, Port, base64, wait_for_rest, wait_until};
use serde_json::json;

const SEGMENT_BYTES: f64 = (64 << 20) as f64;

/// What a relay does with the next piece of data.
#[derive(Clone, Copy, PartialEq)]
enum Action {
    Pass,
    /// Passes it after 100 ms, which makes 80 kB/s.
    Delay,
    /// Drops this piece and all later ones in both directions, and closes nothing.
    Silence,
    Break,
}

/// A connection through a relay.
struct Flow {
    /// Counts all connections of the relay, from 0.
    number: u64,
    /// Counts its state transfers, from 1; 0 for another connection.
    transfer: u64,
    /// Bytes that it has passed on to the member.
    bytes: AtomicU64,
}

/// A TCP proxy for a member's peer port.
#[derive(Default)]
struct Relay {
    connections: AtomicU64,
    transfers: AtomicU64,
}

type Rule = Arc<dyn Fn(&Flow) -> Action + Send + Sync>;

impl Relay {
    /// Takes over the member's peer URL. Returns the flag with which the member must listen, and
    /// the reservation of that port.
    fn start(self: &Arc<Self>, member: &Member, rule: Rule) -> (String, Port) {
        let listener = TcpListener::bind(("127.0.0.1", member.peer.number)).unwrap();
        let (relay, behind) = (self.clone(), Port::reserve());
        let port = behind.number;
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let (relay, rule) = (relay.clone(), rule.clone());
                thread::spawn(move || relay.serve(&near, port, &rule));
            }
        });
        (format!("--listen-peer-urls={}", behind.url()), behind)
    }

    fn serve(&self, near: &TcpStream, port: u16, rule: &Rule) -> io::Result<()> {
        let (far, mut head) = (TcpStream::connect(("127.0.0.1", port))?, [0; 64]);
        near.peek(&mut head)?;
        let is_transfer = head.starts_with(b"GET /quorate/state");
        let flow = Flow {
            number: self.connections.fetch_add(1, SeqCst),
            transfer: u64::from(is_transfer)
                * (self.transfers.fetch_add(is_transfer.into(), SeqCst) + 1),
            bytes: AtomicU64::new(0),
        };
        thread::scope(|scope| {
            scope.spawn(|| copy(&far, near, &flow, rule, false));
            copy(near, &far, &flow, rule, true);
        });
        Ok(())
    }
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, flow: &Flow, rule: &Rule, is_counted: bool) {
    let mut buffer = [0; 8 << 10];
    to.set_nodelay(true).unwrap();
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        match rule(flow) {
            Action::Pass => {}
            Action::Delay => thread::sleep(Duration::from_millis(100)),
            Action::Silence => continue,
            Action::Break => break,
        }
        if to.write_all(&buffer[..length]).is_err() {
            break;
        }
        flow.bytes.fetch_add(u64::from(is_counted) * length as u64, SeqCst);
    }
    if rule(flow) != Action::Silence {
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }
}

/// Starts a member with `mebibytes` of values, and adds a learner behind a relay.
fn add_learner(mebibytes: usize, relay: &Arc<Relay>, rule: Rule) -> (Member, Member, Port) {
    let [mut first, mut second] = Member::group();
    first.start(&[&format!("--initial-cluster={}={}", first.name, first.peer.url())]);
    first.wait_ready();
    for number in 0..mebibytes {
        put_random(&first, number);
    }
    first.add_learner(&second.peer.url());
    let (listen, port) = relay.start(&second, rule);
    second.start(&["--initial-cluster-state=existing", &listen]);
    (first, second, port)
}

/// Writes a value of 1 MiB that cannot be compressed.
fn put_random(member: &Member, number: usize) {
    let mut value = vec![0; 1 << 20];
    fastrand::Rng::with_seed(number as u64).fill(&mut value);
    let put = json!({"key": base64(number.to_string()), "value": base64(value)});
    member.call("kv/put", put);
}

#[test]
fn members_replace_connections_that_a_firewall_has_forgotten() -> Result<()> {
    let (relay, forgotten) = (Arc::<Relay>::default(), Arc::<AtomicU64>::default());
    let below = forgotten.clone();
    let rule: Rule =
        Arc::new(
            move |flow| {
                if flow.number < below.load(SeqCst) { Action::Silence } else { Action::Pass }
            },
        );
    let mut members: [Member; 3] = Member::group();
    let _ports = members.each_mut().map(|member| {
        let (listen, port) = relay.start(member, rule.clone());
        member.start(&[&listen]);
        port
    });
    members.iter_mut().for_each(Member::wait_ready);
    forgotten.store(relay.connections.load(SeqCst), SeqCst);
    for member in &mut members {
        member.process().wait_for_log("no data received for");
    }
    let put = json!({"key": base64("key")});
    wait_until("a write", || members[0].try_call("kv/put", put.clone()).is_ok());
    wait_for_rest(&members)
}

#[test]
fn a_silent_state_transfer_is_replaced() -> Result<()> {
    let rule: Rule = Arc::new(|flow| {
        let is_lost = flow.transfer == 1 && flow.bytes.load(SeqCst) > 1 << 20;
        if is_lost { Action::Silence } else { Action::Pass }
    });
    let (first, mut second, _port) = add_learner(4, &Arc::default(), rule);
    second.process().wait_for_log("installed the state");
    let log = first.log();
    let mut failures = log.lines().filter(|line| line.contains("could not send the state"));
    assert!(failures.any(|line| line.contains("no data received for")), "{log}");
    wait_for_rest([&first, &second])
}

/// One frame takes 13 s, on the transfer and then on the link. Three seconds of silence end either.
#[test]
fn slow_connections_that_make_progress_are_kept() -> Result<()> {
    let relay = Arc::<Relay>::default();
    let (first, mut second, _port) = add_learner(1, &relay, Arc::new(|_| Action::Delay));
    second.process().wait_for_log("installed the state");
    put_random(&first, 1);
    let revision = first.revision() as f64;
    wait_until("the entry", || {
        second.metric("etcd_debugging_mvcc_current_revision") == Some(revision)
    });
    assert!(!first.log().contains("no data received"), "{}", first.log());
    assert_eq!(relay.transfers.load(SeqCst), 1);
    wait_for_rest([&first, &second])
}

#[test]
fn broken_transfers_are_reported_and_leave_nothing_on_the_disk() -> Result<()> {
    let (relay, last_broken) = (Arc::<Relay>::default(), Arc::new(AtomicU64::new(u64::MAX)));
    let last = last_broken.clone();
    let rule: Rule = Arc::new(move |flow| {
        let is_far = flow.bytes.load(SeqCst) > 30 << 20;
        let breaks = is_far && (1..=last.load(SeqCst)).contains(&flow.transfer);
        if breaks { Action::Break } else { Action::Pass }
    });
    let (first, mut second, _port) = add_learner(32, &relay, rule);
    wait_until("20 transfers", || relay.transfers.load(SeqCst) > 20);
    let doctor = first.ctl(&["doctor"]).text;
    assert!(doctor.contains("the state transfer from m0 to"), "{doctor}");
    assert!(first.metric("quorate_work_failures{work=\"send-state\"}") >= Some(19.0));

    last_broken.store(0, SeqCst);
    second.process().wait_for_log("installed the state");
    second.wait_ready();
    // The first segment, that of the state, the next one, and the reserve. 600 MiB were received.
    let bytes = second.metric("quorate_data_directory_bytes").unwrap();
    assert!(bytes < 5.0 * SEGMENT_BYTES, "{bytes}");
    wait_for_rest([&first, &second])
}
