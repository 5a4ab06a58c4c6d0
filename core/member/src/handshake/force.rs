//! `--force-new-cluster`: turns a member with its data into a new cluster of one.
//!
//! The member first checks that the others have no leader, and takes a new cluster id. From then
//! on, it and the others refuse each other, and neither side stops. Then it removes the others from
//! its state (`Opened::boot_alone`), and creates a marker file. After a crash before that, the next
//! start with the flag repeats these steps.
//!
//! FORCE-1: of consecutive starts with the flag, none acts after one has succeeded. Otherwise a
//!     forgotten flag would remove the members that were added since.
//! FORCE-2: a member does not leave a cluster that reports a leader, unless the operator insists.

use quorate_log::{Disk, Identity, LogError, create_marker, file_exists};
use quorate_planted::planted;

use crate::open::Opened;

/// An empty file that exists if the previous start had the flag, and was not refused.
pub const FORCE_MARKER: &str = "forced";

/// Why a member is not turned into a cluster of one.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ForceError {
    /// The state does not contain this member.
    #[error(
        "the data directory contains no member state; use another member's directory, or restore a \
         snapshot"
    )]
    NotAMember,
    /// The state is corrupt.
    #[error(
        "the data directory is corrupt ({0}); use another member's directory, or restore a snapshot"
    )]
    Corrupt(String),
    /// The member at this peer URL has a leader.
    #[error(
        "the member at {0} has a leader: its cluster is working and may have writes that this \
         member is missing. Nothing was changed. Remove the flag to rejoin that cluster; if that \
         cluster was itself forced, empty this data directory and add the member again. To split \
         off a second cluster anyway, add --force-new-cluster-despite-leader"
    )]
    HasLeader(String),
    /// The data directory cannot be written.
    #[error(transparent)]
    Log(#[from] LogError),
}

/// The effect of the flag on one start (FORCE-1).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum ForceFlag {
    /// It is not set.
    Unset,
    /// It acts: continue with [`Force::new`].
    Acts,
    /// It is ignored, because the data directory is new.
    NewDirectory,
    /// It is ignored, because the previous start had it, too.
    Repeated,
}

impl ForceFlag {
    /// Decides at each start, and updates the marker. `has_state` is false for a new member.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn check(disk: &impl Disk, is_set: bool, has_state: bool) -> Result<Self, LogError> {
        let has_marker = file_exists(disk, FORCE_MARKER)? && !planted!(ForcesAtEveryStart);
        match (is_set, has_marker) {
            (true, false) if has_state => Ok(Self::Acts),
            (true, false) => mark_done(disk).map(|()| Self::NewDirectory),
            (true, true) => Ok(Self::Repeated),
            (false, _) => Self::rearm(disk).map(|()| Self::Unset),
        }
    }

    /// Lets the flag act at the next start, also after an earlier one has acted.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn rearm(disk: &impl Disk) -> Result<(), LogError> {
        if file_exists(disk, FORCE_MARKER)? {
            disk.remove(FORCE_MARKER)?;
            disk.sync_dir()?;
        }
        Ok(())
    }
}

/// Makes the next starts ignore the flag, until one runs without it.
pub(super) fn mark_done(disk: &impl Disk) -> Result<(), LogError> {
    Ok(create_marker(disk, FORCE_MARKER)?)
}

/// A member that is about to leave its cluster.
#[derive(Debug)]
pub struct Force {
    /// The peer URLs to ask whether a quorum confirms a leader.
    pub probe_urls: Vec<String>,
    has_peers: bool,
}

impl Force {
    /// Checks that the state is intact, and contains `member`.
    ///
    /// # Errors
    /// [`ForceError::Corrupt`], [`ForceError::NotAMember`].
    pub fn new<D>(
        opened: &Opened<D>,
        member: u64,
        despite_leader: bool,
    ) -> Result<Self, ForceError> {
        if opened.quarantine.is_some() {
            let reason = opened.rejected.last().map(ToString::to_string);
            return Err(ForceError::Corrupt(reason.unwrap_or_default()));
        }
        let members = opened.state_machine.membership().members();
        if !members.contains_key(&member) {
            return Err(ForceError::NotAMember);
        }
        let probed = members.values().filter(|peer| peer.id != member && !despite_leader);
        Ok(Self {
            probe_urls: probed.flat_map(|peer| peer.peer_urls.clone()).collect(),
            has_peers: members.len() > 1,
        })
    }

    /// Takes a `random` cluster id. `leader_url` is one of [`Self::probe_urls`] that has reported a
    /// leader, if any; a peer that did not respond is assumed to be lost.
    ///
    /// # Errors
    /// [`ForceError::HasLeader`], and those of the disk.
    pub fn leave_cluster(
        self,
        leader_url: Option<String>,
        disk: &impl Disk,
        identity: &mut Identity,
        random: u64,
    ) -> Result<(), ForceError> {
        if let Some(url) = leader_url.filter(|_| !planted!(ForcesDespiteLeader)) {
            return Err(ForceError::HasLeader(url));
        }
        // A member without peers already is a cluster of one, and keeps its id.
        if self.has_peers && !planted!(ForceKeepsClusterId) {
            identity.set_cluster(disk, random.max(1))?;
        }
        Ok(())
    }
}
