//! Why a server with data must not run as a member, and what it does instead.
//!
//! Such a server stays up if it has peers, so that `quorate rescue` can read its files.
//!
//! FENCE-1: a fenced directory never runs as a member again.
//! FENCE-2: a fence is replaced only by a rescue that has seen it.

use bytes::Bytes;
use quorate_log::{Disk, Identity, LogError, file_exists, read_file, replace_file};
use quorate_planted::planted;
use quorate_store::codec::{Read, Wire as _};
use quorate_store::wire;

use crate::handshake::is_moved_aside;
use crate::join::Directory;
use crate::{Halt, OpenError, has_no_state};

/// The file with the [`Fence`].
pub const FENCE_FILE: &str = "fenced";

/// The record that a rescue has taken over from this member's cluster.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub struct Fence {
    /// The id of the new cluster; 0 if the file is corrupt.
    pub successor: u64,
    /// The name of the server that runs the rescue.
    pub server: String,
    /// The first revision of the new cluster.
    pub revision: u64,
}

wire! { struct Fence { successor, server, revision } }

/// Why a server does not run its member.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Obstacle {
    /// Its identity, its state, its vote or its last entry cannot be read.
    #[error("this member cannot start: {0}")]
    Damage(String),
    /// Its leader has another history.
    #[error("this member has stopped: {0}")]
    Fork(String),
    /// A rescue has fenced it.
    #[error(
        "this member has stopped because a rescue on {} is replacing its cluster with cluster {:x}",
        .0.server, .0.successor
    )]
    Fence(Fence),
    /// Without `--join`: its files were moved aside, and its settings would create a cluster.
    #[error(
        "this server's files were moved aside, so it creates no cluster. To join one, add it with \
         `quoratectl member add`, and restart it with the settings that this prints. To create an \
         empty cluster, run `quorate util move-aside --new-cluster`"
    )]
    MovedAside,
}

/// How the previous member of a server's process has ended.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub enum Previous {
    /// There was none, or its files may have been replaced since.
    #[default]
    None,
    /// With `--join`: its cluster no longer accepts the data directory.
    Expelled,
    /// It could not start, or has halted.
    Blocked(Obstacle),
}

/// What a server does with its data directory.
#[derive(Clone, Debug)]
pub enum Start {
    /// It starts its member. Without `--join`, it first creates one if there is none.
    Run,
    /// It has no member that may run, and takes part in joining.
    Join(Directory),
    /// It stays up without its member. With a directory, it also takes part in joining.
    Wait(Obstacle, Option<Directory>),
    /// It exits: nobody would survey it, and an exit is what a supervisor notices.
    Exit(Obstacle),
}

impl Start {
    /// `has_peers` tells whether a server without `--join` may have any, and may read the log.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn decide(
        disk: &impl Disk,
        previous: Previous,
        has_join: bool,
        has_peers: impl FnOnce() -> bool,
    ) -> Result<Self, LogError> {
        let obstacle = match (Obstacle::read(disk)?, previous) {
            (Some(obstacle), _) | (None, Previous::Blocked(obstacle)) => obstacle,
            (None, _) if !has_join => return Ok(Self::Run),
            (None, previous) => {
                let directory = Directory::read(disk, previous == Previous::Expelled)?;
                return Ok(directory.map_or(Self::Run, Self::Join));
            }
        };
        if matches!(obstacle, Obstacle::Damage(_)) && !has_join && !has_peers() {
            return Ok(Self::Exit(obstacle));
        }
        let directory = obstacle.directory(disk);
        Ok(Self::Wait(obstacle, if has_join { directory } else { None }))
    }
}

impl Fence {
    /// Reads the fence of a directory, if it has one.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn load(disk: &impl Disk) -> Result<Option<Self>, LogError> {
        if !file_exists(disk, FENCE_FILE)? {
            return Ok(None);
        }
        let bytes = Bytes::from(read_file(disk, FENCE_FILE)?);
        Ok(Some(Self::decode(&mut Read::new(bytes)).unwrap_or_default()))
    }

    /// Writes this fence durably, if the directory has it already, or has the `expected` one
    /// (FENCE-2). Returns whether it has this one now.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn replace(&self, disk: &impl Disk, expected: Option<&Self>) -> Result<bool, LogError> {
        let current = Self::load(disk)?;
        if current.as_ref() != expected && current.as_ref() != Some(self) {
            return Ok(false);
        }
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        replace_file(disk, FENCE_FILE, &bytes)?;
        Ok(true)
    }

    /// Whether the rescue with this fence may replace the directory: it has this fence, or no
    /// member.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn holds(&self, disk: &impl Disk) -> Result<bool, LogError> {
        Ok(match Self::load(disk)? {
            Some(current) => current == *self,
            None => Identity::load(disk) == Ok(None) && has_no_state(disk)?,
        })
    }
}

impl Obstacle {
    /// Finds the obstacles that are known before the log is read.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn read(disk: &impl Disk) -> Result<Option<Self>, LogError> {
        let mut fence = Fence::load(disk)?;
        if planted!(ForgetsFence) {
            fence = None;
        }
        if let Some(fence) = fence {
            return Ok(Some(Self::Fence(fence)));
        }
        match Identity::load(disk) {
            Err(LogError::Corrupt(corrupt)) => Ok(Some(Self::Damage(corrupt.to_string()))),
            identity => identity.map(|_| None),
        }
    }

    /// The obstacle to a new member of a server without `--join`. `is_joining`: it would not be a
    /// founder.
    ///
    /// # Errors
    /// Those of the disk.
    pub fn of_bootstrap(disk: &impl Disk, is_joining: bool) -> Result<Option<Self>, LogError> {
        Ok((!is_joining && is_moved_aside(disk)?).then_some(Self::MovedAside))
    }

    /// The obstacle behind a failed start; `None` if another start may succeed.
    pub fn of_start(error: &OpenError) -> Option<Self> {
        let is_damage = match error {
            OpenError::Log(error) => matches!(error, LogError::Corrupt(_)),
            OpenError::Corrupt(_) | OpenError::Gap { .. } => true,
            OpenError::Halt(halt) => return Self::of_halt(halt),
        };
        is_damage.then(|| Self::Damage(error.to_string()))
    }

    /// The obstacle behind a halt, if it has one.
    pub fn of_halt(halt: &Halt) -> Option<Self> {
        matches!(halt, Halt::Contradiction { .. }).then(|| Self::Fork(halt.to_string()))
    }

    /// How a server with `--join` takes part in joining. It is never a founder, and keeps its files
    /// until a leader has admitted it (JOIN-2). `None`: it waits for the operator, who must choose
    /// between two histories.
    fn directory(&self, disk: &impl Disk) -> Option<Directory> {
        let cluster = match self {
            Self::Fork(_) => return None,
            Self::Fence(fence) => Some(fence.successor),
            Self::Damage(_) | Self::MovedAside => {
                Identity::load(disk).ok().flatten().map(|identity| identity.cluster)
            }
        };
        Some(Directory::Retired { cluster, joining: None })
    }
}
