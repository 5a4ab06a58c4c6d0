//! The probes and log lines of `--force-new-cluster`. [`Force`] makes the decisions.

use std::sync::Arc;

use quorate_log::Identity;
use quorate_member::handshake::{FORCE_MARKER, Force, ForceError, ForceFlag};
use quorate_net::tls::Tls;
use quorate_os::random;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::disk::FsDisk;
use crate::peer::has_leader;

/// Logs a flag that is ignored. Returns whether it acts.
pub(super) fn acts(config: &Config, flag: ForceFlag) -> bool {
    match flag {
        ForceFlag::NewDirectory => {
            tracing::warn!("--force-new-cluster is ignored: the data directory is new");
        }
        ForceFlag::Repeated => tracing::warn!(
            marker = %config.data_dir.join(FORCE_MARKER).display(),
            "--force-new-cluster is ignored because it was also set on the previous start; remove \
             the flag. To force a new cluster again, delete the marker file and restart"
        ),
        ForceFlag::Unset | ForceFlag::Acts => {}
    }
    flag == ForceFlag::Acts
}

/// Takes a new cluster id, unless the other members have a leader.
pub(super) async fn leave_cluster(
    config: &Config,
    tls: &Arc<Tls>,
    force: Force,
    disk: &FsDisk,
    identity: &mut Identity,
) -> Result<(), ForceError> {
    let leader_url = find_leader(config, tls, &force.probe_urls).await;
    force.leave_cluster(leader_url, disk, identity, u64::from_le_bytes(random()))
}

/// The first of these peer URLs at which a member reports a leader.
async fn find_leader(config: &Config, tls: &Arc<Tls>, peer_urls: &[String]) -> Option<String> {
    if !peer_urls.is_empty() {
        tracing::info!("checking whether the other members have a leader");
    }
    // Probe in parallel: each lost peer can take a full timeout.
    let mut probes = JoinSet::new();
    for url in peer_urls {
        let (tls, url, election_timeout) = (tls.clone(), url.clone(), config.election_timeout);
        probes.spawn(async move { (has_leader(&tls, &url, election_timeout).await, url) });
    }
    while let Some(probe) = probes.join_next().await {
        match probe.expect("a probe does not panic") {
            (Ok(true), url) => return Some(url),
            (Ok(false), url) => {
                tracing::warn!(url, "peer is still running without a leader; stop it")
            }
            (Err(error), url) => {
                tracing::warn!(url, %error, "cannot reach peer; assuming it is lost")
            }
        }
    }
    None
}
