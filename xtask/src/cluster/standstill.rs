//! A paused member must not block writes, and must cost the others only a limited amount of memory.

use std::time::Instant;

use anyhow::{Context, Result, ensure};

use super::grow::fill;
use super::members::Cluster;

/// Writes during the pause.
const WRITES: usize = 3_200;
const VALUE_BYTES: usize = 64 << 10;
/// Maximum growth of the leader's memory, in KiB: messages in flight to one peer (32 MiB), the newest entries (16 MiB),
/// and slack. A third of the data that is written.
const MOST_KIB: u64 = 64 << 10;

/// Pauses a follower, writes through the others, and checks the leader's memory.
pub(super) async fn check(cluster: &mut Cluster) -> Result<String> {
    let leader = cluster.leader().await?;
    let stopped = (leader + 1) % cluster.len();
    let awake = (0..cluster.len()).filter(|member| *member != stopped);
    let ports: Vec<u16> = awake.map(|at| cluster.endpoints[at].client_port).collect();
    // Excludes memory that any load needs.
    fill(&ports, "fill", WRITES / 10, VALUE_BYTES).await?;
    let before = cluster.anonymous_kib(leader)?;
    cluster.pause(stopped)?;
    let (since, mut most) = (Instant::now(), 0);
    for _ in 0..20 {
        let filled = fill(&ports, "fill", WRITES / 20, VALUE_BYTES).await;
        filled.context("a write was refused because one of three members is paused")?;
        most = cluster.anonymous_kib(leader)?.max(most);
    }
    let took = since.elapsed();
    cluster.wake(stopped)?;
    cluster.await_ready()?;
    let grown = most.saturating_sub(before);
    let is_little = grown < MOST_KIB;
    ensure!(
        is_little,
        "the leader's memory grew by {grown} KiB for a paused member"
    );
    let written = (WRITES * VALUE_BYTES) >> 20;
    Ok(format!(
        "{written} MiB written in {took:.0?} while a member is paused, for {} MiB of memory",
        grown >> 10
    ))
}
