//! A leader whose disk hangs hands over its leadership.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_testkit::chaos::{Cluster, Setup, with_cluster};
use quorate_testkit::http;

use super::failover;

/// Time limit until another member leads.
const LIMIT: Duration = Duration::from_secs(30);
/// Election timeouts to wait after a leader change: during the first 10, a leader does not transfer
/// its leadership.
const SETTLED: u32 = 11;

#[test]
fn another_member_leads_while_the_disk_of_the_leader_hangs() -> Result<()> {
    let setup = Setup { can_stall: true, ..Setup::new(3) };
    with_cluster(setup, async |cluster, _| check(cluster).await)
}

async fn check(cluster: &mut Cluster) -> Result<()> {
    let leader = cluster.leader().await?;
    tokio::time::sleep(cluster.setup.election * SETTLED).await;
    ensure!(cluster.leader().await? == leader, "the leader has changed");
    cluster.stall(leader)?;
    let since = Instant::now();
    let next = loop {
        // A stall is only noticed during a write.
        let other = (leader + 1) % cluster.size();
        failover::write(cluster, other).await?;
        match cluster.leader_now().await? {
            Some(next) if next != leader => break next,
            _ => ensure!(since.elapsed() < LIMIT, "nobody else leads after {LIMIT:?}"),
        }
    };
    let took = since.elapsed();
    ensure!(failover::write(cluster, next).await?, "no write is taken");
    let port = cluster.port(leader);
    let stalls = http::metric(port, "quorate_disk_stalls_total")?;
    ensure!(stalls == 1.0, "{stalls} stalls are counted");
    cluster.heal();
    cluster.wait_ready();
    println!("another member leads {took:.0?} after the disk stalled");
    Ok(())
}
