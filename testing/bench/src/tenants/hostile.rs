//! `--hostile`: how much each attack of one tenant with the default limits delays 100 others.
//!
//! The control is their p99 beside threads that use as much CPU time as the attack does, in the
//! members and in its client. The target for the ratio is 3, without errors.
//!
//! Those threads use the CPU evenly, and no disk. So a second control runs the same attack against
//! another cluster on this machine. It shows the delay that no isolation within a member can avoid.

use std::path::Path;
use std::thread::scope;
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_load::{Crowd, Report, cpu};
use quorate_testkit::hostile::{Attack, Attacker, Tenant};
use quorate_testkit::{int, os, seed_or};

use super::{ROUND, UPDATES_PER_SECOND, burning, create, crowd, p99_ms, start, targets, update};
use crate::pair::Side;

const MIX: &str = "mix";

pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    Attack::all().map(|attack| attack.0).chain([MIX])
}

/// Measures the wanted attacks. `divisor` reduces the numbers of tenants and keys.
pub(crate) fn measure(server: &Path, wants: impl Fn(&str) -> bool, divisor: u32) -> Result<()> {
    os::raise_open_files_limit()?;
    let (side, seed) = (start(server)?, seed_or(56));
    let other_side = start(server)?;
    let mut crowd = crowd(targets(&side, &create(&side, 100 / divisor)))?;
    // The first round creates the keys.
    run(&side, &mut crowd, ROUND / 4)?;
    let (alone, quiet_cores) = run(&side, &mut crowd, ROUND)?;
    println!("{:16} p99 {:.1} ms", "alone", p99_ms(&alone));
    for name in names().filter(|name| wants(name)) {
        let mut run_at = |target: &Side| {
            let mut tenant = Tenant::create(&target.member, name, &[]);
            if ["passwords", MIX].contains(&name) {
                tenant.enable_users();
            }
            let result = attack([&side, target], &mut crowd, &tenant, seed, divisor);
            tenant.delete();
            target.await_idle()?;
            result
        };
        let ((beside, busy_cores), (apart, _)) = (run_at(&side)?, run_at(&other_side)?);
        let cores = (busy_cores - quiet_cores).max(0.0);
        let (control, _) = burning(cores, || run(&side, &mut crowd, length(name)))?;
        let (beside_ms, control_ms) = (p99_ms(&beside), p99_ms(&control));
        println!(
            "{name:16} p99 {beside_ms:.1} ms, {control_ms:.1} beside {cores:.2} busy cores: \
             ratio {:.2}; {:.1} beside another cluster; {} errors {}",
            beside_ms / control_ms,
            p99_ms(&apart),
            beside.failed,
            beside.failure.unwrap_or_default()
        );
    }
    Ok(())
}

/// Runs a round beside the attack that has the tenant's name.
fn attack(
    [side, target]: [&Side; 2],
    crowd: &mut Crowd,
    tenant: &Tenant<'_>,
    seed: u64,
    divisor: u32,
) -> Result<(Report, f64)> {
    let mut attacker = Attacker::new(tenant, seed)?;
    let keys = match tenant.name {
        "deletion" => 1_000_000,
        "old-revisions" | "sorts" => 100_000,
        _ => 5_000,
    };
    attacker.fill(keys / divisor)?;
    let attack = Attack::all().find(|attack| attack.0 == tenant.name);
    if let Some(attack) = attack {
        attacker.prepare(attack);
    }
    target.await_idle()?;
    attacker.take_outcomes();
    let before = tenant.inspect();
    let result = scope(|threads| {
        let round = threads.spawn(|| {
            // The first long steps of a tenant are free, and would dominate so short a round.
            run(side, crowd, ROUND / 4)?;
            run(side, crowd, length(tenant.name))
        });
        while !round.is_finished() {
            match attack {
                Some(attack) => attacker.run(attack),
                None => attacker.run_mix(|| !round.is_finished()),
            }
        }
        round.join().expect("a round does not panic")
    });
    // Shows whether the attack was served or refused.
    let after = tenant.inspect();
    let [from, to, watches] = [&before["keys"], &after["keys"], &after["load"]["watches"]].map(int);
    let outcomes = attacker.take_outcomes();
    println!("  attacker: {from} to {to} keys, {watches} watches, calls {outcomes:?}");
    result
}

/// The mix needs longer to reach all attacks.
fn length(name: &str) -> Duration {
    if name == MIX { 3 * ROUND } else { ROUND }
}

/// Also returns the CPU time of the members and of this process, in cores.
fn run(side: &Side, crowd: &mut Crowd, length: Duration) -> Result<(Report, f64)> {
    let cpu = || anyhow::Ok(side.cpu()? + cpu::of_process(std::process::id())?);
    let (before, started) = (cpu()?, Instant::now());
    let report = crowd.run(&update(), UPDATES_PER_SECOND, length)?;
    let cores = (cpu()? - before).div_duration_f64(started.elapsed());
    Ok((report, cores))
}
