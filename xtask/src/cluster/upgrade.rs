//! Upgrades the members of a released version one by one, then downgrades them, under load.
//!
//! Each restarted member leads for a while, so that each version replicates to the other.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use fastrand::Rng;
use quorate_model::check::Counts;

use super::clients::Load;
use super::members::Cluster;
use super::round::{self, Busy};
use crate::{member, released, rust_checks, tools};

/// Number of state comparisons to wait for. Members compare their states about once per election timeout.
const COMPARISONS: u32 = 3;

/// Upgrades and downgrades a cluster that runs `old`, and returns what was checked.
pub(super) async fn run(
    mut cluster: Cluster,
    (old, new): (&Path, &Path),
    rng: &mut Rng,
) -> Result<Counts> {
    let ctl = rust_checks::build_clients()?.join("quoratectl");
    let load = Load {
        calm: cluster.setup.election * COMPARISONS,
        ..Load::default()
    };
    let busy = Busy::start(&cluster, Instant::now(), load, rng).await?;
    let versions = [env!("CARGO_PKG_VERSION"), released::newest().0];
    for (server, version) in [new, old].into_iter().zip(versions) {
        server.clone_into(&mut cluster.setup.server);
        for member in 0..cluster.len() {
            // Until the version is raised after a release, all members have the same one.
            let changed = if versions[0] == versions[1] {
                cluster.len()
            } else {
                member
            };
            check(&ctl, &cluster, version, changed)?;
            let what = format!("m{member} restarted as {}", server.display());
            let replaced = replace(&mut cluster, member, load).await;
            replaced.with_context(|| what.clone())?;
            println!("{what}");
        }
    }
    let history = busy.finish(&cluster, rng).await?;
    round::judge(&history, &cluster)
}

/// Waits until `quoratectl upgrade check` allows the next restart. It must list all members except the `changed` ones.
fn check(ctl: &Path, cluster: &Cluster, version: &str, changed: usize) -> Result<()> {
    let mut command = Command::new(ctl);
    command.args([
        "--endpoints",
        &member::url(cluster.endpoints[0].client_port),
    ]);
    command.args(["upgrade", "check", version]);
    let mut text = String::new();
    let allowed = tools::wait_for("successful check", Duration::from_secs(30), || {
        let output = command.output()?;
        text = String::from_utf8(output.stdout)?;
        Ok(output.status.success().then_some(()))
    });
    print!("{text}");
    allowed?;
    let is_right = |member| text.contains(&format!("m{member}")) == (member >= changed);
    ensure!(
        (0..cluster.len()).all(is_right),
        "the check lists other members"
    );
    Ok(())
}

async fn replace(cluster: &mut Cluster, member: usize, load: Load) -> Result<()> {
    cluster.terminate(member)?;
    cluster.await_end(member)?;
    cluster.start_member(member)?;
    cluster.await_ready()?;
    cluster.lead(member).await?;
    tokio::time::sleep(load.calm).await;
    cluster.is_whole()
}
