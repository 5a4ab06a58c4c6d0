//! What a data directory contains before its log is read, and the markers that steer a start.

use quorate_log::{Disk, Identity, LogError, directory_id, file_exists};
use quorate_planted::planted;

use super::obstacle::Obstacle;
use crate::Fence;
use crate::handshake::{is_outdated, set_marker};
use crate::join::{Agreement, Directory};
use crate::open::has_no_state;

/// An empty file that exists if the directory's member last started with `--force-new-cluster`.
pub const FORCE_MARKER: &str = "forced";
/// An empty file that records [`Intent::MovedAside`]. It stays when a member's files are moved.
pub const MOVED_MARKER: &str = "moved-aside";

/// What the operator has said about a directory without a member. It lasts until one starts.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum Intent {
    /// Nothing.
    #[default]
    None,
    /// Its member was moved aside. It may join a cluster, but a new one would hide that data.
    MovedAside,
    /// It may form an empty cluster, even if there is data elsewhere (STARTUP-1). No file
    /// records this (STARTUP-2).
    NewCluster,
}

/// The facts about a directory on which a start depends.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    /// A fence, or a corrupt identity.
    pub(super) obstacle: Option<Obstacle>,
    /// It has a state, or a corrupt identity.
    pub has_member: bool,
    /// See [`Intent`].
    pub(super) intent: Intent,
    pub(super) is_outdated: bool,
    pub(super) was_forced: bool,
    identity: Option<Identity>,
    /// The id in any of its files.
    directory: Option<u128>,
    agreement: Option<Agreement>,
}

impl Intent {
    /// Records it durably. The next process reads [`Self::NewCluster`] as [`Self::MovedAside`].
    ///
    /// # Errors
    /// Those of the disk.
    pub fn save(self, disk: &impl Disk) -> Result<(), LogError> {
        set_marker(disk, MOVED_MARKER, self != Self::None)
    }

    fn load(disk: &impl Disk) -> Result<Self, LogError> {
        Ok(if file_exists(disk, MOVED_MARKER)? { Self::MovedAside } else { Self::None })
    }
}

impl Contents {
    /// Reads a directory, and changes nothing.
    ///
    /// # Errors
    /// Those of the disk; [`LogError::Corrupt`] for an agreement.
    pub fn read(disk: &impl Disk) -> Result<Self, LogError> {
        let (identity, damage) = match Identity::load(disk) {
            Err(LogError::Corrupt(corrupt)) => (None, Some(Obstacle::Damage(corrupt.to_string()))),
            identity => (identity?, None),
        };
        let mut fence = Fence::load(disk)?;
        if planted!(ForgetsFence) {
            fence = None;
        }
        let has_member = damage.is_some() || identity.is_some() && !has_no_state(disk)?;
        Ok(Self {
            obstacle: fence.map(Obstacle::Fence).or(damage),
            has_member,
            intent: Intent::load(disk)?,
            is_outdated: is_outdated(disk)?,
            was_forced: file_exists(disk, FORCE_MARKER)?,
            identity,
            directory: directory_id(disk)?.map(|id| u128::from_be_bytes(id.0)),
            agreement: if has_member { None } else { Agreement::load(disk)? },
        })
    }

    /// How a server with `--join` takes part in joining; `None` if its member may run.
    /// `is_expelled`: the cluster has just refused that member for good.
    pub(super) fn directory(&self, is_expelled: bool) -> Option<Directory> {
        let is_refused = is_expelled || self.is_outdated;
        if self.has_member && !is_refused {
            return None;
        }
        if let Some(agreement) = &self.agreement {
            return Some(Directory::Agreed(agreement.clone()));
        }
        if let Some(identity) = &self.identity {
            let joining = (!is_refused).then_some(identity.member);
            return Some(Directory::Retired { cluster: Some(identity.cluster), joining });
        }
        Some(match self.intent {
            Intent::MovedAside => Directory::Retired { cluster: None, joining: None },
            Intent::None | Intent::NewCluster => Directory::Empty,
        })
    }

    /// The same for a directory that is damaged.
    pub(super) fn damaged_directory(&self) -> Directory {
        match (&self.identity, self.directory) {
            (None, Some(directory)) => Directory::Unidentified(directory),
            (identity, _) => {
                let cluster = identity.as_ref().map(|identity| identity.cluster);
                Directory::Retired { cluster, joining: None }
            }
        }
    }
}

/// Updates the markers of a directory whose member is about to run.
///
/// # Errors
/// Those of the disk.
pub fn prepare_member(disk: &impl Disk, has_force_flag: bool) -> Result<(), LogError> {
    // The founder is a member now. With the file, it could become that member again.
    Agreement::remove(disk)?;
    Intent::None.save(disk)?;
    record_force_flag(disk, has_force_flag)
}

/// Records whether a member starts with `--force-new-cluster` (FORCE-1). A rescue does so in the
/// directory that it writes.
///
/// # Errors
/// Those of the disk.
pub fn record_force_flag(disk: &impl Disk, is_set: bool) -> Result<(), LogError> {
    set_marker(disk, FORCE_MARKER, is_set)
}
