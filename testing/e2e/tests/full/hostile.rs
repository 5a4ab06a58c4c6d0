//! Hostile clients cannot exhaust a member, and those without a login cause no errors for users.
//!
//! In each round, every attacker runs every attack. The member is measured meanwhile, and again
//! after the attackers have left.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_programs::workspace;
use quorate_testkit::hostile::Attacker;
use quorate_testkit::{Member, Response, TIMEOUT, base64, cluster, int, os};
use quorate_testkit::{seed_or, soak_time, try_wait_for, wait_for_rest, wait_until};
use serde_json::json;

const MIB: u64 = 1 << 20;
const ATTACKERS: u64 = 3;
const QUOTA_BYTES: u64 = 192 * MIB;
const MEMORY_LIMIT_BYTES: u64 = 512 * MIB;
/// An empty member, the buffers of its log and checkpoints, and the allocator's caches.
const BASE_MEMORY_BYTES: u64 = 96 * MIB;
/// The current segment of the log, the next one, and the reserve.
const BASE_DISK_BYTES: u64 = 3 * 64 * MIB;
/// Live data, as much garbage in the log, and two checkpoints of a state that fills its third of
/// the memory.
const MAX_DISK_BYTES: u64 = BASE_DISK_BYTES + 2 * (QUOTA_BYTES + MEMORY_LIMIT_BYTES / 3);
/// Listeners, event queues, the files of the log, and the well-behaved clients.
const BASE_DESCRIPTORS: u64 = 64;
/// The attackers name only lower ids.
const LEASE: i64 = 1_000_000;

/// Measurements of the process.
type Usage = BTreeMap<&'static str, u64>;

#[test]
fn hostile_clients_cannot_exhaust_a_member_without_users() -> Result<()> {
    let member = start()?;
    attack(&member, None, || {})?;
    recover(&member)
}

#[test]
fn hostile_users_and_guests_cannot_exhaust_a_member() -> Result<()> {
    let mut member = start()?;
    // Unlike v3, v2 also admits guests when it enables authentication.
    let root = json!({"user": "root", "password": "secret"}).to_string();
    for (path, body) in [("/v2/auth/users/root", &*root), ("/v2/auth/enable", "")] {
        let response = member.http("PUT", path, &[("Content-Type", "application/json")], body);
        assert!(response.status < 300, "{path}: {}", response.text());
    }
    member.log_in("root", "secret");
    attack(&member, member.token.as_deref(), || {})?;
    recover(&member)
}

#[test]
fn hostile_clients_without_a_login_cause_no_errors_for_a_user() -> Result<()> {
    let mut member = start()?;
    member.ctl(&["user", "add", "root:secret"]).success();
    member.ctl(&["auth", "enable"]).success();
    member.log_in("root", "secret");
    let mut user = User::new(&member);
    attack(&member, None, || user.work())?;
    user.work();
    drop(user);
    check_rest(&member)
}

fn start() -> Result<Member> {
    os::raise_open_files_limit()?;
    let quota = format!("--quota-backend-bytes={QUOTA_BYTES}");
    let memory = format!("--memory-limit-bytes={MEMORY_LIMIT_BYTES}");
    let [member] = cluster(&[&quota, &memory, "--bcrypt-cost=6"]);
    Ok(member)
}

/// Runs one round, or more in a soak, and checks the peaks. Calls `work` often meanwhile.
fn attack(member: &Member, token: Option<&str>, mut work: impl FnMut()) -> Result<()> {
    let first_seed = seed_or(56);
    let started = Instant::now();
    let mut attackers = Vec::new();
    for seed in first_seed..first_seed + ATTACKERS {
        let mut attacker = Attacker::new(member, token, seed)?;
        attacker.fill(20_000)?;
        attackers.push(attacker);
    }

    let mut peaks = measure(member)?;
    println!("start: {peaks:?}");
    loop {
        run_round(&mut attackers, || {
            work();
            for (name, value) in measure(member)? {
                peaks.insert(name, value.max(peaks[name]));
            }
            Ok(())
        })?;
        println!("peaks: {peaks:?}");
        check(&peaks, "rss_bytes", MEMORY_LIMIT_BYTES)?;
        check(&peaks, "disk_bytes", MAX_DISK_BYTES)?;
        if started.elapsed() >= soak_time().unwrap_or_default() {
            return Ok(());
        }
    }
}

/// Calls `observe` at least once, and until each attacker has run all attacks.
fn run_round(attackers: &mut [Attacker], mut observe: impl FnMut() -> Result<()>) -> Result<()> {
    scope(|threads| {
        let mut runs = Vec::new();
        for (number, attacker) in attackers.iter_mut().enumerate() {
            runs.push(threads.spawn(move || {
                attacker.run_mix();
                println!("calls of attacker {number}: {:?}", attacker.take_outcomes());
            }));
        }
        while runs.iter().any(|run| !run.is_finished()) {
            observe()?;
            sleep(Duration::from_millis(50));
        }
        observe()
    })
}

/// Deletes the attackers' data. The member must then accept writes, and free what they used.
fn recover(member: &Member) -> Result<()> {
    let everything = json!({"key": base64("\0"), "range_end": base64("\0")});
    wait_until("a deletion", || member.try_call("kv/deleterange", everything.clone()).is_ok());
    // v3 does not delete directories.
    for prefix in 0..16 {
        member.v2("DELETE", &format!("keys/deep{prefix}?recursive=true"), "");
    }
    // The member may have compacted this revision itself.
    let _ = member.try_call("kv/compaction", json!({"revision": member.revision()}));
    wait_until("a write", || member.try_call("kv/put", json!({"key": base64("key")})).is_ok());
    check_rest(member)
}

fn check_rest(member: &Member) -> Result<()> {
    wait_for_rest([member])?;
    eventually(|| check(&measure(member)?, "descriptors", BASE_DESCRIPTORS))?;
    eventually(|| check(&measure(member)?, "rss_bytes", BASE_MEMORY_BYTES))?;
    println!("rest:  {:?}", measure(member)?);
    Ok(())
}

fn check(usage: &Usage, name: &str, max: u64) -> Result<()> {
    ensure!(usage[name] <= max, "{name} exceeds {max}: {usage:?}");
    Ok(())
}

fn eventually(check: impl Fn() -> Result<()>) -> Result<()> {
    try_wait_for("a bound", TIMEOUT, || Ok(check().ok())).or_else(|_| check())
}

fn measure(member: &Member) -> Result<Usage> {
    let files = workspace::walk(&member.data_dir())?.into_iter();
    let sizes = files.filter_map(|path| Some(path.metadata().ok()?.blocks() * 512));
    Ok(Usage::from([
        ("rss_bytes", os::anonymous_kib(member.pid())? * 1_024),
        ("disk_bytes", sizes.sum()),
        ("descriptors", os::open_files(member.pid())? as u64),
    ]))
}

/// A well-behaved client with a token. Each call has a new connection, and must succeed.
struct User<'a> {
    member: &'a Member,
    watch: Response,
}

impl<'a> User<'a> {
    fn new(member: &'a Member) -> Self {
        member.call("lease/grant", json!({"ID": LEASE, "TTL": 3_600}));
        let request = json!({"create_request": {"key": base64("key")}});
        let mut watch = member.stream("watch", &request.to_string()).expect("a response");
        assert_eq!(watch.message().expect("a watch")["result"]["created"], true);
        Self { member, watch }
    }

    fn work(&mut self) {
        let key = base64("key");
        let put = self.member.call("kv/put", json!({"key": key, "lease": LEASE}));
        let version = &self.member.call("kv/range", json!({"key": key}))["kvs"][0];
        assert_eq!(version["mod_revision"], put["header"]["revision"]);
        let event = self.watch.message().expect("the watch continues");
        assert_eq!(&event["result"]["events"][0]["kv"], version, "{event}");
        let renewal = self.member.stream("lease/keepalive", &json!({"ID": LEASE}).to_string());
        let lease = renewal.expect("a response").message().expect("a renewal");
        assert_eq!(int(&lease["result"]["TTL"]), 3_600, "{lease}");
    }
}
