//! A paused member must not block writes, and must cost the others only a limited amount of memory.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use quorate_testkit::chaos::{Cluster, Setup, with_cluster};
use quorate_testkit::{Signal, os};

use super::grow::fill;

/// Writes during the pause.
const WRITES: usize = 3_200;
const VALUE_BYTES: usize = 64 << 10;
/// Maximum growth of the leader's memory, in KiB: messages in flight to one peer (32 MiB), the
/// newest entries (16 MiB), and slack. A third of the data that is written.
const MAX_GROWTH_KIB: u64 = 64 << 10;

#[test]
fn a_paused_member_blocks_no_writes_and_costs_limited_memory() -> Result<()> {
    with_cluster(Setup::new(3), async |cluster, _| check(cluster).await)
}

/// Pauses a follower, writes through the others, and checks the leader's memory.
async fn check(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    let stopped = (leader + 1) % cluster.size();
    let awake = (0..cluster.size()).filter(|member| *member != stopped);
    let ports: Vec<u16> = awake.map(|at| cluster.port(at)).collect();
    // Excludes memory that any load needs.
    fill(&ports, "fill", WRITES / 10, VALUE_BYTES).await?;
    let before = os::anonymous_kib(cluster.servers[leader].pid())?;
    cluster.servers[stopped].signal(Signal::STOP);
    let (since, mut peak) = (Instant::now(), 0);
    for _ in 0..20 {
        let filled = fill(&ports, "fill", WRITES / 20, VALUE_BYTES).await;
        filled.context("a write was refused because one of three members is paused")?;
        peak = os::anonymous_kib(cluster.servers[leader].pid())?.max(peak);
    }
    let took = since.elapsed();
    cluster.heal();
    cluster.wait_ready();
    let grown = peak.saturating_sub(before);
    let is_little = grown < MAX_GROWTH_KIB;
    ensure!(is_little, "the leader's memory grew by {grown} KiB for a paused member");
    let written = (WRITES * VALUE_BYTES) >> 20;
    println!(
        "{written} MiB written in {took:.0?} while a member is paused, for {} MiB of memory",
        grown >> 10
    );
    Ok(())
}
