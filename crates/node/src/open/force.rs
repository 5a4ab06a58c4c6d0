//! `--force-new-cluster`: turns a member with its data into a new cluster of one.
//!
//! The member first checks that the others have no leader, and takes a new cluster id. From then
//! on, it and the others refuse each other, and neither side stops. Then it removes the others from
//! its state (`Opened::boot_alone`), and creates a marker file. After a crash before that, the next
//! start with the flag repeats these steps.
//!
//! FORCE-1: of consecutive starts with the flag, none acts after one has succeeded. Otherwise a
//!     forgotten flag would remove the members that were added since.

use std::sync::Arc;

use quorate_log::{Disk, DiskErrorKind, Identity, LogError};
use quorate_member::Opened;
use quorate_net::tls::Tls;
use tokio::task::JoinSet;

use crate::config::Config;
use crate::disk::FsDisk;
use crate::peer::has_leader;
use crate::random;

/// An empty file that exists if the previous start had the flag, and was not refused.
const MARKER: &str = "forced";

/// Why a member is not turned into a cluster of one.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    /// The state does not contain this member.
    #[error(
        "the data directory has no state of a member; use that of another member, or restore a \
        snapshot"
    )]
    NotAMember,
    /// The state is corrupt.
    #[error(
        "the data directory is corrupt ({0}); use that of another member, or restore a snapshot"
    )]
    Corrupt(String),
    /// The member at this peer URL has a leader.
    #[error(
        "refused, because the member at {0} has a leader: its cluster works, and may have writes \
        that this member lacks. Nothing was changed. Remove the flag to rejoin that cluster. To \
        split off a second cluster nevertheless, add --force-new-cluster-despite-leader"
    )]
    HasLeader(String),
    /// The data directory cannot be written.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// Whether the flag acts at this start (FORCE-1). `has_state` is false for a new member.
pub(super) fn is_due(config: &Config, disk: &FsDisk, has_state: bool) -> Result<bool, LogError> {
    let has_marker = match disk.len(MARKER) {
        Ok(_) => true,
        Err(error) if error.kind == DiskErrorKind::NotFound => false,
        Err(error) => return Err(error.into()),
    };
    match (config.force_new_cluster, has_marker) {
        (true, false) if has_state => return Ok(true),
        (true, false) => {
            tracing::warn!("--force-new-cluster is ignored: the data directory is new");
            mark_done(disk)?;
        }
        (true, true) => tracing::warn!(
            marker = %config.data_dir.join(MARKER).display(),
            "--force-new-cluster is ignored, because the previous start had it, too; remove the \
            flag. To force a new cluster again, delete the marker file, and restart"
        ),
        (false, true) => {
            disk.remove(MARKER)?;
            disk.sync_dir()?;
        }
        (false, false) => {}
    }
    Ok(false)
}

/// Makes the next starts ignore the flag, until one runs without it.
pub(super) fn mark_done(disk: &FsDisk) -> Result<(), LogError> {
    disk.create(MARKER)?;
    disk.sync(MARKER)?;
    Ok(disk.sync_dir()?)
}

/// Returns the peer URLs of the other members, if the state is intact and contains `member`.
pub(super) fn peer_urls(opened: &Opened<FsDisk>, member: u64) -> Result<Vec<String>, ForceError> {
    if opened.quarantine.is_some() {
        let reason = opened.rejected.last().map(ToString::to_string);
        return Err(ForceError::Corrupt(reason.unwrap_or_default()));
    }
    let members = opened.machine.store().members();
    if !members.contains_key(&member) {
        return Err(ForceError::NotAMember);
    }
    let others = members.values().filter(|other| other.id != member);
    Ok(others.flat_map(|other| other.peer_urls.clone()).collect())
}

/// Takes a new cluster id, unless the members at `peer_urls` have a leader. A member without peers
/// already is a cluster of one, and keeps its id.
pub(super) async fn leave_cluster(
    config: &Config,
    tls: &Arc<Tls>,
    peer_urls: Vec<String>,
    disk: &FsDisk,
    identity: &mut Identity,
) -> Result<(), ForceError> {
    if peer_urls.is_empty() {
        return Ok(());
    }
    if !config.force_despite_leader {
        check_no_leader(config, tls, peer_urls).await?;
    }
    Ok(identity.set_cluster(disk, u64::from_le_bytes(random()).max(1))?)
}

async fn check_no_leader(
    config: &Config,
    tls: &Arc<Tls>,
    peer_urls: Vec<String>,
) -> Result<(), ForceError> {
    tracing::info!("checking whether the other members have a leader");
    let mut probes = JoinSet::new();
    for url in peer_urls {
        let (tls, election_timeout) = (tls.clone(), config.election_timeout);
        probes.spawn(async move { (has_leader(&tls, &url, election_timeout).await, url) });
    }
    while let Some(probe) = probes.join_next().await {
        match probe.expect("a probe does not panic") {
            (Ok(true), url) => return Err(ForceError::HasLeader(url)),
            (Ok(false), url) => tracing::warn!(url, "a peer runs without a leader; stop it"),
            (Err(error), url) => {
                tracing::warn!(url, %error, "cannot reach a peer; assuming it is lost")
            }
        }
    }
    Ok(())
}
