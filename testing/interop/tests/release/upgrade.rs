//! Upgrades the members of a released version one by one, rolls them back, upgrades them again and
//! finishes the upgrade, all under load.
//!
//! Each restarted member leads for a while, so that each version replicates to the other.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_programs::needs::{RELEASE, needs};
use quorate_testkit::chaos::{self, Busy, Cluster, Load, Setup, with_cluster};
use quorate_testkit::{server, try_wait_for};

/// Number of state comparisons to wait for. Members compare their states about once per election
/// timeout.
const COMPARISONS: u32 = 3;

/// The server of the newest release.
pub(crate) fn released_server() -> PathBuf {
    let [released] = needs([RELEASE]);
    released
}

#[test]
fn members_are_upgraded_and_rolled_back_under_load() -> Result<()> {
    with_cluster(Setup { server: released_server(), ..Setup::new(3) }, run)
}

async fn run(cluster: &mut Cluster, rng: &mut Rng) -> Result<()> {
    let load = Load { calm: cluster.setup.election * COMPARISONS, ..Load::default() };
    let busy = Busy::start(cluster, Instant::now(), load, rng).await?;
    upgrade(cluster, load).await?;
    cluster.setup.server = released_server();
    for member in 0..cluster.size() {
        let replaced = replace(cluster, member, load).await;
        replaced.with_context(|| format!("rolling m{member} back"))?;
    }
    upgrade(cluster, load).await?;
    let finished = cluster.servers[0].ctl(&["upgrade", "finish"]);
    ensure!(finished.code == Some(0), "the consent has failed: {}", finished.text);
    replace(cluster, 0, load).await.context("restarting m0 with the new format")?;
    let history = busy.finish(cluster, rng).await?;
    chaos::check_history(&history, cluster).map(drop)
}

async fn upgrade(cluster: &mut Cluster, load: Load) -> Result<()> {
    cluster.setup.server = server();
    for member in 0..cluster.size() {
        check(cluster, member)?;
        let refused = cluster.servers[0].ctl(&["upgrade", "finish"]);
        ensure!(refused.code == Some(1), "FORMAT-2: m{member} is too old: {}", refused.text);
        let upgraded = replace(cluster, member, load).await;
        upgraded.with_context(|| format!("upgrading m{member}"))?;
        println!("m{member} is upgraded");
    }
    check(cluster, cluster.size())
}

/// Waits until `quoratectl upgrade check` allows the next restart. It must list all members except
/// the `changed` ones.
fn check(cluster: &Cluster, changed: usize) -> Result<()> {
    let mut text = String::new();
    let allowed = try_wait_for("a successful check", Duration::from_secs(30), || {
        let output = cluster.servers[0].ctl(&["upgrade", "check"]);
        text = output.text;
        Ok((output.code == Some(0)).then_some(()))
    });
    print!("{text}");
    allowed?;
    let is_right = |member| text.contains(&format!("m{member}")) == (member >= changed);
    ensure!((0..cluster.size()).all(is_right), "the check lists other members");
    Ok(())
}

async fn replace(cluster: &mut Cluster, member: usize, load: Load) -> Result<()> {
    cluster.stop(member)?;
    cluster.start_member(member);
    cluster.wait_ready();
    cluster.lead(member).await?;
    tokio::time::sleep(load.calm).await;
    cluster.check_processes()
}
