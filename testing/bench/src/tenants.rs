//! `--tenants`: what tenants cost, and how much a noisy one delays the others.
//!
//! All clusters have three members. A tenant's load is that of a small Kubernetes cluster: one
//! connection with 20 watches, and 5 guarded updates of 1 kB a second.

pub(super) mod hostile;

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use prost::Message;
use quorate_load::{Crowd, DIGITS, FILLER, Keys, Report, Spread, Template, Until, Work};
use quorate_proto::etcdserverpb::compare::{CompareResult, TargetUnion};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{LeaseGrantRequest, TxnRequest};
use quorate_testkit::{grpc, os};
use serde_json::json;

use super::cases::{self, HUNDRED, LISTED, THOUSAND};
use super::pair::Side;

const WATCHES: u32 = 20;
const UPDATES_PER_SECOND: u32 = 5;
const ROUND: Duration = Duration::from_secs(4);
const ROUNDS: u32 = 3;
const NOISY: &str = "noisy";
/// The limits of a tenant that has the load of many, or is being filled.
const UNLIMITED: [(&str, u64); 3] =
    [("max-connections", 0), ("max-watches", 0), ("log-bytes-per-second", 0)];
const NEIGHBOURS: [&str; 6] =
    ["noisy-flood", "noisy-list", "noisy-quota", "noisy-expiry", "noisy-delete", "noisy-drop"];

pub(super) fn names() -> impl Iterator<Item = &'static str> {
    ["thousand", "etcd"].into_iter().chain(NEIGHBOURS)
}

/// Measures the wanted cases. `divisor` reduces the numbers of tenants, keys and leases.
pub(super) fn measure(
    [etcd, server]: [&Path; 2],
    wants: impl Fn(&str) -> bool,
    divisor: u32,
) -> Result<()> {
    if wants("thousand") {
        thousand(server, 1_000 / divisor)?;
    }
    if wants("etcd") {
        beside_etcd(server, etcd, 25_u32.div_ceil(divisor))?;
    }
    for case in NEIGHBOURS.into_iter().filter(|case| wants(case)) {
        neighbour(server, case, divisor)?;
    }
    Ok(())
}

fn thousand(server: &Path, count: u32) -> Result<()> {
    let (many, one) = (start(server)?, start(server)?);
    let before = memory(&many)?;
    let names = create(&many, count);
    many.await_idle()?;
    let idle_kb = (memory(&many)? - before) * 1e3 / 3.0 / f64::from(count);
    println!("idle       {idle_kb:.1} kB of memory for each tenant on each member");
    change(&one, "CREATE", "all", &UNLIMITED);
    let same = vec!["all".to_owned(); names.len()];
    let crowds = [crowd(targets(&many, &names))?, crowd(targets(&one, &same))?];
    let [many_cores, one_cores] = cores([&[many], &[one]], crowds)?;
    println!(
        "thousand   {count} tenants {many_cores:.3} cores, one tenant {one_cores:.3}: {:.2}",
        many_cores / one_cores
    );
    Ok(())
}

fn beside_etcd(server: &Path, etcd: &Path, count: u32) -> Result<()> {
    let ours = [start(server)?];
    let theirs = (0..count).map(|_| Side::start("etcd", etcd, 3));
    let theirs = theirs.collect::<Result<Vec<_>>>()?;
    // As with tenants, a third of the clients use a leader.
    let ports = (theirs.iter().enumerate()).map(|(number, side)| port(side, number));
    let crowds = [
        crowd(targets(&ours[0], &create(&ours[0], count)))?,
        crowd(ports.map(|port| (port, String::new())).collect::<Vec<_>>())?,
    ];
    let sides = [&ours[..], &theirs];
    let sum = |of: fn(&Side) -> Result<f64>| -> Result<[f64; 2]> {
        let [ours, theirs] = sides.map(|sides| sides.iter().map(of).sum::<Result<f64>>());
        Ok([ours?, theirs?])
    };
    for (figure, [ours, theirs]) in [
        ("cores", cores(sides, crowds)?),
        ("MB of anonymous memory", sum(memory)?),
        ("MB of disk", sum(Side::allocated_megabytes)?),
    ] {
        let ratio = ours / theirs;
        println!("etcd       {figure}: {count} tenants {ours:.3}, etcd {theirs:.3}: {ratio:.3}");
    }
    Ok(())
}

/// Runs both loads in alternating rounds, and returns the CPU time of their servers, in cores.
fn cores(sides: [&[Side]; 2], mut crowds: [Crowd; 2]) -> Result<[f64; 2]> {
    let mut cores = [0.0; 2];
    for round in 0..=ROUNDS {
        for ((sides, crowd), cores) in sides.iter().zip(&mut crowds).zip(&mut cores) {
            let (report, used) = run(sides, crowd)?;
            // The first round creates the keys.
            if round > 0 {
                *cores += used / f64::from(ROUNDS);
                println!("  {used:.3} cores, p99 {:.1} ms", p99_ms(&report));
            }
        }
    }
    Ok(cores)
}

/// Runs a round in which every update must succeed. Also returns the servers' CPU time, in cores.
fn run(sides: &[Side], crowd: &mut Crowd) -> Result<(Report, f64)> {
    let cpu = || sides.iter().map(Side::cpu).sum::<Result<Duration>>();
    let before = cpu()?;
    let report = crowd.run(&update(), UPDATES_PER_SECOND, ROUND)?;
    ensure!(report.failed == 0, "updates failed: {:?}", report.failure);
    Ok((report, (cpu()? - before).div_duration_f64(ROUND)))
}

/// Compares the latency of 100 tenants beside a noisy one with that beside threads that use as much
/// CPU time as it does, in the servers and in its client.
fn neighbour(server: &Path, case: &str, divisor: u32) -> Result<()> {
    let sides = [start(server)?];
    let side = &sides[0];
    let mut crowd = crowd(targets(side, &create(side, 100 / divisor)))?;
    run(&sides, &mut crowd)?;
    let (alone, quiet_cores) = run(&sides, &mut crowd)?;
    prepare(side, case, divisor)?;
    let (noise, beside) = scope(|threads| {
        let noise = threads.spawn(|| disturb(side, case, divisor));
        let beside = run(&sides, &mut crowd);
        (noise.join().expect("it does not panic"), beside)
    });
    let (noise, (beside, busy_cores)) = (noise?, beside?);
    let cores = (busy_cores - quiet_cores).max(0.0) + noise.generator_cpu.div_duration_f64(ROUND);
    side.await_idle()?;
    let (control, _) = burning(cores, || run(&sides, &mut crowd))?;
    let [alone, beside, control] = [alone, beside, control].map(|report| p99_ms(&report));
    println!(
        "{case:12} p99 {alone:.1} ms alone, {beside:.1} beside it, {control:.1} beside \
         {cores:.2} busy cores: {:.2}. It had {} requests served, {} refused {}",
        beside / control,
        noise.done,
        noise.failed,
        noise.failure.unwrap_or_default()
    );
    Ok(())
}

/// Creates the noisy tenant with its data, and returns when its noise can begin.
fn prepare(side: &Side, case: &str, divisor: u32) -> Result<()> {
    let limits = match case {
        "noisy-quota" => vec![("quota-bytes", u64::from((64 << 20) / divisor))],
        _ => Vec::new(),
    };
    change(side, "CREATE", NOISY, &limits);
    // Longer than the grants take.
    let ttl = Duration::from_secs(10);
    let (template, count) = match case {
        "noisy-list" => (cases::put(), LISTED),
        "noisy-delete" | "noisy-drop" => (cases::put_of(vec![0; 8]), 1_000_000 / divisor),
        "noisy-expiry" => {
            let ttl = ttl.as_secs().try_into()?;
            let grant = LeaseGrantRequest { ttl, id: 0 }.encode_to_vec();
            (call("Lease/LeaseGrant", &grant), 100_000 / divisor)
        }
        _ => return Ok(()),
    };
    change(side, "SET", NOISY, &UNLIMITED);
    let began = Instant::now();
    let report = send(side, template, THOUSAND, count, Until::Count(count.into()))?;
    ensure!(report.failed == 0, "{case}: {:?}", report.failure);
    change(side, "SET", NOISY, &[("log-bytes-per-second", 2 << 20)]);
    match case {
        "noisy-expiry" => sleep(ttl.saturating_sub(began.elapsed())),
        _ => side.await_idle()?,
    }
    Ok(())
}

fn disturb(side: &Side, case: &str, divisor: u32) -> Result<Report> {
    let (round, keys) = (Until::Elapsed(ROUND), cases::KEYS);
    match case {
        "noisy-flood" => send(side, cases::put(), THOUSAND, keys, round),
        "noisy-list" => send(side, cases::list(), HUNDRED, 1, round),
        "noisy-quota" => send(side, cases::put_random(15_000), HUNDRED, keys, round),
        "noisy-delete" => {
            // Thirteen digits of a key name 10,000 keys, which is the most that a write may delete.
            let piece = |number: u32| {
                let key = |number: u32| format!("/bench/{number:013}");
                let delete = grpc::delete_between(key(number), key(number + 1));
                call("KV/DeleteRange", &delete.encode_to_vec())
            };
            let mut total = Report::default();
            for number in 0..100 / divisor {
                let one = Spread::single_clients(1);
                let report = send(side, piece(number), one, 1, Until::Count(1))?;
                ensure!(report.failed == 0, "{case}: {:?}", report.failure);
                (total.done, total.generator_cpu) =
                    (total.done + 1, total.generator_cpu + report.generator_cpu);
            }
            Ok(total)
        }
        "noisy-drop" => {
            change(side, "DELETE", NOISY, &[]);
            Ok(Report::default())
        }
        _ => Ok(Report::default()),
    }
}

/// Sends requests of the noisy tenant to the leader.
fn send(side: &Side, call: Template, spread: Spread, keys: u32, until: Until) -> Result<Report> {
    let call = call.with_host(&host(NOISY));
    let mut generator = side.connect(spread, &call)?;
    Ok(generator.run(&Work::closed(call, Keys::Each((0..keys).collect()), until))?)
}

/// Runs `work` beside threads that use this many cores, in periods of 10 ms.
fn burning<T>(cores: f64, work: impl FnOnce() -> T) -> T {
    let (period, is_over) = (Duration::from_millis(10), AtomicBool::new(false));
    let burn = || {
        let busy = period.mul_f64(cores / cores.ceil());
        while !is_over.load(Relaxed) {
            let began = Instant::now();
            while began.elapsed() < busy {}
            sleep(period.saturating_sub(began.elapsed()));
        }
    };
    scope(|threads| {
        (0..cores.ceil() as u32).for_each(|_| drop(threads.spawn(burn)));
        let result = work();
        is_over.store(true, Relaxed);
        result
    })
}

fn start(server: &Path) -> Result<Side> {
    Side::start_with("quorate", server, 3, &["--tenant-domain=etcd.test"])
}

fn host(name: &str) -> String {
    format!("{name}.etcd.test")
}

fn change(side: &Side, action: &str, name: &str, limits: &[(&str, u64)]) {
    let limits = limits.iter().map(|limit| json!({"name": limit.0, "value": limit.1}));
    let limits: Vec<_> = limits.collect();
    let request = json!({"action": action, "name": name, "openness": "OPEN", "limits": limits});
    side.member.call("inspect/tenant/change", request);
}

/// Creates tenants with the default limits, and returns their names.
fn create(side: &Side, count: u32) -> Vec<String> {
    let names: Vec<_> = (0..count).map(|number| format!("t{number}")).collect();
    (names.iter()).for_each(|name| change(side, "CREATE", name, &[]));
    names
}

/// Spreads the clients over the members.
fn targets(side: &Side, names: &[String]) -> Vec<(u16, String)> {
    let names = names.iter().enumerate();
    names.map(|(number, name)| (port(side, number), host(name))).collect()
}

fn port(side: &Side, client: usize) -> u16 {
    let member = side.members().nth(client % 3);
    member.expect("there are three").client.number
}

fn crowd(targets: Vec<(u16, String)>) -> Result<Crowd> {
    let watch = grpc::watch(grpc::watcher_between(
        format!("/bench/{DIGITS}/"),
        format!("/bench/{DIGITS}0"),
    ));
    let watch = call("Watch/Watch", &watch.encode_to_vec());
    Ok(Crowd::connect(&targets, WATCHES, &watch)?)
}

/// A put with a condition on the key's revision, which always holds.
fn update() -> Template {
    let key = format!("/bench/{DIGITS}/key");
    let compare = grpc::compare(&key, CompareResult::Less, TargetUnion::ModRevision(i64::MAX));
    let txn = TxnRequest {
        compare: vec![compare],
        ..grpc::txn([Request::RequestPut(grpc::put(key, vec![FILLER; 1_000]))])
    };
    call("KV/Txn", &txn.encode_to_vec())
}

fn call(method: &str, message: &[u8]) -> Template {
    Template::grpc(&format!("/etcdserverpb.{method}"), message, 0)
}

/// Anonymous memory of all members, in MB.
fn memory(side: &Side) -> Result<f64> {
    let each =
        (side.members()).map(|member| Ok(os::anonymous_kib(member.pid())? as f64 * 1_024.0 / 1e6));
    each.sum()
}

fn p99_ms(report: &Report) -> f64 {
    report.latencies.quantile(0.99) as f64 / 1e6
}
