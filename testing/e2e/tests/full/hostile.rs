//! Hostile tenants hurt only themselves, and their accounts show what they really use.
//!
//! In each round, every hostile tenant runs every attack. Peaks are compared with the limits. The
//! process and the accounts cannot be read at the same instant, so they are compared between
//! rounds, while the attacker holds its connections but starts no calls.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_programs::workspace;
use quorate_testkit::hostile::{Attacker, DOMAIN_FLAG, SILENT_CONNECTIONS, Tenant};
use quorate_testkit::{Member, Response, TIMEOUT, base64, cluster, int, os};
use quorate_testkit::{seed_or, soak_time, try_wait_for, wait_for_rest};
use serde_json::json;

const MIB: u64 = 1 << 20;
const HOSTILE: [&str; 3] = ["users", "first", "second"];
const TENANTS: u64 = HOSTILE.len() as u64;
const QUOTA_BYTES: u64 = 64 * MIB;
const MAX_CONNECTIONS: u64 = 400;
/// The defaults of these two limits follow the quota.
const MEMORY_BYTES: u64 = QUOTA_BYTES / 4;
const LOG_BYTES_PER_SECOND: u64 = QUOTA_BYTES / 1_024;
/// The smallest limit on the memory of connections.
const BUFFER_BYTES: u64 = 64 * MIB;
/// An empty member, the buffers of its log and checkpoints, and the allocator's caches.
const BASE_MEMORY_BYTES: u64 = 96 * MIB;
/// Real memory for each accounted byte. The allocator rounds up, and keeps partly used pages.
const MEMORY_FACTOR: u64 = 2;
/// The current segment of the log, the next one, and the reserve.
const BASE_DISK_BYTES: u64 = 3 * 64 * MIB;
/// Listeners, event queues, the files of the log, and the well-behaved clients.
const BASE_DESCRIPTORS: u64 = 64;
const ACCOUNTS: [&str; 6] = [
    "state_memory_bytes",
    "buffer_memory_bytes",
    "logged_bytes",
    "thread_time_us",
    "connections",
    "watches",
];

/// Measurements of the process, and the sums of the hostile tenants' [`ACCOUNTS`].
type Usage = BTreeMap<&'static str, u64>;

#[test]
fn hostile_tenants_stay_within_their_accounts_and_cause_no_errors_for_others() -> Result<()> {
    let (seed, length) = (seed_or(56), soak_time().unwrap_or_default());
    os::raise_open_files_limit()?;
    let [member] = cluster(&[DOMAIN_FLAG, "--bcrypt-cost=6"]);
    let started = Instant::now();
    let limits = [("quota-bytes", QUOTA_BYTES), ("max-connections", MAX_CONNECTIONS)];
    let mut tenants = HOSTILE.map(|name| Tenant::create(&member, name, &limits));
    tenants[0].enable_users();
    let mut neighbour = Neighbour::new(&member);
    let mut attackers = Vec::new();
    for (tenant, seed) in tenants.iter().zip(seed..) {
        let mut attacker = Attacker::new(tenant, seed)?;
        attacker.fill(20_000)?;
        attackers.push(attacker);
    }

    let usage = || measure(&member, &tenants);
    let mut peaks = usage()?;
    println!("start: {peaks:?}");
    // A violated bound is reported last, so that a failed run still prints all figures.
    let bounds = loop {
        run_round(&mut attackers, || {
            neighbour.work();
            for (name, value) in usage()? {
                peaks.insert(name, value.max(peaks[name]));
            }
            Ok(())
        })?;
        println!("peaks: {peaks:?}\nheld:  {:?}", usage()?);
        neighbour.save_snapshot();
        let bounds = check_limits(&peaks, started.elapsed())
            .and_then(|()| eventually(|| check_accounts(&usage()?)));
        if bounds.is_err() || started.elapsed() >= length {
            break bounds;
        }
    };

    drop(attackers);
    for account in ["connections", "watches", "buffer_memory_bytes"] {
        eventually(|| check(&usage()?, account, 0))?;
    }
    println!("left:  {:?}", usage()?);
    tenants.into_iter().for_each(Tenant::delete);
    neighbour.work();
    wait_for_rest([&member])?;
    eventually(|| check(&measure(&member, &[])?, "descriptors", BASE_DESCRIPTORS))?;
    eventually(|| check(&measure(&member, &[])?, "rss_bytes", BASE_MEMORY_BYTES))?;
    println!("rest:  {:?}", measure(&member, &[])?);
    bounds
}

/// Calls `observe` at least once, and until each attacker has run all attacks.
fn run_round(attackers: &mut [Attacker], mut observe: impl FnMut() -> Result<()>) -> Result<()> {
    scope(|threads| {
        let mut runs = Vec::new();
        for (attacker, name) in attackers.iter_mut().zip(HOSTILE) {
            runs.push(threads.spawn(move || {
                attacker.run_mix(|| true);
                println!("calls of {name}: {:?}", attacker.take_outcomes());
            }));
        }
        while runs.iter().any(|run| !run.is_finished()) {
            observe()?;
            sleep(Duration::from_millis(50));
        }
        observe()
    })
}

fn check_limits(peaks: &Usage, elapsed: Duration) -> Result<()> {
    let memory_bytes = MEMORY_FACTOR * TENANTS * (MEMORY_BYTES + BUFFER_BYTES);
    check(peaks, "rss_bytes", BASE_MEMORY_BYTES + memory_bytes)?;
    // Live data, as much garbage in the log, and two checkpoints.
    let disk_bytes = TENANTS * 2 * (QUOTA_BYTES + MEMORY_BYTES);
    check(peaks, "disk_bytes", BASE_DISK_BYTES + disk_bytes)?;
    // The burst is about the quota.
    let logged_bytes = QUOTA_BYTES * 5 / 4 + LOG_BYTES_PER_SECOND * elapsed.as_secs();
    check(peaks, "logged_bytes", TENANTS * logged_bytes)
}

fn check_accounts(usage: &Usage) -> Result<()> {
    // The guests of the tenant with users have a second account.
    check(usage, "connections", (TENANTS + 1) * MAX_CONNECTIONS)?;
    let connections = usage["connections"] + TENANTS * SILENT_CONNECTIONS as u64;
    check(usage, "descriptors", BASE_DESCRIPTORS + connections)?;
    let memory_bytes = MEMORY_FACTOR * (usage["state_memory_bytes"] + usage["buffer_memory_bytes"]);
    check(usage, "rss_bytes", BASE_MEMORY_BYTES + memory_bytes)?;
    // Two checkpoints may be of earlier, larger states.
    let disk_bytes = usage["logged_bytes"] + TENANTS * 2 * MEMORY_BYTES;
    check(usage, "disk_bytes", BASE_DISK_BYTES + disk_bytes)
}

fn check(usage: &Usage, name: &str, max: u64) -> Result<()> {
    ensure!(usage[name] <= max, "{name} exceeds {max}: {usage:?}");
    Ok(())
}

fn eventually(check: impl Fn() -> Result<()>) -> Result<()> {
    try_wait_for("a bound", TIMEOUT, || Ok(check().ok())).or_else(|_| check())
}

fn measure(member: &Member, tenants: &[Tenant]) -> Result<Usage> {
    let files = workspace::walk(&member.data_dir())?.into_iter();
    let sizes = files.filter_map(|path| Some(path.metadata().ok()?.blocks() * 512));
    let mut usage = Usage::from([
        ("rss_bytes", os::anonymous_kib(member.pid())? * 1_024),
        ("disk_bytes", sizes.sum()),
        ("descriptors", os::open_files(member.pid())? as u64),
    ]);
    for tenant in tenants.iter().map(Tenant::inspect) {
        for account in ACCOUNTS {
            *usage.entry(account).or_default() += u64::try_from(int(&tenant["load"][account]))?;
        }
    }
    Ok(usage)
}

/// A well-behaved tenant, and the operator. Each call has a new connection, and must succeed.
struct Neighbour<'a> {
    member: &'a Member,
    tenant: Tenant<'a>,
    watch: Response,
}

impl<'a> Neighbour<'a> {
    fn new(member: &'a Member) -> Self {
        let mut tenant = Tenant::create(member, "neighbour", &[]);
        tenant.enable_users();
        tenant.call("lease/grant", &json!({"ID": 1, "TTL": 3_600}));
        let request = json!({"create_request": {"key": base64("key")}});
        let mut watch = tenant.send("POST", "/v3/watch", &request);
        assert_eq!(watch.message().expect("a watch")["result"]["created"], true);
        Self { member, tenant, watch }
    }

    fn work(&mut self) {
        self.tenant.log_in();
        let (tenant, key) = (&self.tenant, base64("key"));
        let put = tenant.call("kv/put", &json!({"key": key, "lease": 1}));
        let version = &tenant.call("kv/range", &json!({"key": key}))["kvs"][0];
        assert_eq!(version["mod_revision"], put["header"]["revision"]);
        let event = self.watch.message().expect("the watch continues");
        assert_eq!(&event["result"]["events"][0]["kv"], version, "{event}");
        let lease = tenant.call("lease/keepalive", &json!({"ID": 1}));
        assert_eq!(int(&lease["result"]["TTL"]), 3_600, "{lease}");
        self.member.put("operator", "value");
    }

    fn save_snapshot(&self) {
        let path = self.member.path("snapshot").display().to_string();
        let arguments = ["--tenant", self.tenant.name, "snapshot", "save", &path];
        self.member.ctl(&arguments).success();
    }
}
