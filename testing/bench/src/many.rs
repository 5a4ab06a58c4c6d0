//! `--many`: what thirty quiet clusters of three members cost on one machine.
//!
//! The programs run one after the other, since ninety members of etcd can fill two cores.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Result;
use quorate_load::cpu;
use quorate_testkit::os::anonymous_kib;
use quorate_testkit::{Member, three};

use crate::quiet::{disk_bytes, put_lease};

const CLUSTERS: u32 = 30;
/// The time between two puts to one cluster.
const INTERVAL: Duration = Duration::from_secs(2);
const PERIOD: Duration = Duration::from_secs(120);

/// Prints the figures of each program. The period is divided by `divisor`.
pub(super) fn measure(programs: &[(&'static str, PathBuf)], divisor: u32) -> Result<()> {
    println!("{CLUSTERS} clusters of three members, each with a put every {INTERVAL:?}; in total");
    for (name, program) in programs {
        measure_one(name, program, PERIOD / divisor)?;
    }
    Ok(())
}

fn measure_one(name: &str, program: &Path, period: Duration) -> Result<()> {
    let members: Vec<Member> = (0..CLUSTERS).flat_map(|_| three(program, &[])).collect();
    let cpu_before = cpu_seconds(&members)?;
    let began = Instant::now();
    let pause = INTERVAL / CLUSTERS;
    let puts = period.div_duration_f64(pause) as u32;
    for (number, cluster) in (1..=puts).zip(members.chunks(3).cycle()) {
        put_lease(&cluster[(number / CLUSTERS) as usize % 3], number / CLUSTERS);
        std::thread::sleep((pause * number).saturating_sub(began.elapsed()));
    }
    let cores = (cpu_seconds(&members)? - cpu_before) / began.elapsed().as_secs_f64();
    let memory_kib: u64 = members.iter().map(|one| anonymous_kib(one.pid())).sum::<Result<_>>()?;
    println!(
        "  {name:8} {:5.0} MB of anonymous memory, {:5.0} MB on disk, {cores:.2} cores",
        memory_kib as f64 * 1.024e-3,
        disk_bytes(&members)? as f64 * 1e-6,
    );
    Ok(())
}

fn cpu_seconds(members: &[Member]) -> Result<f64> {
    members.iter().map(|member| Ok(cpu::of_process(member.pid())?.as_secs_f64())).sum()
}
