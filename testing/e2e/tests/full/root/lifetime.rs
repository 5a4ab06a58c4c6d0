//! Years of operations in an hour: `cargo xtask soak lifetime`.
//!
//! A cluster on small machines serves traffic like that of Kubernetes, and goes through all
//! [`EVENTS`] in each cycle. After a cycle it must come to rest (P10), and use no more memory, disk
//! space, descriptors and threads than in the first quarter of the run.
//!
//! A restart would hide a leak. So `q-0` never restarts, `q-1` is replaced only once, before the
//! first cycle, and `q-2` is replaced as the first event of a cycle.

mod events;
mod site;
mod traffic;
mod usage;

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use quorate_programs::workspace;
use quorate_testkit::os::{use_own_mounts, use_own_network};
use quorate_testkit::{grpc, int, seed, size, soak_time, wait_for_rest};
use serde_json::json;

use self::events::EVENTS;
use self::site::{Site, VOTERS};
use self::traffic::Traffic;
use self::usage::Usage;

/// How long the members are observed at rest. Their idle threads and connections end meanwhile.
fn idle_time() -> Duration {
    Duration::from_secs(size(4, 15))
}

#[test]
fn members_use_no_more_resources_after_many_operations() -> Result<()> {
    use_own_network();
    use_own_mounts();
    let runtime = grpc::runtime()?;
    let mut site = Site::start(&runtime)?;
    let mut traffic = Traffic::new(&runtime, &site.voters(), seed())?;
    site.replace(1)?;
    let (cycles, plot) = (size(2, 24), workspace::empty_dir("lifetime")?.join("lifetime.svg"));
    let cycle_time = soak_time().unwrap_or_default() / cycles;
    let (began, mut samples) = (Instant::now(), Vec::new());
    for cycle in 0..cycles {
        let end = began + cycle_time * (cycle + 1) - idle_time();
        let clients = traffic.start()?;
        run_events(&mut site, cycle, end)?;
        let counts = clients.stop()?;
        let usage = measure_at_rest(&mut site)?;
        let minutes = began.elapsed().as_secs_f64() / 60.0;
        println!("cycle {cycle}, minute {minutes:.1}: {counts}");
        usage.iter().for_each(|member| println!("  {member}"));
        samples.push((minutes, usage));
        fs::write(&plot, usage::svg(&samples))?;
    }
    println!("plots: {}", plot.display());
    // Two cycles are too few for caches and logs to reach their size.
    usage::check(&samples, size(1.0, 0.1))
}

/// Spreads the events over the time until `end`.
fn run_events(site: &mut Site, cycle: u32, end: Instant) -> Result<()> {
    for (number, (name, event)) in (0..).zip(EVENTS) {
        let began = Instant::now();
        event(site, cycle).with_context(|| format!("cycle {cycle}: {name}"))?;
        site.await_voters(VOTERS)?;
        println!("  {name}: {:.1?}", began.elapsed());
        let remaining = end.saturating_duration_since(Instant::now());
        sleep(remaining / (2 * (EVENTS.len() as u32 - number) - 1));
    }
    Ok(())
}

fn measure_at_rest(site: &mut Site) -> Result<Vec<Usage>> {
    // A leader has more threads and buffers than a follower.
    site.make_leader(0)?;
    let (voters, leader) = (site.voters(), site.member(0));
    let revision = leader.revision();
    leader.call("kv/compaction", json!({"revision": revision}));
    wait_for_rest(voters.iter().copied())?;
    let usage = lowest_usage(site)?;
    let alarms = leader.call("maintenance/alarm", json!({"action": "GET"}));
    ensure!(alarms.get("alarms").is_none(), "alarms at rest: {alarms}");
    let hash = |seat: usize| {
        let response = voters[seat].call("maintenance/hashkv", json!({"revision": revision}));
        (response["hash"].clone(), int(&response["compact_revision"]))
    };
    ensure!((1..VOTERS).all(|seat| hash(seat) == hash(0)), "the members have different keys");
    Ok(usage)
}

/// The lowest usage of each voter while it is idle. A single reading could fall into a full copy.
fn lowest_usage(site: &Site) -> Result<Vec<Usage>> {
    let (began, mut lowest) = (Instant::now(), vec![Usage([f64::MAX; 4]); VOTERS]);
    while began.elapsed() < idle_time() {
        for (seat, lowest) in lowest.iter_mut().enumerate() {
            lowest.lower_to(site.usage(seat)?);
        }
        sleep(Duration::from_millis(250));
    }
    Ok(lowest)
}
