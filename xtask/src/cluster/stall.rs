//! Simulates a disk that hangs, with an unmodified server: a preloaded library blocks the syncs of a member.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use quorate_model::history::Member;

use super::failover;
use super::members::Cluster;
use crate::{http, tools, workspace};

/// Time limit until another member leads.
const LIMIT: Duration = Duration::from_secs(30);
/// Election timeouts to wait after a leader change: during the first 10, a leader does not transfer its leadership.
const SETTLED: u32 = 11;

pub(super) fn library() -> Result<PathBuf> {
    let library = workspace::scratch()?.join("stall.so");
    let source = workspace::root().join("xtask/src/cluster/stall.c");
    let mut cc = Command::new("cc");
    cc.args(["-shared", "-fPIC", "-O1", "-o"]);
    tools::run(cc.arg(&library).arg(source))?;
    Ok(library)
}

impl Cluster {
    /// While this file exists, syncs of the member do not complete.
    pub(super) fn stall_file(&self, member: Member) -> PathBuf {
        self.setup.dir.join(format!("m{member}.stall"))
    }

    pub(super) fn stall(&self, member: Member) -> Result<()> {
        Ok(fs::write(self.stall_file(member), "")?)
    }
}

/// Stalls the leader's disk. Another member must lead and accept writes meanwhile.
pub(super) async fn check(cluster: &mut Cluster) -> Result<String> {
    let leader = cluster.leader().await?;
    tokio::time::sleep(cluster.setup.election * SETTLED).await;
    ensure!(cluster.leader().await? == leader, "the leader has changed");
    cluster.stall(leader)?;
    let since = Instant::now();
    let next = loop {
        // A stall is only noticed during a write.
        let other = (leader + 1) % cluster.len();
        failover::write(cluster, other).await?;
        match cluster.leader_now().await? {
            Some(next) if next != leader => break next,
            _ => ensure!(since.elapsed() < LIMIT, "nobody else leads after {LIMIT:?}"),
        }
    };
    let took = since.elapsed();
    ensure!(failover::write(cluster, next).await?, "no write is taken");
    let port = cluster.endpoints[leader].client_port;
    let stalls = http::metric(port, "quorate_disk_stalls_total")?;
    ensure!(stalls == 1.0, "{stalls} stalls are counted");
    cluster.heal()?;
    cluster.await_ready()?;
    Ok(format!(
        "another member leads {took:.0?} after the disk stalled"
    ))
}
