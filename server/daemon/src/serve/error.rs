//! The errors that end a server, and their exit codes.

use quorate_log::LogError;
use quorate_net::ListenError;
use quorate_net::tls::TlsError;
use quorate_node::OpenError;

use crate::bootstrap::BootError;
use crate::config::SettingError;
use crate::convert::ConvertError;
use crate::exposure::OpenPort;
use crate::join::JoinError;
use crate::layout::LayoutError;
use crate::root_password::RootPasswordError;
use crate::secrets::FlawedSecret;
use crate::traces::TracesError;

/// Why the server did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// A port cannot be listened on.
    #[error(transparent)]
    Listen(#[from] ListenError),
    /// The TLS settings cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The password of root cannot be read.
    #[error(transparent)]
    RootPassword(#[from] RootPasswordError),
    /// A new cluster would be open to the network.
    #[error(transparent)]
    OpenPort(#[from] OpenPort),
    /// A new cluster would depend on invisible bytes in a secret.
    #[error(transparent)]
    Secret(#[from] FlawedSecret),
    /// The member cannot join or bootstrap its cluster.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// A server with `--join` cannot become a member.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// The data directory cannot be used, or not be taken over from etcd.
    #[error(transparent)]
    Layout(#[from] LayoutError),
    /// The data directory has an earlier format, and was not converted.
    #[error(transparent)]
    Convert(#[from] ConvertError),
    /// The member did not start.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory cannot be read or written.
    #[error(transparent)]
    Log(#[from] LogError),
    /// `--force-new-cluster` has failed, or was refused.
    #[error("--force-new-cluster: {0}")]
    Force(String),
    /// The member had to stop.
    #[error("the member stopped: {0}")]
    Halted(String),
    /// The threads for clients cannot be created.
    #[error("cannot start client threads: {0}")]
    Threads(#[source] std::io::Error),
    /// Traces cannot be sent.
    #[error(transparent)]
    Traces(#[from] TracesError),
    /// The settings of backups cannot be used.
    #[error("cannot write backups: {0}")]
    Backup(#[from] quorate_backup::BackupError),
    /// `--backup-to` looks mistyped.
    #[error(transparent)]
    BackupLocation(#[from] SettingError),
    /// The cluster has removed the member.
    #[error("{0}")]
    Removed(String),
}

impl ServeError {
    /// The exit code of the server, which tells a supervisor whether to restart it.
    pub fn exit_code(&self) -> u8 {
        match self {
            // As in etcd. Not for `Conflict::Removed`: a server without data is not the removed
            // member, and only has wrong settings.
            Self::Removed(_) => 0,
            // A retry would act as soon as the other members have an outage.
            Self::Force(_) => 3,
            // No retry can succeed.
            Self::Open(OpenError::Outdated(..)) => 3,
            Self::Convert(error) if error.is_final() => 3,
            _ => 1,
        }
    }
}
