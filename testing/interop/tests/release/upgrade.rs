//! Upgrades the members of a released version one by one, under load.
//!
//! Each restarted member leads for a while, so that each version replicates to the other.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_programs::needs::{RELEASE, needs};
use quorate_programs::released;
use quorate_testkit::chaos::{self, Busy, Cluster, Load, Setup, with_cluster};
use quorate_testkit::{server, try_wait_for};

/// Number of state comparisons to wait for. Members compare their states about once per election
/// timeout.
const COMPARISONS: u32 = 3;

/// The server of the newest release, or the current one while there is no release.
pub(crate) fn released_server() -> PathBuf {
    if released::newest().is_none() {
        return server();
    }
    let [released] = needs([RELEASE]);
    released
}

#[test]
fn members_are_upgraded_under_load() -> Result<()> {
    with_cluster(Setup { server: released_server(), ..Setup::new(3) }, run)
}

async fn run(cluster: &mut Cluster, rng: &mut Rng) -> Result<()> {
    let load = Load { calm: cluster.setup.election * COMPARISONS, ..Load::default() };
    let busy = Busy::start(cluster, Instant::now(), load, rng).await?;
    cluster.setup.server = server();
    // Until the version is raised after a release, all members have the same one.
    let is_same_version =
        released::newest().is_none_or(|release| release.version == env!("CARGO_PKG_VERSION"));
    for member in 0..cluster.size() {
        check(cluster, if is_same_version { cluster.size() } else { member })?;
        let upgraded = replace(cluster, member, load).await;
        upgraded.with_context(|| format!("upgrading m{member}"))?;
        println!("m{member} is upgraded");
    }
    check(cluster, cluster.size())?;
    let history = busy.finish(cluster, rng).await?;
    chaos::check_history(&history, cluster).map(drop)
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
