//! Why a server does not run a member.

use quorate_log::LogError;

use crate::plan::Conflict;
use crate::{Fence, Halt, OpenError};

/// Why a server does not run a member.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum Obstacle {
    /// Its identity, its state, its vote or its last entry cannot be read.
    #[error("this member cannot start: {0}")]
    Damage(String),
    /// Its leader has another timeline.
    #[error("this member has stopped: {0}")]
    Fork(String),
    /// A rescue has replaced its cluster, or has begun to.
    #[error("this member has stopped because {0}")]
    Fence(Fence),
    /// Without `--join`: its files were moved aside, and its settings would create a cluster.
    #[error(
        "this server's files were moved aside, so it creates no cluster. To join one, add it with \
         `quoratectl member add`, and restart it with the settings that this prints"
    )]
    MovedAside,
    /// Without `--join`: it is empty, but a peer is not (STARTUP-1).
    #[error(
        "this server's data directory is empty, but {url} has data, so it creates no cluster. Is a \
         volume not mounted? Then mount it, and restart the server{}",
        .conflict.as_ref().map(|conflict| format!(". Otherwise: {conflict}")).unwrap_or_default()
    )]
    PeerHasData {
        /// Its peer URL.
        url: String,
        /// Why that peer, or another one, does not accept this member.
        conflict: Option<Conflict>,
    },
    /// Without `--join`: it is empty, but its backup location is not (STARTUP-1).
    #[error(
        "this server's data directory is empty, but its backup location has data, so it creates \
         no cluster. Is a volume not mounted? Then mount it, and restart the server. If that \
         backup is another cluster's, change --backup-to"
    )]
    BackupHasData,
    /// Without `--join`: it is empty, and its backup location may not be (STARTUP-1).
    #[error(
        "this server's data directory is empty, and it cannot tell whether its backup location has \
         data, so it creates no cluster: {0}. Check its credentials and key file, and that its \
         volumes are mounted"
    )]
    BackupUnreadable(String),
}

impl Obstacle {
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

    /// Whether the server has files of its own that may have clients' writes. It tells that to
    /// empty peers (STARTUP-1).
    pub fn has_data(&self) -> bool {
        match self {
            Self::Damage(_) | Self::Fork(_) | Self::Fence(_) | Self::MovedAside => true,
            Self::PeerHasData { .. } | Self::BackupHasData | Self::BackupUnreadable(_) => false,
        }
    }
}
